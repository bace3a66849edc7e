package ownapp

import (
	"context"
	"log/slog"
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

const tybalt = "tybalt@example.org"

// withJulietInMemory runs a test in which the Engine has no cause to read
// Juliet's iPhone from the Store again.
func withJulietInMemory(t *testing.T, test func(*testing.T, *world), change ...func(*setup)) {
	inWorld(t, func(t *testing.T, w *world) {
		w.host.Open(pushhost.Client{JID: juliet + "/laptop"})
		tokens := Tokens{Service: serviceAPNs, Token: iPhoneToken, VoIP: iPhoneVoIP}
		require.NoError(t, w.devices.Register(t.Context(), juliet, "phone", tokens))
		w.receive(nurse, textHi) // the first success is written to the Store
		w.one(20 * time.Second)
		test(t, w)
	}, change...)
}

// registerElsewhere registers a phone at another Host with the same Store.
func (w *world) registerElsewhere(account, token string) {
	s := newSetup(w.vendors, &w.store)
	s.cfg.Host = "example.org"
	host, _, devices, err := Start(s.own, s.cfg, push.New)
	require.NoError(w.t, err)
	tokens := Tokens{Service: serviceAPNs, Token: token, VoIP: iPhoneVoIP}
	require.NoError(w.t, devices.Register(w.t.Context(), account, "phone", tokens))
	require.NoError(w.t, host.Close(w.t.Context()))
}

func TestNextUserAtAnotherHostGetsNothing(t *testing.T) {
	withJulietInMemory(t, func(_ *testing.T, w *world) {
		w.answerNext(down)
		w.receive(nurse, textHi) // waits for its second try
		w.registerElsewhere(tybalt, iPhoneToken)
		for _, content := range []string{textHi, callPropose, callRetract} {
			w.receive(romeo, content)
			w.expect(15 * time.Second)
		}
		w.registerElsewhere(juliet, iPhoneToken)
		w.receive(romeo, textHi)
		w.expect(time.Second, "aa01 text romeo@example.net")
	})
}

func TestTokenThatNextUserGaveUpGetsNothing(t *testing.T) {
	withJulietInMemory(t, func(t *testing.T, w *world) {
		w.registerElsewhere(tybalt, iPhoneToken)
		_, err := w.store.Remove(t.Context(), tybalt, iPhone)
		require.NoError(t, err)
		w.receive(romeo, textHi)
		w.expect(time.Minute)
	})
}

func withHolders(accounts ...string) func(*setup) {
	return func(s *setup) {
		s.own.Holders = func(context.Context, push.Key) ([]string, error) { return accounts, nil }
	}
}

func TestTokenReplacedAtAnotherHostStillAlerts(t *testing.T) {
	for _, holders := range [][]string{nil, {"Juliet@Example.com"}} {
		withJulietInMemory(t, func(_ *testing.T, w *world) {
			w.registerElsewhere(juliet, "dd04")
			w.receive(romeo, textHi)
			w.one(time.Second)
		}, withHolders(holders...))
	}
}

// Juliet registers her token again between the calls of List and Holders.
func TestTokenThatReturnsDuringCheckStillAlerts(t *testing.T) {
	withJulietInMemory(t, func(t *testing.T, w *world) {
		_, err := w.store.Remove(t.Context(), juliet, iPhone)
		require.NoError(t, err)
		w.receive(romeo, textHi)
		w.one(time.Second)
	}, withHolders(juliet))
}

func TestTooManyHoldersSilenceNobody(t *testing.T) {
	withJulietInMemory(t, func(_ *testing.T, w *world) {
		w.receive(romeo, textHi)
		w.one(time.Second)
	}, withHolders(juliet, tybalt))
}

// A node is an Engine of another type than *push.Engine, as in a cluster.
type node struct{ *push.Engine }

func TestClusterWithHoldersNeedsNoStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t, vendors: &standIns{respond: acceptAll}}
		s := newSetup(w.vendors, &w.store)
		s.cfg.Store = nil
		s.cfg.Logger = slog.New(slog.NewTextHandler(&w.log, nil))
		join := func(cfg push.Config) (node, error) {
			cfg.Store = push.NewMemoryStore() // stands for the cluster's own storage
			engine, err := push.New(cfg)
			return node{engine}, err
		}
		var err error
		w.host, _, w.devices, err = Start(s.own, s.cfg, join)
		require.NoError(t, err)
		defer w.host.Close(t.Context())

		tokens := Tokens{Service: serviceAPNs, Token: iPhoneToken}
		require.NoError(t, w.devices.Register(t.Context(), juliet, "phone", tokens))
		w.receive(romeo, textHi)
		w.expect(time.Second, "aa01 text romeo@example.net")
		assert.NotContains(t, w.log.String(), "level=ERROR")
	})
}

