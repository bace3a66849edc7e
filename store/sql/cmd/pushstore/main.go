// Command pushstore manages the registrations of package push in a SQL
// database. It can be used while servers use the database.
//
//	list [filter]                   print registrations
//	purge filter                    delete registrations
//	delete ACCOUNT SERVICE [NODE]   delete a lost device
//	revive -service S [-cause C] [-since 24h]
//	                                enable registrations again
//	backup FILE                     write all data to a file
//	restore FILE                    replace all data
//	import [-write] FILE            add the registrations of another server
//	exporter prosody|ejabberd       print a program that writes that file
//	key FILE                        create an encryption key
//	reseal                          encrypt all data with the current key
//	migrate                         only create or upgrade the tables
//
// The command list leaves out the publish options, because they are secret.
// Without a node, delete deletes all registrations of the account at the
// service. The command revive is for registrations that a fault of the push
// service has disabled. The command restore reads a backup of any database, or
// a copy of an SQLite database. Without -write, the command import only prints
// what it would do. The README of package sqlstore describes its file.
//
// Servers with a sqlite.Listener or postgres.Listener notice every change.
// Restart other servers after a change, because they use cached data.
//
// A filter consists of one or more of the flags -account, -service, -older and
// -disabled. -older selects registrations without an enable or a successful
// publish for this time. The flags of a filter, of revive and of import follow
// the command. All other flags precede it.
//
// The flag -database is the name of a file or a URL, postgres://…. If the URL
// contains a password, set the environment variable PUSH_DATABASE instead,
// which other users cannot see.
package main

import (
	"context"
	"database/sql"
	"encoding/hex"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/textfile"
	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/postgres"
	"github.com/xmpp-push/push/store/sql/sqlite"
	"mellium.im/xmpp/jid"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	switch {
	case errors.Is(err, errUsage), errors.Is(err, flag.ErrHelp):
		os.Exit(2)
	case err != nil:
		fmt.Fprintln(os.Stderr, "pushstore:", err)
		os.Exit(1)
	}
}

