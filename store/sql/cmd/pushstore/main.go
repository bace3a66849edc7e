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
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/xmpp-push/push/internal/textfile"
	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/postgres"
	"github.com/xmpp-push/push/store/sql/sqlite"
)

const synopsis = `Usage:
       pushstore [flags] list|purge [-account A] [-service S] [-older 720h] [-disabled]
       pushstore [flags] delete ACCOUNT SERVICE [NODE]
       pushstore [flags] revive -service S [-cause CONDITION] [-since 24h]
       pushstore [flags] backup|restore FILE
       pushstore [flags] import [-write] FILE
       pushstore [flags] reseal|migrate
       pushstore key FILE
       pushstore exporter prosody|ejabberd
Flags:`

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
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

// A cli is one run of the program.
type cli struct {
	stdout, stderr io.Writer
	progress       *progress

	flags    *flag.FlagSet
	database string
	prefix   string
	keys     sqlstore.Keyring
}

func run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	c := &cli{stdout: stdout, stderr: stderr, progress: newProgress(stderr)}
	defer c.progress.end()
	c.defineFlags()
	if err := c.flags.Parse(args); err != nil {
		return errUsage
	}
	switch c.flags.Arg(0) {
	case "key":
		if c.flags.NArg() != 2 {
			return c.usage("key needs the name of a new FILE")
		}
		return makeKey(c.flags.Arg(1))
	case "exporter":
		return c.printExporter(c.flags.Arg(1))
	}
	if c.database == "" {
		// This is not the default of the flag, because the usage message would
		// show the password.
		c.database = os.Getenv("PUSH_DATABASE")
	}
	if c.database == "" {
		return c.usage("no -database")
	}
	if c.flags.NArg() == 0 {
		return c.usage("no command")
	}
	t, err := c.parseTask(c.flags.Arg(0), c.flags.Args()[1:])
	if err != nil {
		return err
	}
	return c.do(ctx, t)
}

func (c *cli) defineFlags() {
	c.keys.Keys = make(map[string][]byte)
	c.flags = flag.NewFlagSet("pushstore", flag.ContinueOnError)
	c.flags.SetOutput(c.stderr)
	c.flags.StringVar(&c.database, "database", "",
		"SQLite `file` or postgres:// URL (default $PUSH_DATABASE)")
	c.flags.StringVar(&c.prefix, "prefix", "push_", "`prefix` of the tables")
	c.flags.Func("key",
		"`ID=FILE`: file with an encryption key of 64 hexadecimal digits; can be repeated",
		c.addKey)
	c.flags.StringVar(&c.keys.Current, "current", "",
		"`ID` of the key for reseal and import; if empty, they store the rows unencrypted")
	c.flags.Usage = func() {
		fmt.Fprintln(c.stderr, synopsis)
		c.flags.PrintDefaults()
	}
}

// addKey reads a value of the flag -key.
func (c *cli) addKey(value string) error {
	id, file, ok := strings.Cut(value, "=")
	if !ok {
		return errors.New("want ID=FILE")
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	key, err := hex.DecodeString(strings.TrimSpace(string(textfile.UTF8(text))))
	if err != nil {
		return fmt.Errorf("%s contains other characters than hexadecimal digits", file)
	}
	c.keys.Keys[id] = key
	return nil
}

// refuse prints what is wrong with the command line, and returns errUsage.
func (c *cli) refuse(problem string) error {
	fmt.Fprintln(c.stderr, "pushstore:", problem)
	return errUsage
}

// usage is like refuse, but also prints how to use the program.
func (c *cli) usage(problem string) error {
	defer c.flags.Usage()
	return c.refuse(problem)
}

// printf prints a result.
func (c *cli) printf(format string, args ...any) {
	c.progress.end()
	fmt.Fprintf(c.stdout, format, args...)
}

func (c *cli) printExporter(server string) error {
	var err error
	switch server {
	case "prosody":
		_, err = io.WriteString(c.stdout, prosodyExporter)
	case "ejabberd":
		_, err = io.WriteString(c.stdout, ejabberdExporter)
	default:
		err = c.usage("exporter needs prosody or ejabberd")
	}
	return err
}

// announced is printed after a change.
const announced = "Servers with a Listener have noticed the change. Restart all others."

// do opens the database and runs a task.
func (c *cli) do(ctx context.Context, t task) error {
	db, dialect, err := open(c.database, t.creates)
	if err != nil {
		return err
	}
	defer db.Close()
	store, err := sqlstore.Open(ctx, db, dialect, &sqlstore.Options{
		Prefix:     c.prefix,
		KeepSchema: !t.creates, // an upgrade would prevent an older server from starting
		CacheSize:  -1,
		Keys:       c.keys,
		Corrupt:    func(e *sqlstore.CorruptError) { fmt.Fprintln(c.stderr, "pushstore:", e) },
	})
	if err != nil {
		return err
	}
	if t.step != "" {
		c.progress.begin(t.step, 0)
	}
	if err := t.run(ctx, store); err != nil {
		return err
	}
	if !t.announces {
		return nil
	}
	if err := store.Announce(ctx); err != nil {
		return err
	}
	c.printf("%s\n", announced)
	return nil
}

func isURL(database string) bool {
	return strings.HasPrefix(database, "postgres://") ||
		strings.HasPrefix(database, "postgresql://")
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
