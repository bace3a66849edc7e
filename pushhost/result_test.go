package pushhost_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// The server holds a room's message back, and the client fetches a message from
// an archive. The held message still notifies, unless it is that one.
func TestWhichMessageAResultContains(t *testing.T) {
	held := archivedInRoom("1", "Hi")
	withoutID := el(`<message type="groupchat" from="%s/romeo"><body>Hi</body>%s</message>`,
		room, occupantID("o1"))
	for name, c := range map[string]struct {
		held, fetched pushhost.XML
		want          []string
	}{
		"the same":          {held, result(room, "1", held), nil},
		"another message":   {held, result(room, "2", archivedInRoom("2", "Ho")), []string{"phone"}},
		"another archive":   {held, result("padua@example.net", "1", held), []string{"phone"}},
		"own archive":       {held, result("", "1", said("romeo", "2", "Ho")), []string{"phone"}},
		"held without ID":   {said("romeo", "1", "Hi"), result(room, "1", held), []string{"phone"}},
		"result without ID": {withoutID, result(room, "", withoutID), []string{"phone"}},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				s := w.phone("phone")
				join(s, "juliet")
				w.Message(juliet, "", c.held)
				s.ToClient(c.fetched)
				s.FromClient(ack(2))
				s.Close()
				w.want(c.want...)
			})
		})
	}
}

// The Engine may have notified the device of a message that the client then
// fetches, so it learns the ID of that message.
func TestIDOfAnAcknowledgedResult(t *testing.T) {
	withDetails := func(m pushhost.XML) pushhost.Element {
		return parsed{tokens(m), func(st *push.Stanza) { st.Details = new(push.Details) }}
	}
	inCluster(t, func(w *world) {
		s := w.login("phone")
		m := said("romeo", "g", "Hi")
		s.ToClient(result("", "a", m))
		s.ToClient(result(room, "b", m))
		s.ToClient(withDetails(result("", "c", m)))
		s.FromClient(ack(3))
		require.Equal(w, []string{"a", room + "#b", "c"}, raised[push.Acknowledged](w)[0].IDs)
	})
}