// A breakingStore calls fail instead of List while isBroken is set.
type breakingStore struct {
	push.Store
	isBroken atomic.Bool
	fail     func(context.Context) error
}

func (s *breakingStore) wrap(setup *setup) {
	s.Store = setup.cfg.Store
	setup.cfg.Store = s
}

func (s *breakingStore) List(ctx context.Context, account string) ([]push.Registration, error) {
	if s.isBroken.Load() {
		return nil, s.fail(ctx)
	}
	return s.Store.List(ctx, account)
}

func TestBrokenStoreDelaysAlertOnlyBriefly(t *testing.T) {
	for name, fail := range map[string]func(context.Context) error{
		"fails":  func(context.Context) error { return errDown },
		"panics": func(context.Context) error { panic(errDown) },
		"hangs": func(context.Context) error {
			time.Sleep(time.Hour)
			return errDown
		},
	} {
		t.Run(name, func(t *testing.T) {
			store := &breakingStore{fail: fail}
			withJulietInMemory(t, func(_ *testing.T, w *world) {
				store.isBroken.Store(true)
				defer store.isBroken.Store(false)
				for _, content := range []string{callPropose, textHi} {
					w.receive(romeo, content)
					w.one(100 * time.Millisecond)
					w.expect(20 * time.Second)
				}
			}, store.wrap, withHolders(tybalt))
		})
	}
}

func TestOtherServiceCostsNoRead(t *testing.T) {
	var router double.Publisher
	store := &breakingStore{fail: func(context.Context) error {
		t.Error("the Store was read")
		return errDown
	}}
	inWorld(t, func(t *testing.T, w *world) {
		w.host.Open(pushhost.Client{JID: juliet + "/laptop"}) // keeps her in memory
		require.True(t, w.canEnable(otherService))
		store.isBroken.Store(true)
		defer store.isBroken.Store(false)
		w.receive(romeo, textHi)
		w.expect(time.Second)
		assert.Len(t, router.Published(), 1)
	}, store.wrap, func(s *setup) { s.cfg.Publisher = &router })
}

// A lateVetoer uses all its time, and then sets the badge.
type lateVetoer struct{ vetoer }

func (*lateVetoer) VetoPublish(ctx context.Context, n *push.Notification) string {
	<-ctx.Done()
	time.Sleep(time.Millisecond)
	n.Unread = 7
	return ""
}

func TestSlowStoreKeepsAnswerOfLateVetoer(t *testing.T) {
	store := &breakingStore{fail: func(ctx context.Context) error {
		<-ctx.Done()
		return ctx.Err()
	}}
	withJulietInMemory(t, func(t *testing.T, w *world) {
		store.isBroken.Store(true)
		defer store.isBroken.Store(false)
		w.receive(romeo, textHi)
		assert.Contains(t, string(w.one(10*time.Second).body), `"badge":7`)
	}, store.wrap, func(s *setup) { s.cfg.Veto = &lateVetoer{} })
}

func TestTokenIsCheckedAfterLateVetoer(t *testing.T) {
	withJulietInMemory(t, func(_ *testing.T, w *world) {
		w.receive(romeo, textHi)
		w.registerElsewhere(tybalt, iPhoneToken)
		w.expect(time.Minute)
	}, func(s *setup) { s.cfg.Veto = &lateVetoer{} })
}

func TestAbandonedReadEndsAfterASecond(t *testing.T) {
	var hasEnded atomic.Bool
	store := &breakingStore{fail: func(ctx context.Context) error {
		<-ctx.Done()
		hasEnded.Store(true)
		return ctx.Err()
	}}
	withJulietInMemory(t, func(t *testing.T, w *world) {
		store.isBroken.Store(true)
		defer store.isBroken.Store(false)
		w.receive(romeo, textHi)
		w.one(time.Second / 2)
		assert.False(t, hasEnded.Load())
		w.expect(time.Second / 2)
		assert.True(t, hasEnded.Load())
	}, store.wrap)
}

const serviceUpdated = "updated.example.com"

