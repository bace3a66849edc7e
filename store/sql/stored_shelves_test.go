package sqlstore_test

import (
	"context"
	"encoding/json"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/shell/handover"
	"github.com/xmpp-push/push/internal/shell/relay"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// shelvedAccounts have an unsent alert each, on the shelves 0 and 1.
var shelvedAccounts = []string{"juliet@example.com", "nurse@example.com"}

// waitingReply waits in the Mailbox for the process waitingProcess.
var waitingReply = relay.Reply{
	From: "push.example.net", ID: "ab12cd34", MayBeIQ: true,
	Error: &relay.Error{Type: "wait", Condition: "resource-constraint", Text: "<busy>"},
}

const waitingProcess = "ab12"

// TestStoredShelves opens a database in which two overlapping processes of an
// earlier commit were killed. The alerts of both must ring, and a reply that one
// of them has posted must still be there for its process.
func TestStoredShelves(t *testing.T) {
	testenv.Samples(t, "shelves", writeStoredShelves, func(t *testing.T, dir string) {
		backends(t, func(t *testing.T, d database) {
			d.fill(t, dir)
			rings := make(chan string, 100)
			s := d.open(t, nil)
			e := startPatientEngine(t, s, func(n *push.Notification) error {
				rings <- n.Account
				return nil
			})
			hasRung := func() bool { return len(rings) >= len(shelvedAccounts) }
			require.Eventually(t, hasRung, time.Minute, 10*time.Millisecond)
			require.NoError(t, e.Close(ctx))
			close(rings)
			var rung []string
			for account := range rings {
				rung = append(rung, account)
			}
			assert.ElementsMatch(t, shelvedAccounts, rung)

			if filepath.Base(dir) == "shelves-d25e96ae" {
				return // this commit did not store replies
			}
			batches, err := s.TakeReplies(ctx, waitingProcess)
			require.NoError(t, err)
			require.Len(t, batches, 1)
			var reply relay.Reply
			require.NoError(t, json.Unmarshal(batches[0], &reply))
			assert.Equal(t, waitingReply, reply)
		})
	})
}

// startPatientEngine returns an Engine whose alerts outlast the sample.
func startPatientEngine(t *testing.T, s push.Store,
	publish func(*push.Notification) error) *push.Engine {
	const century = 100 * 365 * 24 * time.Hour
	e, err := push.New(push.Config{
		Host: "example.com", Store: s,
		Publisher: push.PublisherFunc(func(_ context.Context, n *push.Notification) error {
			return publish(n)
		}),
		Policy: push.Policy{ExpireImportant: century},
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = e.Close(ctx) })
	hasResumed := func() bool { return e.Resumed().Done }
	require.Eventually(t, hasResumed, time.Minute, time.Millisecond)
	return e
}

// writeStoredShelves copies the database while two Engines run.
func writeStoredShelves(t *testing.T, to string) {
	backends(t, func(t *testing.T, d database) {
		d.prefix = "push_"
		for _, account := range shelvedAccounts {
			s := d.open(t, nil)
			e := startPatientEngine(t, s, func(*push.Notification) error { return push.ErrNotReached })
			_, err := s.Enable(ctx, registration(account, "phone", 0), 5)
			require.NoError(t, err)
			st := push.Stanza{
				ID: "1", From: "romeo@example.net", To: account, Class: push.ClassImportant,
			}
			_, err = e.Handle(ctx, push.Offline{Account: account, Stanza: st})
			require.NoError(t, err)
		}
		db := d.handle(t)
		require.Eventually(t, func() bool {
			const query = "SELECT count(DISTINCT owner) FROM push_kept " +
				"WHERE account <> '' OR owner = ' seed'"
			var n int
			err := db.QueryRow(query).Scan(&n)
			return err == nil && n == len(shelvedAccounts)+1
		}, time.Minute, 50*time.Millisecond)

		handover.NewCourier(d.open(t, nil), relay.New()).Carry(waitingProcess, waitingReply)
		require.Eventually(t, func() bool {
			const query = "SELECT count(*) FROM push_kept WHERE owner LIKE ' replies %'"
			var n int
			err := db.QueryRow(query).Scan(&n)
			return err == nil && n == 1
		}, time.Minute, 50*time.Millisecond)

		if d.serverOrNil == nil {
			_, err := db.Exec("VACUUM INTO ?", filepath.Join(to, "sqlite.db"))
			require.NoError(t, err)
			return
		}
		dump := exec.Command("pg_dump", "--inserts", "--no-owner", "--no-privileges", "-f",
			filepath.Join(to, "postgres.sql"), d.where)
		out, err := dump.CombinedOutput()
		require.NoError(t, err, "%s", out)
	})
}
