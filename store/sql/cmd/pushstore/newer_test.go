package main

import (
	"database/sql"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	sqlstore "github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/internal/pgtest"
)

// A site is a database with Juliet's devices. Its backup saved.db has the
// devices old and phone.
type site struct {
	*testing.T
	store *sqlstore.Store
}

// enable enables a device some days ago, with a secret.
func (s site) enable(node, secret string, daysAgo int) {
	_, err := s.store.Enable(s.Context(), push.Registration{
		Account: juliet, Service: "push.example.net", Node: node,
		Options: []push.Field{{Var: "secret", Values: []string{secret}}},
		Enabled: time.Now().AddDate(0, 0, -daysAgo),
	}, 0)
	require.NoError(s, err)
}

func (s site) disable(node string) {
	key := push.Key{Service: "push.example.net", Node: node}
	u := push.Update{Errors: 16, Disabled: time.Now(), Cause: "item-not-found"}
	require.NoError(s, s.store.Update(s.Context(), juliet, key, u))
}

// working returns the node and the secret of each enabled device.
func (s site) working() (devices []string) {
	rs, err := s.store.List(s.Context(), juliet)
	require.NoError(s, err)
	for _, r := range rs {
		if r.Health == (push.Health{}) {
			devices = append(devices, fmt.Sprint(r.Node, r.Options[0].Values))
		}
	}
	return devices
}

func newSite(t *testing.T, database string) site {
	s := site{t, use(t, database)}
	s.enable("old", "a", 90)
	s.enable("phone", "a", 9)
	must(t, "backup", "saved.db")
	return s
}

func TestRestoreKeepsNewerDevices(t *testing.T) {
	const imported = "account,service,node,enabled\n" + juliet + ",push.example.net,imported,"
	for name, c := range map[string]struct {
		since func(s site)
		want  []string // beside the device old
	}{
		"a new device": {
			func(s site) { s.enable("new", "a", 1) }, []string{"new[a]", "phone[a]"},
		},
		"a new secret": {func(s site) { s.enable("phone", "b", 1) }, []string{"phone[b]"}},
		"a wrong purge": {func(s site) {
			must(s.T, "purge", "-account", juliet)
			s.enable("new", "a", 1)
		}, []string{"new[a]", "phone[a]"}},
		"false errors": {func(s site) {
			s.enable("phone", "b", 1)
			s.disable("phone")
		}, []string{"phone[b]"}},
		"a wrong import": {func(s site) {
			s.enable("before", "a", 1)
			must(s.T, "import", "-write", write(s.T, "wrong.csv", imported))
			s.enable("after", "a", -1)
		}, []string{"after[a]", "before[a]", "phone[a]"}},
		"a rehearsal has left an older device": {
			func(s site) { s.enable("stolen", "a", 20) }, []string{"phone[a]"},
		},
		"a lost key": {func(s site) {
			s.enable("phone", "b", 1)
			db, err := sql.Open("sqlite", "push.db")
			require.NoError(s, err)
			defer db.Close()
			_, err = db.Exec("UPDATE push_registrations SET key_id = 'lost'")
			require.NoError(s, err)
		}, []string{"phone[a]"}},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t, "push.db")
			c.since(s)
			before := must(t, "list")
			out := must(t, "restore", "saved.db")
			assert.ElementsMatch(t, append(c.want, "old[a]"), s.working())
			must(t, "restore", undoFile(t, out))
			assert.Equal(t, before, must(t, "list"), "after the undo")
		})
	}
}

// An undo removes the devices of a wrong backup, but not those of users.
func TestUndoOfRestoreKeepsNewerDevices(t *testing.T) {
	test := func(t *testing.T, database string) {
		s := newSite(t, database)
		site{t, store(t, "wrong.db")}.enable("foreign", "a", 1)
		out := must(t, "restore", "wrong.db")
		s.enable("new", "a", -1)
		must(t, "restore", undoFile(t, out))
		assert.ElementsMatch(t, []string{"old[a]", "phone[a]", "new[a]"}, s.working())
	}
	t.Run("sqlite", func(t *testing.T) { test(t, "push.db") })
	t.Run("postgres", func(t *testing.T) { test(t, pgtest.New(t, false).URL) })
}
