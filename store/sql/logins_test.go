package sqlstore_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushhost"
)

// newHost returns a Host that the test's end closes.
func newHost(t *testing.T, s push.Store) *pushhost.Host {
	cfg := push.Config{Host: "example.com", Store: s, Publisher: new(double.Publisher)}
	host, _, err := pushhost.New(cfg, push.New)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, host.Close(ctx)) })
	return host
}

// logIn opens a session of Juliet's device, which may enable push.
func logIn(host *pushhost.Host, device string, enables bool) *pushhost.Session {
	session := host.Open(pushhost.Client{JID: "juliet@example.com/" + device})
	if enables {
		session.ToClient(session.FromClient(pushhost.XML(`<iq type="set" id="1">
			<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="` + device + `"/></iq>`)))
	}
	time.Sleep(time.Second)
	return session
}

// Her iPhone enables push only once. She tries other apps, and never opens them
// again.
func TestPhoneInUseIsNotEvicted(t *testing.T) {
	stores := map[string]func(*testing.T) push.Store{
		"memory": func(*testing.T) push.Store { return push.NewMemoryStore() },
		"sqlite": func(t *testing.T) push.Store { return newSQLite(t).fast().open(t, nil) },
	}
	story := func(t *testing.T, s push.Store, pause time.Duration, staysConnected bool) {
		host := newHost(t, s)
		iphone := logIn(host, "iphone", true)
		for i := range 12 {
			time.Sleep(pause)
			if !staysConnected {
				iphone.Close()
				iphone = logIn(host, "iphone", false)
				iphone.Close()
			}
			time.Sleep(pause)
			logIn(host, fmt.Sprint("app", i), true).Close()
		}
		var nodes []string
		for _, r := range mustList(t, s, "juliet@example.com") {
			nodes = append(nodes, r.Node)
		}
		assert.ElementsMatch(t, []string{"iphone", "app8", "app9", "app10", "app11"}, nodes)
	}
	for name, open := range stores {
		for _, pause := range []time.Duration{time.Second, time.Hour, 48 * time.Hour} {
			for _, staysConnected := range []bool{false, true} {
				t.Run(fmt.Sprint(name, " ", pause, " ", staysConnected), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) { story(t, open(t), pause, staysConnected) })
				})
			}
		}
	}
}

func TestLoginsFarFromTheLimitWriteNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var updates atomic.Int64
		host := newHost(t, double.NewStore(func(_ context.Context, method, _ string) error {
			if method == "Update" {
				updates.Add(1)
			}
			return nil
		}))
		for _, enables := range []bool{true, false, false} {
			logIn(host, "phone", enables).Close()
			logIn(host, "tablet", enables).Close()
			time.Sleep(30 * 24 * time.Hour)
		}
		assert.Zero(t, updates.Load())
	})
}

func TestLoginOnlyRaisesEnabled(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		s, r := d.open(t, nil), registration(account(0), "phone", 0)
		mustEnable(t, s, r, 5)
		require.NoError(t, s.Update(ctx, r.Account, r.Key, push.Update{Errors: 1}))
		for _, at := range []time.Time{start.Add(time.Hour), start.Add(time.Minute)} {
			require.NoError(t, s.Update(ctx, r.Account, r.Key, push.Update{LoggedIn: at}))
		}
		got := mustList(t, s, r.Account)[0]
		assert.WithinDuration(t, start.Add(time.Hour), got.Enabled, 0)
		assert.Equal(t, push.Health{Errors: 1}, got.Health)
	})
}
