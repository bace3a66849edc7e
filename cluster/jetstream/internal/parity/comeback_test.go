package parity_test

import (
	"cmp"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// waysBack lists how a device is lost, and how it comes back.
var waysBack = []struct {
	name           string
	lose, comeBack func(*device)
}{
	{"never-failed", func(*device) {}, func(*device) {}},
	{"try", (*device).disable, (*device).acceptTry},
	{"login", (*device).disable, (*device).connect},
	{"enable", (*device).disable, (*device).enable},
	{"revive", (*device).disable, (*device).revive},
	{"restore", (*device).spoil, (*device).loadBackup},
	{"import", (*device).remove, (*device).loadBackup},
}

// A device that comes back works like one that has never failed, although its
// app does not enable push in a session that it resumes. All devices share one
// server, because a cluster takes long to start.
func TestDeviceComesBack(t *testing.T) {
	cfg := push.Config{Policy: push.Policy{MaxErrorsUnproven: 1, MinInterval: -1}}
	for name, states := range map[string][]string{
		"running":   {"none", "open", "asleep"},
		"restarted": {"restored"},
	} {
		t.Run(name, func(t *testing.T) {
			bothForHours(t, func(w *world) {
				w.start(cfg)
				w.service.SetReply(func(context.Context, *push.Notification) error {
					return &push.ReplyError{Type: "cancel", Condition: "internal-server-error"}
				})
				var devices []*device
				for _, way := range waysBack {
					for _, state := range states {
						d := newDevice(w, way.name+"-"+state, state)
						d.comeBack = way.comeBack
						way.lose(d)
						devices = append(devices, d)
					}
				}
				w.service.SetReply(nil)
				if name == "restarted" {
					w.stop()
					w.start(cfg)
					for _, d := range devices {
						d.restoreSession()
					}
				}
				w.pass(2 * time.Hour) // the pause before a try
				for _, d := range devices {
					d.comeBack(d)
					d.check()
				}
			})
		})
	}
}

// A device is the phone of an account, with its own push service.
type device struct {
	*world
	key         push.Key
	session     push.SessionID
	hasSession  bool
	isConnected bool
	backup      push.Registration // from before the device was lost
	comeBack    func(*device)
}

// newDevice enables push, and leaves the session in the given state.
func newDevice(w *world, name, state string) *device {
	d := &device{
		world:   w,
		key:     push.Key{Service: name + ".example.net", Node: "phone"},
		session: push.SessionID{Account: name + "@example.com", ID: "first"},
	}
	d.connect()
	d.enable()
	d.backup = d.stored()
	switch state {
	case "none":
		d.raise(push.SessionClose{Session: d.session})
		d.session.ID = "second"
		d.hasSession = false
		d.isConnected = false
	case "asleep", "restored":
		d.sleep()
	}
	return d
}

func (d *device) account() string { return d.session.Account }
func (d *device) jid() string     { return d.account() + "/phone" }

func (d *device) stored() push.Registration {
	return d.inspect(d.account()).Registrations[0].Registration
}

// connect begins or resumes a session. An open app first loses its connection.
func (d *device) connect() {
	d.sleep()
	if d.hasSession {
		d.raise(push.HibernationEnd{Session: d.session})
	} else {
		d.raise(push.SessionOpen{Session: d.session, JID: d.jid()})
	}
	d.hasSession = true
	d.isConnected = true
}

func (d *device) restoreSession() {
	d.raise(push.SessionRestored{Session: d.session, JID: d.jid(), Hibernated: true})
}

func (d *device) sleep() {
	if d.isConnected {
		d.raise(push.HibernationStart{Session: d.session})
	}
	d.isConnected = false
}

// enable enables push in the session, or else as an own app does over HTTP.
func (d *device) enable() {
	ev := push.PushEnable{Session: d.session, Key: d.key}
	if !d.isConnected {
		ev.Session.ID = ""
		ev.Client = d.backup.Client
	}
	d.raise(ev)
}

// disable lets the push service's error disable the device.
func (d *device) disable() {
	st := message(d.account(), "refused").Stanza
	if d.hasSession {
		d.raise(push.AckDelayed{Session: d.session, Stanzas: []push.Stanza{st}})
	} else {
		d.raise(push.Offline{Account: d.account(), Stanza: st})
	}
	d.until(d.account()+" is disabled", func() bool { return !d.stored().Health.Disabled.IsZero() })
}

func (d *device) remove() {
	d.raise(push.PushDisable{Session: push.SessionID{Account: d.account()}, Key: d.key})
}

// spoil gives the operator a reason to restore a backup. A cluster takes only
// missing devices from one.
func (d *device) spoil() {
	d.disable()
	if d.isCluster() {
		d.remove()
	}
}

func (d *device) acceptTry() {
	assert.Equal(d, 1, d.alertsFor(message(d.account(), "try")), "%s: the try", d.account())
}

func (d *device) revive() {
	d.until(d.account()+" is revived", func() bool {
		n, err := d.Revive(d.limited(), push.Revival{Service: d.key.Service})
		return n == 1 && err == nil
	})
}

// loadBackup stores the backup without an event, as another program does.
func (d *device) loadBackup() {
	store := cmp.Or[push.Store](d.store, push.NewMemoryStore())
	_, err := store.Enable(d.limited(), d.backup, 0)
	require.NoError(d, err)
	switch s := d.subject.(type) {
	case *push.Engine:
		err = s.Refresh(d.limited(), d.account())
	case pair:
		all := func(yield func(push.Registration, error) bool) { yield(d.backup, nil) }
		_, err = s.Import(d.limited(), store, all)
	}
	require.NoError(d, err)
}

// check wants alerts for the queue of a sleeping app, and none in an open one.
func (d *device) check() {
	if !d.hasSession {
		assert.Equal(d, 1, d.alertsFor(message(d.account(), "1")), "%s: logged out", d.account())
		d.connect()
	}
	if d.isConnected {
		assert.Zero(d, d.alertsFor(message(d.account(), "2")), "%s: still open", d.account())
	}
	d.sleep()

	const format = `<message type="groupchat" from="%s/romeo" to="%s"><body>Hi</body></message>`
	line, err := push.ParseStanza("3", fmt.Appendf(nil, format, verona, d.jid()))
	require.NoError(d, err)
	inRoom := push.RoomMessage{Account: d.account(), Stanza: line, Joined: []string{d.session.ID}}
	queued := push.StanzaQueued{Session: d.session, Stanza: line}
	assert.Equal(d, 1, d.alertsFor(inRoom, queued), "%s: a group's line", d.account())
	queued.Stanza = message(d.account(), "4").Stanza
	assert.Equal(d, 1, d.alertsFor(queued), "%s: an unarchived message", d.account())

	d.connect()
	assert.Zero(d, d.alertsFor(message(d.account(), "5")), "%s: open again", d.account())
}

// alertsFor raises events, and returns the number of their alerts.
func (d *device) alertsFor(events ...push.Event) (n int) {
	d.service.Take()
	d.raise(events...)
	for _, sent := range d.settle() {
		if sent.Account == d.account() && sent.Class == push.ClassImportant {
			n++
		}
	}
	return n
}
