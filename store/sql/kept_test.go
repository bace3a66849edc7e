package sqlstore_test

import (
	"bytes"
	"fmt"
	"log"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	sqlstore "github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/wishes"
)

func mustKeep(tb testing.TB, s push.Keeper, account, state string) {
	tb.Helper()
	require.NoError(tb, s.Keep(ctx, account, []byte(state)))
}

// kept returns the pending notifications that a process gets from a Store, as
// text.
func kept(tb testing.TB, s push.Keeper) (all string) {
	tb.Helper()
	for k, err := range s.Kept(ctx) {
		require.NoError(tb, err)
		all += fmt.Sprintf("%s=%.40s ", k.Account, k.State)
	}
	return strings.TrimSpace(all)
}

// TestKeptByOwner checks that each process gets only the pending notifications
// that it has stored. If an account is removed, those of all processes must be
// deleted.
func TestKeptByOwner(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		a, b := d.open(t, &sqlstore.Options{Owner: "a"}), d.open(t, &sqlstore.Options{Owner: "b"})
		for _, s := range []string{"romeo", "juliet"} {
			mustKeep(t, a, s, "of a")
			mustKeep(t, b, s, "of b")
		}
		require.NoError(t, a.Keep(ctx, "romeo", nil))
		if got := kept(t, a); got != "juliet=of a" {
			t.Errorf("Kept returns %q for a", got)
		}
		if got := kept(t, b); got != "juliet=of b romeo=of b" {
			t.Errorf("Kept returns %q for b", got)
		}
		mustRemove(t, a, "juliet", push.Key{})
		if got := kept(t, a) + "|" + kept(t, b); got != "|romeo=of b" {
			t.Errorf("Kept after the account was removed: %q", got)
		}
		if got := kept(t, d.open(t, nil)); got != "" {
			t.Errorf("Kept returns %q for a process without Owner, want nothing", got)
		}
	})
}

