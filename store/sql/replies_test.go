package sqlstore_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	sqlstore "github.com/xmpp-push/push/store/sql"
)

// This file tests the Store as a push.Mailbox.

func takeReplies(t *testing.T, s *sqlstore.Store, process string) (texts []string) {
	t.Helper()
	batches, err := s.TakeReplies(ctx, process)
	require.NoError(t, err)
	for _, b := range batches {
		texts = append(texts, string(b))
	}
	return texts
}

func TestRepliesReachOnlyTheirProcess(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		from := d.open(t, &sqlstore.Options{Owner: "a", Keys: keyring("k1", "k1")})
		to := d.open(t, &sqlstore.Options{Owner: "b", Keys: keyring("k1", "k1")})
		require.NoError(t, from.PostReplies(ctx, "ab12", []byte("secret 1")))
		require.NoError(t, from.PostReplies(ctx, "ab12", []byte("secret 2")))
		require.NoError(t, from.PostReplies(ctx, "12", []byte("secret 3")))
		var state []byte
		require.NoError(t, d.handle(t).QueryRow("SELECT state FROM "+d.prefix+"kept").Scan(&state))
		assert.NotContains(t, string(state), "secret")
		assert.Empty(t, kept(t, d.open(t, nil)))

		assert.Empty(t, takeReplies(t, to, "ab"))
		assert.Equal(t, []string{"secret 3"}, takeReplies(t, to, "12"))
		assert.ElementsMatch(t, []string{"secret 1", "secret 2"}, takeReplies(t, to, "ab12"))
		isDeleted := func() bool { return takeReplies(t, to, "ab12") == nil }
		assert.Eventually(t, isDeleted, time.Minute, time.Millisecond)
	})
}

func TestRepliesThatNobodyTakesExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSQLite(t).fast().open(t, nil)
		require.NoError(t, s.Keep(ctx, account(0), []byte("state")))
		for _, text := range []string{"old", "recent", "new"} {
			time.Sleep(20 * time.Second)
			require.NoError(t, s.PostReplies(ctx, "ab12", []byte(text)))
		}
		assert.ElementsMatch(t, []string{"recent", "new"}, takeReplies(t, s, "ab12"))
		assert.NotEmpty(t, kept(t, s))
	})
}

// A process has ended before it took a reply, and no later reply is posted.
func TestTakeRepliesDeletesExpiredOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSQLite(t).fast().open(t, nil)
		require.NoError(t, s.PostReplies(ctx, "ended", []byte("old")))
		time.Sleep(20 * time.Second)
		require.NoError(t, s.PostReplies(ctx, "slow", []byte("recent")))
		time.Sleep(20 * time.Second)
		assert.Empty(t, takeReplies(t, s, "other"))
		assert.Empty(t, takeReplies(t, s, "ended"))
		assert.Equal(t, []string{"recent"}, takeReplies(t, s, "slow"))
	})
}

func TestCopyHasNoReplies(t *testing.T) {
	s, copied := newSQLite(t).open(t, nil), newSQLite(t).open(t, nil)
	require.NoError(t, s.PostReplies(ctx, "ab12", []byte("reply")))
	_, err := copied.Replace(ctx, s)
	require.NoError(t, err)
	assert.Empty(t, takeReplies(t, copied, "ab12"))
}