// errUsage is returned if the command line is wrong. The message was already
// printed.
var errUsage = errors.New("usage")

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	keys := sqlstore.Keyring{Keys: map[string][]byte{}}
	flags := flag.NewFlagSet("pushstore", flag.ContinueOnError)
	flags.SetOutput(stderr)
	database := flags.String(
		"database", "", "SQLite `file` or postgres:// URL (default $PUSH_DATABASE)",
	)
	prefix := flags.String("prefix", "push_", "`prefix` of the tables")
	flags.Func("key", "`ID=FILE`: file with an encryption key of 64 hexadecimal digits; can be repeated", func(v string) error {
		id, file, ok := strings.Cut(v, "=")
		if !ok {
			return errors.New("want ID=FILE")
		}
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		if keys.Keys[id], err = hex.DecodeString(strings.TrimSpace(string(textfile.UTF8(text)))); err != nil {
			return fmt.Errorf("%s contains other characters than hexadecimal digits", file)
		}
		return nil
	})
	flags.StringVar(
		&keys.Current, "current", "",
		"`ID` of the key for reseal and import; if empty, they store the rows unencrypted",
	)
	flags.Usage = func() {
		fmt.Fprintln(stderr, `Usage: pushstore [flags] list|purge [-account A] [-service S] [-older 720h] [-disabled]
       pushstore [flags] delete ACCOUNT SERVICE [NODE]
       pushstore [flags] revive -service S [-cause CONDITION] [-since 24h]
       pushstore [flags] backup|restore FILE
       pushstore [flags] import [-write] FILE
       pushstore [flags] reseal|migrate
       pushstore key FILE
       pushstore exporter prosody|ejabberd
Flags:`)
		flags.PrintDefaults()
	}
	if err := flags.Parse(args); err != nil {
		return errUsage
	}
	usage := func(text string) error {
		fmt.Fprintln(stderr, "pushstore:", text)
		flags.Usage()
		return errUsage
	}
	if flags.Arg(0) == "key" {
		if flags.NArg() != 2 {
			return usage("key needs the name of a new FILE")
		}
		return makeKey(flags.Arg(1))
	}
	if flags.Arg(0) == "exporter" {
		text := map[string]string{"prosody": prosodyExporter, "ejabberd": ejabberdExporter}[flags.Arg(1)]
		if text == "" {
			return usage("exporter needs prosody or ejabberd")
		}
		_, err := io.WriteString(stdout, text)
		return err
	}
	if *database == "" {
		// This is not the default of the flag, because the usage message would
		// show the password.
		*database = os.Getenv("PUSH_DATABASE")
	}
	if *database == "" {
		return usage("no -database")
	}
	if flags.NArg() == 0 {
		return usage("no command")
	}

	name, args := flags.Arg(0), flags.Args()[1:]
	var command func(*sqlstore.Store) error
	create := name == "migrate"
	if name == "restore" && !isURL(*database) {
		_, err := os.Stat(*database)
		// The operator may have moved a damaged database away.
		create = errors.Is(err, os.ErrNotExist)
	}
	switch name {
	case "list", "purge":
		f, asJSON, err := filter(name, args, stderr)
		if err != nil {
			return errUsage
		}
		if name == "purge" {
			command = func(s *sqlstore.Store) error { return purge(ctx, s, f, stdout) }
		} else {
			command = func(s *sqlstore.Store) error { return list(ctx, s, f, asJSON, stdout) }
		}
	case "delete":
		if len(args) < 2 || len(args) > 3 {
			return usage("delete needs ACCOUNT SERVICE [NODE]")
		}
		account, err := address(args[0], true)
		if err != nil {
			return usage(err.Error())
		}
		k := push.Key{}
		if k.Service, err = address(args[1], false); err != nil {
			return usage(err.Error())
		}
		if len(args) == 3 {
			k.Node = args[2]
		}
		command = func(s *sqlstore.Store) error {
			removed, err := s.Remove(ctx, account, k)
			if err == nil && len(removed) == 0 {
				err = push.ErrNotRegistered
			}
			fmt.Fprintln(stdout, len(removed), "registrations deleted")
			return err
		}
	case "revive":
		r, err := revival(args, stderr)
		if err != nil {
			return errUsage
		}
		command = func(s *sqlstore.Store) error {
			accounts, err := s.Revive(ctx, r)
			fmt.Fprintln(stdout, len(accounts), "accounts have registrations that are enabled again")
			if err == nil && len(accounts) == 0 {
				err = printCauses(ctx, s, r, stdout)
			}
			return err
		}
	case "backup", "restore":
		if len(args) != 1 {
			return usage(name + " needs a FILE")
		}
		if sameFile(*database, args[0]) {
			return fmt.Errorf("%s is the database itself", args[0])
		}
		command = func(s *sqlstore.Store) error {
			do := backup
			if name == "restore" {
				do = restore
			}
			n, err := do(ctx, s, args[0], *prefix)
			if err == nil {
				fmt.Fprintln(
					stdout, n, "registrations written to",
					map[string]string{"backup": args[0], "restore": "the database"}[name],
				)
			}
			return err
		}
	case "import":
		files := slices.DeleteFunc(slices.Clone(args), func(a string) bool {
			return a == "-write" || a == "--write"
		})
		if len(files) != 1 {
			return usage("import needs a FILE, and accepts only the flag -write")
		}
		command = func(s *sqlstore.Store) error { return importFile(ctx, s, files[0], len(args) > 1, stdout) }
	case "reseal":
		command = func(s *sqlstore.Store) error {
			n, err := s.Reseal(ctx)
			fmt.Fprintln(stdout, n, "registrations encrypted again")
			return err
		}
	case "migrate":
		command = func(*sqlstore.Store) error { return nil }
	default:
		return usage("no such command: " + name)
	}

	db, dialect, err := open(*database, create)
	if err != nil {
		return err
	}
	defer db.Close()
	store, err := sqlstore.Open(ctx, db, dialect, &sqlstore.Options{
		Prefix:     *prefix,
		KeepSchema: !create, // an upgrade would prevent an older server from starting
		CacheSize:  -1,
		Keys:       keys,
		Corrupt:    func(e *sqlstore.CorruptError) { fmt.Fprintln(stderr, "pushstore:", e) },
	})
	if err != nil {
		return err
	}
	if err := command(store); err != nil {
		return err
	}
	switch name {
	case "delete", "purge", "revive", "restore":
		if err := store.Announce(ctx); err != nil {
			return err
		}
		fmt.Fprintln(stdout, announced)
	}
	return nil
}

