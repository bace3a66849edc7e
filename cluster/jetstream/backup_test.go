package jetstream

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file restores backups of the kind that d25e96ae's cluster.md describes,
// with the commands of f795986a's changelog. Both need NATS's own tool.

// TestBackup copies all three streams, deletes everything and restores it.
func TestBackup(t *testing.T) {
	t.Parallel()
	b := newBackup(t)
	svc := new(double.Publisher)
	srv := listeningNATS(t)
	n := join(t, srv.Conn(), "a", svc)
	handle(t, n, push.PushEnable{
		Session: push.SessionID{Account: juliet}, Key: phone,
		Options: []push.Field{{Var: "secret", Values: []string{"s"}}},
	})
	handle(t, n, message("m1"))
	awaitSent(t, svc, 1)
	b.run(srv, b.save)
	require.NoError(t, n.Close(t.Context()))
	srv.Close()

	srv = listeningNATS(t)
	b.run(srv, b.restore)
	n = join(t, srv.Conn(), "a", svc)
	handle(t, n, message("m1")) // the device was already notified of this message
	handle(t, n, message("m2"))
	got := awaitSent(t, svc, 2)
	assert.Equal(t, 1, got.Count)
	assert.Equal(t, "s", got.Options[0].Values[0])
}

// The owner shortens the log after the backup has copied the snapshots. No
// phone rings meanwhile, so the owner has no other reason to write a record.
func TestBackupWhileLogIsShortened(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for name, hasSnapshot := range map[string]bool{"young": false, "old": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newBackup(t)
			s := newSite(t)
			s.changePhones()
			if hasSnapshot {
				s.shortenLog()
			}
			s.changePhones()
			const buckets = snapshotsStream + " " + registrationsStream
			require.Contains(t, b.save, buckets+" "+logStream)
			b.run(s.server, strings.Replace(b.save, logStream, "", 1))
			s.shortenLog()
			b.run(s.server, strings.Replace(b.save, buckets, "", 1))
			s.stop()

			s.server = listeningNATS(t)
			b.run(s.server, b.restore)
			s.join()
			s.requirePhones()
			assert.Contains(t, s.log.String(), gapText)
		})
	}
}

// A backup is a folder, and the commands that use it.
type backup struct {
	t             *testing.T
	dir           string
	save, restore string
}

func newBackup(t *testing.T) *backup {
	if _, err := exec.LookPath("nats"); err != nil {
		testenv.Missing(t, "no nats: go install github.com/nats-io/natscli/nats@latest")
	}
	return &backup{
		t:   t,
		dir: t.TempDir(),
		save: `for s in KV_push_snapshots KV_push_registrations PUSH_LOG; do
			nats stream backup $s backup/$s --no-progress || exit 1
		done`,
		restore: `for s in KV_push_snapshots KV_push_registrations PUSH_LOG; do
			nats stream restore backup/$s --no-progress || exit 1
		done`,
	}
}

// run runs commands against a listeningNATS.
func (b *backup) run(srv *embedded.Server, commands string) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", "-c", commands)
	cmd.Dir = b.dir
	cmd.Env = append(os.Environ(), "HOME="+b.dir, "NATS_URL="+srv.URL(),
		"NATS_USER=push", "NATS_PASSWORD=s3cret", "NATS_TIMEOUT=1m")
	out, err := cmd.CombinedOutput()
	require.NoError(b.t, err, "%s", out)
}