func TestKeptIsEncrypted(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		var told []*sqlstore.CorruptError
		open := func(owner string, k sqlstore.Keyring) *sqlstore.Store {
			return d.open(t, &sqlstore.Options{
				Owner: owner, Keys: k, Corrupt: func(e *sqlstore.CorruptError) {
					told = append(told, e)
				},
			})
		}
		db := d.handle(t)
		stored := func(account string) (state []byte) {
			err := db.QueryRow("SELECT state FROM "+d.prefix+
				"kept WHERE owner = 'a' AND account = $1", account).Scan(&state)
			require.NoError(t, err)
			return state
		}
		const n = 150 // several pages
		plain := open("a", sqlstore.Keyring{})
		for i := range n {
			mustKeep(t, plain, account(i), fmt.Sprint("the text of message ", i))
		}
		if !bytes.Contains(stored(account(7)), []byte("the text")) {
			t.Fatal("the unencrypted text was not found, so this test cannot work")
		}
		s := open("a", keyring("k1", "k1"))
		mustKeep(t, open("b", keyring("k1", "k1")), account(0), "of another")
		// Reseal must not count this row, which an older pushstore writes.
		d.exec(t, "INSERT INTO "+d.prefix+"kept SELECT ' changed', '', state, '' FROM "+
			d.prefix+"kept LIMIT 1")
		got, err := s.Reseal(ctx)
		assert.NoError(t, err)
		assert.Equal(t, n, got, "Reseal without an earlier key")
		if bytes.Contains(stored(account(7)), []byte("the text")) {
			t.Error("the text of a message is stored unencrypted")
		}
		got, err = open("", keyring("k2", "k1", "k2")).Reseal(ctx)
		assert.NoError(t, err)
		assert.Equal(t, n+1, got, "Reseal with another key")
		s = open("a", keyring("k2", "k2"))
		if got := strings.Count(kept(t, s), "the text of message"); got != n || len(told) > 0 {
			t.Errorf("Kept with only the new key returns %d of %d states; reported %v",
				got, n, told)
		}

		// If a key is missing, the row must be reported and remain unchanged,
		// until it is replaced.
		lost := open("a", keyring("k3", "k3"))
		assert.Empty(t, kept(t, lost), "Kept without the key")
		if assert.Len(t, told, n) {
			assert.ErrorIs(t, told[0], sqlstore.ErrKey)
			assert.ErrorIs(t, told[0], sqlstore.ErrCorrupt)
			assert.ErrorContains(t, told[0], "pending notifications of "+account(0))
		}
		told = nil
		got, err = lost.Reseal(ctx)
		assert.ErrorIs(t, err, sqlstore.ErrCorrupt, "Reseal without the key")
		assert.Zero(t, got)
		assert.Len(t, told, n+1)
		mustKeep(t, lost, account(3), "new")
		if got := kept(t, lost); got != account(3)+"=new" {
			t.Errorf("Kept after a new state was stored: %q", got)
		}

		// Encrypted data only belongs to its own account and owner.
		for what, q := range map[string]string{
			"account": "UPDATE %[1]s SET state = (SELECT state FROM %[1]s WHERE owner = 'a' AND account = $1) WHERE owner = 'a' AND account = $2",
			"owner":   "UPDATE %[1]s SET state = (SELECT state FROM %[1]s WHERE owner = 'b' AND account = '" + account(0) + "') WHERE owner = 'a' AND account IN ($1, $2)",
		} {
			mustKeep(t, s, account(0), "mine")
			mustKeep(t, s, account(1), "mine")
			_, err := db.Exec(fmt.Sprintf(q, d.prefix+"kept"), account(1),
				account(0))
			require.NoError(t, err)
			told = nil
			got := kept(t, s)
			assert.False(t, strings.HasPrefix(got, account(0)),
				"the state of another %s was accepted: %.60q", what, got)
			if assert.NotEmpty(t, told, what) {
				assert.Equal(t, account(0), told[0].Account, what)
				assert.NotErrorIs(t, told[0], sqlstore.ErrKey, what)
			}
		}
	})
}

// TestEncryptedColumnsCannotBeSwapped checks that encrypted data of one column
// cannot be decrypted in another one.
func TestEncryptedColumnsCannotBeSwapped(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		var told []error
		s := d.open(t, &sqlstore.Options{
			CacheSize: -1, Keys: keyring("k1", "k1"), Corrupt: func(e *sqlstore.CorruptError) {
				told = append(told, e)
			},
		})
		r := registration(account(0), "n1", 0)
		r.Wishes = &wishes.Wishes{Name: "phone"}
		mustEnable(t, s, r, 5)
		db := d.handle(t)
		for _, q := range []string{"SET wishes = options", "SET options = wishes"} {
			if rs := mustList(t, s, r.Account); len(rs) != 1 || !rs[0].Wishes.Equal(r.Wishes) ||
				len(told) > 0 {
				t.Fatalf("before: %+v, reported %v", rs, told)
			}
			_, err := db.Exec("UPDATE " + d.table() + " " + q)
			require.NoError(t, err)
			assert.Empty(t, mustList(t, s, r.Account), q)
			if assert.Len(t, told, 1, q) {
				assert.NotErrorIs(t, told[0], sqlstore.ErrKey, q)
			}
			mustEnable(t, s, r, 5)
			told = nil
		}
	})
}

