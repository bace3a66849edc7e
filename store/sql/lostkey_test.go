package sqlstore_test

import (
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushhttp"
	"github.com/xmpp-push/push/store/sql"
)

// loseKey stores a device and its waiting notification with the key k1. It
// returns a Store that has only the key k2, and the device.
func loseKey(t *testing.T, d database) (*sqlstore.Store, push.Registration) {
	old := d.open(t, &sqlstore.Options{Keys: keyring("k1", "k1")})
	r := registration(account(0), "phone", 0)
	mustEnable(t, old, r, 5)
	require.NoError(t, old.Keep(ctx, r.Account, []byte("waiting")))
	ignore := func(*sqlstore.CorruptError) {}
	return d.open(t, &sqlstore.Options{Keys: keyring("k2", "k2"), Corrupt: ignore}), r
}

func TestRunbookCuresLostKey(t *testing.T) {
	runbook, err := os.ReadFile("../../docs/runbook.md")
	require.NoError(t, err)
	statement := regexp.MustCompile(`DELETE FROM push_kept[^;]*`).FindString(string(runbook))
	require.NotEmpty(t, statement)
	backends(t, func(t *testing.T, d database) {
		s, lost := loseKey(t, d)
		require.NoError(t, s.Keep(ctx, account(1), []byte("newer")))
		mustRemove(t, s, lost.Account, lost.Key)
		_, err := s.Reseal(ctx)
		require.ErrorIs(t, err, sqlstore.ErrCorrupt)

		d.exec(t, strings.Replace(statement, "push_", d.prefix, 1))
		_, err = s.Reseal(ctx)
		require.NoError(t, err)
		var accounts []string
		for kept, err := range s.Kept(ctx) {
			require.NoError(t, err)
			accounts = append(accounts, kept.Account)
		}
		assert.Equal(t, []string{account(1)}, accounts)
	})
}

// Without the key, the inspector must not say that nothing was waiting.
func TestOverviewWithLostKey(t *testing.T) {
	s, _ := loseKey(t, newSQLite(t))
	history := pushhttp.NewHistory(pushhttp.HistoryConfig{})
	e, err := push.New(push.Config{
		Host:      "example.com",
		Store:     s,
		Observer:  history.Observer(),
		Publisher: new(double.Publisher),
	})
	require.NoError(t, err)
	defer e.Close(ctx)
	require.Eventually(t, func() bool { return e.Resumed().Done }, time.Minute, time.Millisecond)
	pages, err := pushhttp.New(pushhttp.Config{
		Engine:    e,
		History:   history,
		Authorize: func(*http.Request) (string, bool) { return "operator", true },
	})
	require.NoError(t, err)
	w := httptest.NewRecorder()
	pages.ServeHTTP(w, httptest.NewRequest("GET", "http://localhost/", nil))
	assert.Contains(t, w.Body.String(), "for 1 user could not be read")
}

// Domains that share a database can have different keys.
func TestKeyOfOtherDomainIsNotLost(t *testing.T) {
	d := newSQLite(t)
	start := func(host, key string) (*push.Engine, *sqlstore.Store) {
		ignore := func(*sqlstore.CorruptError) {}
		s := d.open(t, &sqlstore.Options{Keys: keyring(key, key), Corrupt: ignore})
		e, err := push.New(push.Config{Host: host, Store: s, Publisher: new(double.Publisher)})
		require.NoError(t, err)
		t.Cleanup(func() { e.Close(ctx) })
		return e, s
	}
	_, other := start("example.net", "k1")
	require.NoError(t, other.Keep(ctx, "romeo@example.net", []byte("waiting")))
	e, _ := start("example.com", "k2")
	require.Eventually(t, func() bool { return e.Resumed().Done }, time.Minute, time.Millisecond)
	assert.Zero(t, e.Resumed().Lost)
}
