package postgres

import (
	"errors"
	"os"
	"regexp"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// This file reads the URL of a database, and keeps its password out of errors.

// parse is like pgx.ParseConfig, but leaves out the settings of pgxpool, which
// PostgreSQL would refuse. connectTimeout applies if the URL has no
// connect_timeout. Without a limit, an address that does not answer would use
// up the caller's time, and the next address would never be tried.
func parse(url string) (*pgx.ConnConfig, error) {
	pool, err := pgxpool.ParseConfig(url)
	if err != nil {
		return nil, hidePassword(url, err)
	}
	if pool.ConnConfig.ConnectTimeout == 0 {
		pool.ConnConfig.ConnectTimeout = connectTimeout
	}
	return pool.ConnConfig, nil
}

// connLimit returns maxConns, or the URL's pool_max_conns if that is lower. It
// does not ask pgxpool, whose default looks like a setting of the user.
func connLimit(url string) int {
	if config, err := pgx.ParseConfig(url); err == nil {
		if n, err := strconv.Atoi(config.RuntimeParams["pool_max_conns"]); err == nil {
			return min(n, maxConns)
		}
	}
	return maxConns
}

// choosesServer reports whether the user has set target_session_attrs, or asks
// for sessions that are read-only.
func choosesServer(url string, config *pgx.ConnConfig) bool {
	return config.ValidateConnect != nil || strings.Contains(url, "target_session_attrs") ||
		os.Getenv("PGTARGETSESSIONATTRS") != "" ||
		config.RuntimeParams["default_transaction_read_only"] != ""
}

// hidePassword returns an error whose text shows no part of the password in
// url. err is an error from parsing url or from connecting to it.
//
// If a password has a special character that is not encoded, pgx can take a
// part of it for the name of a host, a database or a setting. Its errors show
// such names, so they are then replaced by advice.
//
// Limit: These forms cannot be told from a valid URL, so an error can show
// their parts "b" and "c":
//
//	postgres://user:a@b/c@host             no port and no database follow
//	postgres://user:/c@host                likewise, also with digits before "/"
//	postgres://user:a@b/c?user=d@host/db   the password has a setting's name
//	postgres://host/db?password=a&b=c      the rest is a setting
//	password=a b=c                         likewise
//	postgres://user%3Ab@host/db            the password is in another name
//	host=user:b@host                       likewise
func hidePassword(url string, err error) error {
	if e, ok := errors.AsType[*pgconn.ParseConfigError](err); ok {
		e.ConnString = "…" // pgx does not find each password in it
	}
	// An error of syntax quotes the word at which pgx has stopped.
	mayQuote := strings.Contains(err.Error(), "failed to parse as") && passwordKey.MatchString(url)
	isMisread := !plainURL.MatchString(url) || queryAsUser.MatchString(url)
	// A value can also be the next setting, as in "user= password=a".
	if mayQuote || isMisread || passwordKey.MatchString(err.Error()) {
		return misreadError{err}
	}
	return err
}

// passwordKey matches the start of a setting that holds a password.
var passwordKey = regexp.MustCompile(`(?i)(password|pwd)\s*=`)

// plainURL matches a URL that pgx probably divides as the user has meant it.
//
// pgx takes all before the first "@" for the user and the password, unless a
// "/" comes first (pgconn, parseURLSettings). A further "@" is usual only in
// the name of the database, and in some settings that follow it. The last line
// matches a list of key=value in which no value is a URL.
var plainURL = regexp.MustCompile(`^postgres(ql)?://([^@/]*@)?` +
	`([^@]*|[^@/?]*/[^/?:]*([?&]([^@&]*|` + usualWithAt + `=[^&]*))*)$` +
	`|^\s*([\w.]+\s*=([^:]|:/?[^/]|:/?$)*)?$`)

// usualWithAt matches the names of the settings whose values often have an "@".
const usualWithAt = `(user|password|host|dbname|options|application_name|ssl\w+|krb\w+)`

// queryAsUser matches a URL without a path whose query has a password with an
// "@". pgx takes the rest of that password for the host.
var queryAsUser = regexp.MustCompile(`(?i)^\w+://[^@/]*\?[^@/]*(password|pwd)=[^@/]*@`)

// A misreadError wraps an error whose text can show a part of a password.
type misreadError struct{ cause error }

func (e misreadError) Unwrap() error { return e.cause }
func (e misreadError) Error() string { return misreadAdvice }

const misreadAdvice = `cannot parse the URL: it must begin with postgres://, and its user and ` +
	`password need %40 for "@" and %2F for "/"; in key=value, put each value in single quotes`
