package parity_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// The copy of Juliet's question reaches a laptop's queue after Romeo's answer
// has alerted her phone. The answer stays unread.
func TestOldCopyReadsNoAnswer(t *testing.T) {
	inStory(t, push.Config{}, func(s story) {
		laptop := s.host.Open(pushhost.Client{JID: juliet + "/laptop"})
		laptop.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3"/>`))
		laptop.Disconnected()
		question := chat(juliet+"/desk", romeo, `<body>Where?</body>`)
		s.host.Message(juliet, "1", question)
		s.host.Message(juliet, "2", chat(romeo, juliet, `<body>Here</body>`))
		require.Equal(s, 1, s.next().Unread)
		laptop.ToClient(pushhost.XML(pushhost.AddStanzaID(question, juliet, "1")))
		s.host.Message(juliet, "3", chat(romeo, juliet, `<body>Come</body>`))
		require.Equal(s, 2, s.next().Unread)
	})
}
