package api

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// Juliet writes in a public room at each of two processes that overlap. Replies
// to both lines alert, even if the new process has only her counts left.
func TestHandoverKeepsHerLinesOfBothProcesses(t *testing.T) {
	line := func(t *testing.T, nick, id, more string) RoomMessage {
		st, err := ParseStanza(id, fmt.Appendf(nil, `<message type="groupchat" id=%[1]q `+
			`from="town@rooms.example.net/%[2]s"><body>Hi</body>%[3]s<stanza-id `+
			`xmlns="urn:xmpp:sid:0" by="town@rooms.example.net" id=%[1]q/></message>`,
			id, nick, more))
		require.NoError(t, err)
		st.Info = &ChatInfo{Nick: "Jule", Public: FactYes}
		return RoomMessage{Account: juliet, Stanza: st}
	}
	story := func(t *testing.T, d deployment, pause time.Duration) {
		old, next := d.start(nil), d.start(nil)
		s := SessionID{Account: juliet, ID: "phone"}
		handle(t, next, SessionOpen{Session: s, JID: juliet + "/phone"},
			PushEnable{Session: s, Key: node("phone")},
			line(t, "Jule", "at-next", ""), SessionClose{Session: s})
		synctest.Sleep(pause)
		handle(t, old, line(t, "Jule", "at-old", ""), offline("1"))
		d.stop(old)

		for id, isHers := range map[string]bool{"at-next": true, "at-old": true, "his": false} {
			reply := fmt.Sprintf(`<reply xmlns="urn:xmpp:reply:0" id=%q/>`, id)
			decision := handle(t, next, line(t, "romeo", "to-"+id, reply))
			assert.Equal(t, isHers, decision.Notifies(), "the reply to the line %q", id)
		}
		d.stop(next)
	}
	for _, pause := range []time.Duration{time.Minute, 20 * time.Minute} {
		t.Run(pause.String(), func(t *testing.T) {
			deploy(t, func(t *testing.T, d deployment) { story(t, d, pause) })
		})
	}
}
