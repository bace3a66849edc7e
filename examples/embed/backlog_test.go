package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/examples/embed/site"
	"github.com/xmpp-push/push/pushhost"
)

// BenchmarkAcknowledge confirms 100 messages with the size of those of OMEMO,
// while others still wait. The server does that under its only lock.
func BenchmarkAcknowledge(b *testing.B) {
	message := fmt.Appendf(nil, `<message from="romeo@example.net" to=%q><body>%s</body></message>`,
		juliet, strings.Repeat("a", 1900))
	for _, waiting := range []int{500, 5000} {
		b.Run(fmt.Sprint("waiting=", waiting), func(b *testing.B) {
			db, err := site.OpenDatabase(b.TempDir())
			require.NoError(b, err)
			defer db.Close()
			archived := 0
			archive := func(n int) (messages [][]byte) {
				for range n {
					archived++
					id := fmt.Sprintf("%026d", archived)
					withID := pushhost.AddStanzaID(message, juliet, id)
					require.NoError(b, db.Archive(juliet, id, withID))
					messages = append(messages, withID)
				}
				return messages
			}
			archive(waiting - 100)
			for b.Loop() {
				b.StopTimer()
				received := archive(100)
				b.StartTimer()
				db.Confirm(juliet, received)
			}
		})
	}
}

func TestOnlyReceivedMessagesStopWaiting(t *testing.T) {
	play(t, func(t *testing.T, s *story) {
		s.connect("juliet", "phone").Close()
		s.romeoCounts(3)
		phone := s.connect("juliet", "phone")
		require.Equal(t, []string{"0"}, s.fetch(phone, juliet, paging(`<max>1</max>`)).texts)
		phone.Deaf()
		id := s.fetch(phone, juliet, paging(`<max>1</max><before/>`)).last
		phone.Drop()

		forged := `<result xmlns="urn:xmpp:mam:2" id="` + id + `"/>` +
			`<stanza-id xmlns="urn:xmpp:sid:0" by="example.net" id="` + id + `"/>`
		s.write(s.connect("nurse", "laptop"), `<message to="nurse@`+domain+`">`+
			`<no-store xmlns="urn:xmpp:hints"/>`+forged+`</message>`)
		laptop := s.connect("juliet", "laptop")
		s.fromRemote([]byte(`<message from="romeo@example.net" to="` + juliet + `">` +
			`<body>3</body>` + forged + `</message>`))
		require.True(t, s.receives(laptop, "3"))
		require.NoError(t, laptop.Settle(t.Context()))

		s.write(laptop, `<presence/>`)
		assert.Equal(t, []string{"1", "2"}, s.texts(laptop, has("body")))
	})
}