// announced is printed after a change.
const announced = "Servers with a Listener have noticed the change. Restart all others."

func isURL(database string) bool {
	return strings.HasPrefix(database, "postgres://") || strings.HasPrefix(database, "postgresql://")
}

func sameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

func open(database string, create bool) (*sql.DB, *sqlstore.Dialect, error) {
	if isURL(database) {
		db, err := postgres.Open(database)
		return db, sqlstore.Postgres, err
	}
	if _, err := os.Stat(database); err != nil && !create { // probably a typing error
		return nil, nil, err
	}
	db, err := sqlite.Open(database)
	return db, sqlstore.SQLite, err
}

func filter(name string, args []string, stderr io.Writer) (f sqlstore.Filter, asJSON bool, err error) {
	flags := flag.NewFlagSet("pushstore "+name, flag.ContinueOnError)
	flags.SetOutput(stderr)
	flags.StringVar(&f.Account, "account", "", "bare `JID`")
	flags.StringVar(&f.Service, "service", "", "`JID` of the push service")
	flags.BoolVar(&f.Disabled, "disabled", false, "only registrations that errors disabled")
	older := flags.Duration(
		"older", 0, "only registrations without an enable or a successful publish for this `time`",
	)
	if name == "list" {
		flags.BoolVar(&asJSON, "json", false, "one JSON object a line")
	}
	if err := flags.Parse(args); err != nil {
		return f, false, err
	}
	if flags.NArg() > 0 {
		fmt.Fprintf(stderr, "pushstore %s: unexpected %q\n", name, flags.Arg(0))
		return f, false, errUsage
	}
	if *older < 0 { // purge would ignore a negative value and delete more
		fmt.Fprintln(stderr, "pushstore: -older is negative; write 720h for registrations that are older than 30 days")
		return f, false, errUsage
	}
	if *older > 0 {
		f.Before = time.Now().Add(-*older)
	}
	for _, a := range []struct {
		text *string
		bare bool
	}{{&f.Account, true}, {&f.Service, false}} {
		if *a.text == "" {
			continue
		}
		if *a.text, err = address(*a.text, a.bare); err != nil {
			fmt.Fprintln(stderr, "pushstore:", err)
			return f, false, errUsage
		}
	}
	return f, asJSON, nil
}

// address parses a JID. It also accepts an xmpp URI, and surrounding spaces and
// brackets, because users copy JIDs in such forms.
func address(text string, bare bool) (string, error) {
	j, err := jid.Parse(strings.TrimPrefix(strings.Trim(text, " <>\t"), "xmpp:"))
	if err != nil {
		return "", fmt.Errorf("%q is not a JID: %w", text, err)
	}
	if bare {
		j = j.Bare()
	}
	return j.String(), nil
}