// withUpdatedApp adds a second Service for the project at FCM.
func withUpdatedApp(s *setup) {
	app := s.own.FCM[0]
	app.Service = serviceUpdated
	app.BundleID = "com.example.chat"
	s.own.FCM = append(s.own.FCM, app)
}

// Juliet keeps her iPhone, so the tablet's token could be one that she has only
// replaced. Her Host's Holders returns her for each token.
func TestNextUserWithAnotherServiceGetsNothing(t *testing.T) {
	tooMany := func(s *setup) {
		holders := s.own.Holders
		s.own.Holders = func(ctx context.Context, k push.Key) ([]string, error) {
			accounts, err := holders(ctx, k)
			return append(accounts, juliet), err
		}
	}
	withJulietInMemory(t, func(t *testing.T, w *world) {
		tokens := Tokens{Service: serviceFCM, Token: tabletToken}
		require.NoError(t, w.devices.Register(t.Context(), juliet, "tablet", tokens))

		s := newSetup(w.vendors, &w.store)
		s.cfg.Host = "example.org"
		withUpdatedApp(&s)
		host, _, devices, err := Start(s.own, s.cfg, push.New)
		require.NoError(t, err)
		tokens.Service = serviceUpdated
		require.NoError(t, devices.Register(t.Context(), tybalt, "tablet", tokens))
		require.NoError(t, host.Close(t.Context()))

		w.receive(romeo, textHi)
		w.expect(time.Minute, "aa01 text romeo@example.net")
	}, withUpdatedApp, tooMany)
}

func TestSameTokenInAnotherProjectStays(t *testing.T) {
	inAnotherProject := func(s *setup) {
		s.own.FCM[1].URL = "https://fcm.invalid/v1/projects/other/messages:send"
	}
	with(t, tablet, func(t *testing.T, w *world) {
		tokens := Tokens{Service: serviceUpdated, Token: tabletToken}
		require.NoError(t, w.devices.Register(t.Context(), "paris@example.com", "tablet", tokens))
		assert.Equal(t, []string{tabletToken}, w.tokensOf(juliet))
	}, withUpdatedApp, inAnotherProject)
}

func TestTokenOfAppleBelongsToBundle(t *testing.T) {
	for bundle, want := range map[string][]string{
		"com.example.chat":  nil,
		"com.example.other": {iPhoneToken},
	} {
		addApp := func(s *setup) {
			app := s.own.APNs[0]
			app.Service = serviceUpdated
			app.BundleID = bundle
			s.own.APNs = append(s.own.APNs, app)
		}
		with(t, iPhone, func(t *testing.T, w *world) {
			tokens := Tokens{Service: serviceUpdated, Token: iPhoneToken}
			require.NoError(t, w.devices.Register(t.Context(), tybalt, "phone", tokens))
			assert.Equal(t, want, w.tokensOf(juliet), bundle)
		}, addApp)
	}
}

func TestOverlappingServicesLeaveTokenWithLastUser(t *testing.T) {
	slowHolders := func(s *setup) {
		holders := s.own.Holders
		s.own.Holders = func(ctx context.Context, k push.Key) ([]string, error) {
			time.Sleep(time.Second)
			return holders(ctx, k)
		}
	}
	inWorld(t, func(t *testing.T, w *world) {
		register := func(account, service string) {
			tokens := Tokens{Service: service, Token: tabletToken}
			assert.NoError(t, w.devices.Register(t.Context(), account, "tablet", tokens))
		}
		go register("paris@example.com", serviceUpdated)
		time.Sleep(time.Second / 2)
		register(juliet, serviceFCM)
		w.receive(romeo, textHi)
		w.one(time.Minute)
	}, withUpdatedApp, slowHolders)
}

func TestRegisterWaitsOnceForHangingHolders(t *testing.T) {
	hangs := func(s *setup) {
		s.own.Holders = func(ctx context.Context, k push.Key) ([]string, error) {
			if k.Node == tabletToken {
				<-ctx.Done()
			}
			return nil, ctx.Err()
		}
	}
	inWorld(t, func(t *testing.T, w *world) {
		start := time.Now()
		tokens := Tokens{Service: serviceFCM, Token: tabletToken}
		assert.Error(t, w.devices.Register(t.Context(), juliet, "tablet", tokens))
		assert.Equal(t, stepTimeout, time.Since(start))
	}, withUpdatedApp, hangs)
}
