package pushhost_test

import (
	"bytes"
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

type nothingUnread struct{}

func (nothingUnread) Unread(context.Context, string) (int, error) { return 0, nil }

// Siskin removes all banners if it gets an unencrypted count of zero. Long after
// a session, the library forgets older messages, whose banners have to stay.
func TestZeroAfterRetraction(t *testing.T) {
	for name, c := range map[string]struct {
		app                  string
		unread               push.UnreadCounter
		hasSession, wantZero bool
	}{
		"Siskin has logged out": {app: asSiskin},
		"Siskin sleeps":         {app: asSiskin, hasSession: true, wantZero: true},
		"the server counts":     {app: asSiskin, unread: nothingUnread{}, wantZero: true},
		"another app":           {app: asPlainApp, wantZero: true},
	} {
		t.Run(name, func(t *testing.T) {
			inHousehold(t, push.Config{Unread: c.unread}, c.app, func(h *household) {
				h.desk.Close()
				h.phone.Disconnected()
				if !c.hasSession {
					h.phone.Close()
					h.after(72 * time.Hour)
					h.toPhone("nurse", "1", `<body>Madam!</body>`)
				}
				h.after(time.Hour)
				h.toPhone("romeo", "2", `<body>Hi</body>`)
				require.Equal(h, "important", h.kinds(time.Minute))
				h.toPhone("romeo", "3", `<retract xmlns="urn:xmpp:message-retract:1" id="2"/>`)
				sent := h.after(time.Minute)
				require.Len(h, sent, 1)
				xml := sent[0].AppendStanza(nil, "example.com", "id")
				require.Equal(h, c.wantZero, bytes.Contains(xml, []byte(`"message-count"><value>0<`)))
			})
		})
	}
}

// Soon after a logout, the older message still counts, so no app gets a zero.
func TestCountAfterRetraction(t *testing.T) {
	for _, app := range []string{asSiskin, asPlainApp} {
		inHousehold(t, push.Config{}, app, func(h *household) {
			h.desk.Close()
			h.phone.Close()
			h.toPhone("nurse", "1", `<body>Madam!</body>`)
			h.after(time.Hour)
			h.toPhone("romeo", "2", `<body>Hi</body>`)
			require.Equal(h, "important", h.kinds(time.Minute))
			h.toPhone("romeo", "3", `<retract xmlns="urn:xmpp:message-retract:1" id="2"/>`)
			sent := h.after(time.Minute)
			require.Len(h, sent, 1)
			require.Equal(h, 1, sent[0].Unread)
		})
	}
}

// ejabberd's notices of removed lines have no ID, but are not copies.
// The push service is busy, so the alerts still wait when the notices arrive.
func TestRemovalsWithoutIDs(t *testing.T) {
	inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
		h.phone.joinRoom()
		h.desk.joinRoom()
		h.phone.Close()
		toDesk := func(m pushhost.XML) {
			h.Message(juliet, "", m)
			h.desk.get(m)
			h.desk.ackAll()
		}
		const line = `<message type="groupchat" from="%s/pedlar" to="%s/desk" id=%q>` +
			`<body>juliet, buy this</body></message>`
		const removal = `<message type="groupchat" from=%q to="%s/desk">` +
			`<retract xmlns="urn:xmpp:message-retract:1" id=%q>` +
			`<moderated xmlns="urn:xmpp:message-moderate:1"/></retract></message>`
		h.beginOutage()
		for _, id := range []string{"1", "2"} {
			toDesk(pushhost.AddStanzaID(el(line, room, juliet, id), room, "s"+id))
		}
		require.NotEmpty(h, h.after(10*time.Second))
		for _, id := range []string{"1", "2"} {
			toDesk(el(removal, room, juliet, "s"+id))
		}
		h.endOutage()
		require.Empty(h, h.after(10*time.Minute))
	})
}