func revival(args []string, stderr io.Writer) (r push.Revival, err error) {
	flags := flag.NewFlagSet("pushstore revive", flag.ContinueOnError)
	flags.SetOutput(stderr)
	flags.StringVar(&r.Service, "service", "", "`JID` of the push service")
	flags.StringVar(
		&r.Cause, "cause", "",
		"only registrations disabled by this error `condition`, such as forbidden",
	)
	since := flags.Duration("since", 0, "only registrations disabled within this `time`")
	if err := flags.Parse(args); err != nil {
		return r, err
	}
	if r.Service == "" || flags.NArg() > 0 {
		fmt.Fprintln(stderr, "pushstore revive needs -service, and accepts only flags")
		return r, errUsage
	}
	// Accept the form auth/forbidden, which the inspector shows.
	if _, condition, whole := strings.Cut(r.Cause, "/"); whole {
		r.Cause = condition
	}
	if *since < 0 {
		fmt.Fprintln(stderr, "pushstore: -since is negative; write 24h for the last day")
		return r, errUsage
	}
	if *since > 0 {
		r.Since = time.Now().Add(-*since)
	}
	if r.Service, err = address(r.Service, false); err != nil {
		fmt.Fprintln(stderr, "pushstore:", err)
	}
	return r, err
}

func purge(ctx context.Context, s *sqlstore.Store, f sqlstore.Filter, stdout io.Writer) error {
	n, err := s.Purge(ctx, f)
	if errors.Is(err, sqlstore.ErrFilter) {
		return errors.New("purge needs at least one of -account, -service, -older and -disabled")
	}
	fmt.Fprintln(stdout, n, "registrations deleted")
	return err
}

// line is a registration in the output of list -json.
type line struct {
	Account   string     `json:"account"`
	Service   string     `json:"service"`
	Node      string     `json:"node"`
	Client    string     `json:"client,omitempty"`
	Enabled   time.Time  `json:"enabled"`
	Succeeded *time.Time `json:"succeeded,omitempty"`
	Errors    int        `json:"errors,omitempty"`
	Refusals  int        `json:"refusals,omitempty"`
	Disabled  *time.Time `json:"disabled,omitempty"`
	Cause     string     `json:"cause,omitempty"`
}

func list(
	ctx context.Context, s *sqlstore.Store, f sqlstore.Filter, asJSON bool, stdout io.Writer,
) error {
	encoder := json.NewEncoder(stdout)
	for r, err := range s.All(ctx, f) {
		if err != nil {
			return err
		}
		if asJSON {
			l := line{r.Account, r.Service, r.Node, r.Client, r.Enabled,
				timeOrNil(r.Health.Succeeded), r.Health.Errors, r.Health.Refusals,
				timeOrNil(r.Health.Disabled), r.Health.Cause}
			if err := encoder.Encode(l); err != nil {
				return err
			}
			continue
		}
		state := "enabled"
		if !r.Health.Disabled.IsZero() {
			state = "disabled " + day(r.Health.Disabled) + " " + r.Health.Cause
		}
		_, err := fmt.Fprintf(stdout, "%s\t%s\t%q\tenabled %s\tsucceeded %s\terrors %d+%d\t%s\n",
			r.Account, r.Service, r.Node,
			day(r.Enabled), day(r.Health.Succeeded), r.Health.Errors, r.Health.Refusals, state)
		if err != nil {
			return err
		}
	}
	return nil
}

// printCauses prints which errors have disabled registrations at a push
// service. It is called if revive has found no registration.
func printCauses(ctx context.Context, s *sqlstore.Store, r push.Revival, stdout io.Writer) error {
	causes := make(map[string]int)
	for reg, err := range s.All(ctx, sqlstore.Filter{Service: r.Service, Disabled: true}) {
		if err != nil {
			return err
		}
		causes[reg.Health.Cause]++
	}
	if len(causes) == 0 {
		fmt.Fprintln(stdout, "No registration at", r.Service, "is disabled.")
	}
	for _, cause := range slices.Sorted(maps.Keys(causes)) {
		fmt.Fprintf(
			stdout, "%d registrations at %s were disabled by %q; see -cause and -since\n", causes[cause],
			r.Service, cause,
		)
	}
	return nil
}

func timeOrNil(t time.Time) *time.Time {
	if t.IsZero() {
		return nil
	}
	return &t
}

func day(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return t.Format(time.DateOnly)
}
