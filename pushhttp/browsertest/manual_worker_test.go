package browsertest

import (
	"strings"
	"testing"
	"time"

	permissions "github.com/chromedp/cdproto/browser"
	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/serviceworker"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/device"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestWorkerShowsKindAndTime runs the service worker of docs/webpush.md in
// Chromium, for a user who reads German. The test replaces the browser's
// subscription and its push service, which delivers the server's messages late.
func TestWorkerShowsKindAndTime(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	ctx := full.context(t)
	v := newVendor(t)
	d := device.New()
	server := startWebPush(t, v.Server)
	juliet := server.logIn(t, "juliet", "balcony")
	ask(t, juliet, `<iq type="set" id="1"><push xmlns="p1:push"><notification><type>webpush</type>`+
		`<id>`+v.URL+`/juliet#`+d.Public()+`#`+d.Auth()+`</id></notification></push></iq>`)
	juliet.Close()
	awaitSessionEnd(t, server.inspector)

	// The tests share the browser, so its own language must stay.
	const german = `Object.defineProperty(navigator, 'language', { value: 'de-AT' });`
	s := &site{t: t, url: serveManual(t, german)}
	s.tab(ctx)
	message := s.startWorker()
	shown := s.notifications()

	const address = "https://upload.localhost/x7/balcony.jpg"
	const upload = `<x xmlns="jabber:x:oob"><url>` + address + `</url></x>`
	const invitation = `<x xmlns="jabber:x:conference" jid="feast@rooms.localhost"/>`
	romeo := server.logIn(t, "romeo", "orchard")
	for _, c := range []struct{ content, want string }{
		{`<body>` + address + `</body>` + upload, "Hat eine Datei gesendet"},
		{`<body>Sent a file</body>` + upload, "Sent a file"},
		{invitation + storeHint, "Invites you to a room"}, // the worker has no text for it
	} {
		before := time.Now().UnixMilli()
		tellJuliet(t, romeo, c.content)
		encrypted := receive(t, v.got, "the push message")
		accepted := time.Now().UnixMilli()
		var err error
		message.Data, err = d.Read(encrypted)
		require.NoError(t, err)

		// Without a timestamp, the browser takes the time of the delivery.
		require.Eventually(t, func() bool { return time.Now().UnixMilli() > accepted+10 },
			patience, time.Millisecond)
		call(s, serviceworker.DeliverPushMessage, message)
		assert.Equal(t, "romeo@localhost: "+c.want, receive(t, shown, "the notification"))
		timestamp := promised[int64](s, `navigator.serviceWorker.ready
			.then(r => r.getNotifications()).then(([n]) => n.timestamp)`)
		assert.GreaterOrEqual(t, timestamp, before)
		assert.LessOrEqual(t, timestamp, accepted)
	}
}

// startWorker opens the site, allows its notifications, and registers its
// service worker. It returns an empty push message for that worker.
func (s *site) startWorker() serviceworker.DeliverPushMessageParams {
	registered := make(chan serviceworker.RegistrationID, 1)
	require.NoError(s.t, chromedp.Listen(s.ctx, func(ev any) {
		update, ok := ev.(*serviceworker.EventWorkerRegistrationUpdated)
		if !ok {
			return
		}
		for _, r := range update.Registrations {
			if r.ScopeURL == s.url && len(registered) == 0 {
				registered <- r.RegistrationID
			}
		}
	}))
	origin := strings.TrimSuffix(s.url, "/")
	call(s, serviceworker.Enable, cdp.Empty{})
	call(s, permissions.SetPermission, permissions.SetPermissionParams{
		Origin: origin, Permission: &permissions.PermissionDescriptor{Name: "notifications"},
		Setting: permissions.PermissionSettingGranted,
	})
	s.do(goTo(s.url))
	promised[bool](s, `navigator.serviceWorker.register('worker.js')
		.then(() => navigator.serviceWorker.ready).then(() => true)`)
	id := receive(s.t, registered, "the worker's registration")
	return serviceworker.DeliverPushMessageParams{Origin: origin, RegistrationID: id}
}