func TestResealWishes(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		r := registration(account(0), "n1", 0)
		r.Options, r.Wishes = nil, &wishes.Wishes{
			Name: "Julia's phone", Encryption: &wishes.Encryption{
				Algorithm: wishes.AES128GCM, Key: wishes.NewSecret("0123456789abcdef"),
			},
		}
		mustEnable(t, d.open(t, nil), r, 5)
		readable := func() bool {
			var data []byte
			err := d.handle(t).QueryRow("SELECT wishes FROM " +
				d.table()).Scan(&data)
			require.NoError(t, err)
			return bytes.Contains(data, []byte("0123456789abcdef"))
		}
		if !readable() {
			t.Fatal("the unencrypted key was not found, so this test cannot work")
		}
		s := d.open(t, &sqlstore.Options{Keys: keyring("k1", "k1")})
		resealed, err := s.Reseal(ctx)
		require.NoError(t, err)
		require.Equal(t, 1, resealed)
		if readable() {
			t.Error("after Reseal, the client's key is stored unencrypted")
		}
		if rs := mustList(t, s, r.Account); len(rs) != 1 || !rs[0].Wishes.Equal(r.Wishes) ||
			rs[0].Options != nil {
			t.Errorf("registrations after Reseal: %+v", rs)
		}
	})
}

func TestUnreadableWishes(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		var told []*sqlstore.CorruptError
		s := d.open(t, &sqlstore.Options{CacheSize: -1, Corrupt: func(e *sqlstore.CorruptError) {
			told = append(told, e)
		}})
		for i := range 2 {
			mustEnable(t, s, registration(account(0), fmt.Sprint("n", i), 0), 5)
		}
		for _, data := range []string{"", "\x63", "\x01\x01\xff\xff\xff\xff\x7f" + plainSecret} {
			_, err := d.handle(t).Exec("UPDATE "+d.table()+" SET wishes = $1 WHERE node = 'n1'",
				[]byte(data))
			require.NoError(t, err)
			told = nil
			if rs := mustList(t, s, account(0)); len(rs) != 1 || rs[0].Node != "n0" ||
				len(told) != 1 || told[0].Node != "n1" {
				t.Errorf("wishes %q: the account's other registrations are %+v, reported %v",
					data, rs, told)
			}
			if len(told) > 0 {
				assert.NotContains(t, told[0].Error(), plainSecret)
			}
		}
	})
}

func init() {
	// keep stores 20 states for each of a few accounts, prints each success,
	// and is killed in between.
	roles["keep"] = func() {
		_, s := roleDatabase()
		for i := 0; ; i++ {
			state := fmt.Append(nil, i, " ", strings.Repeat(fmt.Sprint(i, " "), 500))
			if err := s.Keep(ctx, account(i%5), state); err != nil {
				log.Fatal(err)
			}
			if _, err := os.Stdout.WriteString(fmt.Sprint(i, "\n")); err != nil {
				return
			}
		}
	}
}

// TestKillDuringKeep kills a process that stores pending notifications.
// Everything that was confirmed must exist afterwards, and nothing may be
// incomplete.
func TestKillDuringKeep(t *testing.T) {
	if testing.Short() {
		t.Skip("kills many processes")
	}
	t.Parallel()
	backends(t, func(t *testing.T, d database) {
		s := d.open(t, nil)
		for round := range 10 {
			p := run(t, d, "keep")
			last := -1
			for line := range p.lines {
				_, err := fmt.Sscan(line, &last)
				require.NoError(t, err, line)
				if last == 10+round {
					time.Sleep(time.Duration(round) * 100 * time.Microsecond)
					_ = p.Process.Signal(syscall.SIGKILL)
				}
			}
			_ = p.Wait()
			n := 0
			for k, err := range s.Kept(ctx) {
				require.NoError(t, err)
				var i int
				_, err := fmt.Sscan(string(k.State), &i)
				require.NoError(t, err, "round %d: incomplete state: %.50q", round, k.State)
				whole := fmt.Sprint(i, " ", strings.Repeat(fmt.Sprint(i, " "), 500))
				require.Equal(t, whole, string(k.State), "round %d: incomplete state", round)
				if k.Account != account(i%5) || i > last+1 || i < last-4 {
					t.Errorf("round %d: %s has state %d, the last confirmed one is %d", round,
						k.Account, i, last)
				}
				n++
			}
			if n != 5 {
				t.Errorf("round %d: Kept returned %d accounts, want 5", round, n)
			}
		}
	})
}
