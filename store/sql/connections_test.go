package sqlstore_test

import (
	"fmt"
	"math/rand/v2"
	"net/url"
	"testing"
	"time"

	"github.com/xmpp-push/push/store/sql"
)

// TestTooManyConnections uses a database that refuses further connections for a
// second. Calls must wait for a connection.
func TestTooManyConnections(t *testing.T) {
	t.Parallel()
	d := newPostgres(t)
	mustEnable(t, d.open(t, nil), registration(account(0), "n1", 0), 5)
	admin, role := d.handle(t), fmt.Sprintf("r%x", rand.Uint64())
	for _, statement := range []string{
		"CREATE ROLE %[1]s LOGIN CONNECTION LIMIT 1",
		"GRANT ALL ON %[2]sregistrations, %[2]skept, %[2]sschema TO %[1]s",
	} {
		if _, err := admin.Exec(fmt.Sprintf(statement, role, d.prefix)); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		_, _ = admin.Exec(fmt.Sprintf("DROP OWNED BY %[1]s; DROP ROLE %[1]s", role))
	})
	u := hostOf(t, d.where)
	u.User = url.User(role)
	d.where = u.String()

	db := d.handle(t)
	s, err := d.tryOpen(db, &sqlstore.Options{CacheSize: -1})
	if err != nil {
		t.Fatal(err)
	}
	db.SetMaxIdleConns(0) // each call needs a new connection
	for name, call := range map[string]func() error{
		"Enable": func() error {
			_, err := s.Enable(ctx, registration(account(0), "n2", 0), 5)
			return err
		},
		"List": func() error { _, err := s.List(ctx, account(0)); return err },
		"Update": func() error {
			return s.Update(ctx, account(0), registration(account(0), "n1", 0).Key, pushErrors(1))
		},
	} {
		other := d.handle(t)
		for other.PingContext(ctx) != nil { // until the last call's connection has ended
		}
		time.AfterFunc(time.Second, func() { _ = other.Close() })
		if err := call(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}
