package main

import (
	"encoding/base64"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/examples/embed/xmpp"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
	tree "github.com/xmpp-push/push/internal/wire/element"
)

// TestStoredFolder opens the folder of an earlier version. Virtual time always
// begins at the same moment, so the folder's session has not expired.
func TestStoredFolder(t *testing.T) {
	testenv.Samples(t, "folder", writeFolder, checkFolder)
}

// inFolder plays a story with a public server whose data is in dir.
func inFolder(t *testing.T, dir string, f func(*testing.T, *story)) {
	synctest.Test(t, func(t *testing.T) {
		s := &story{T: t, users: map[string]string{
			juliet: "secret", "romeo@" + domain: "secret", "nurse@" + domain: "secret",
		}}
		s.startIn(dir)
		defer func() { assert.NoError(t, s.stop()) }()
		f(t, s)
	})
}

// writeFolder leaves the server's folder in dir, and beside it the request with
// which the sleeping phone resumes its session.
func writeFolder(t *testing.T, dir string) {
	const change = `<query xmlns="jabber:iq:register"><password>own</password></query>`
	const mute = `<pubsub xmlns="http://jabber.org/protocol/pubsub">` +
		`<publish node="urn:xmpp:bookmarks:1"><item id="tybalt@example.net">` +
		`<conference xmlns="urn:xmpp:bookmarks:1"><extensions>` +
		`<notify xmlns="urn:xmpp:notification-settings:1"><never/></notify>` +
		`</extensions></conference></item></publish></pubsub>`
	data := filepath.Join(dir, "data")
	require.NoError(t, os.Mkdir(data, 0o700))
	inFolder(t, data, func(t *testing.T, s *story) {
		phone, nurse := s.phone(), s.connect("nurse", "laptop")
		require.Equal(t, "result", s.set(phone, juliet, mute))
		s.write(phone, join)
		s.write(nurse, join+line)
		require.Equal(t, "result", s.set(nurse, domain, change))
		s.write(s.connect("romeo", "orchard"), `<presence type="subscribe" to="`+juliet+`"/>`)
		s.romeoWrites("één")
		synctest.Wait()
		s.write(phone, `<message type="chat" to="romeo@`+domain+`"><body>two</body></message>`)
		require.Zero(t, s.rings())
		phone.Drop()
		s.romeoWrites("three")
		require.Equal(t, 1, s.rings())

		withSession(s.server, phone.JID, func(x *session) {
			const format = `<resume xmlns="urn:xmpp:sm:3" previd="%s" h="%d"/>`
			resume := fmt.Appendf(nil, format, x.ID, x.Queue.Acked)
			require.NoError(t, os.WriteFile(filepath.Join(dir, "resume.xml"), resume, 0o600))
		})
	})
}

func checkFolder(t *testing.T, sample string) {
	resume, err := os.ReadFile(filepath.Join(sample, "resume.xml"))
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS(filepath.Join(sample, "data"))))
	inFolder(t, dir, func(t *testing.T, s *story) {
		assert.Zero(t, s.rings(), "the phone has rung before the stop")
		s.fromRemote([]byte(`<message type="chat" from="tybalt@example.net/street" to="` + juliet +
			`"><body>four</body></message>`))
		assert.Zero(t, s.rings(), "she has muted him")
		_, err := logIn(s.dial(), "nurse", "secret", "laptop")
		assert.Error(t, err)
		nurse, err := logIn(s.dial(), "nurse", "own", "laptop")
		require.NoError(t, err)
		s.write(nurse, join+line)
		assert.Equal(t, 1, s.rings(), "the phone sleeps in the room")

		const start = `<stream:stream xmlns="jabber:client" ` +
			`xmlns:stream="http://etherx.jabber.org/streams">`
		password := base64.StdEncoding.EncodeToString([]byte("\x00juliet\x00secret"))
		ack := fmt.Sprintf(`<a xmlns="urn:xmpp:sm:3" h="%d"/>`, *xmpp.Parse(resume).H+3)
		conn := s.dial()
		go fmt.Fprint(conn, start, "<auth>", password, "</auth>", start, string(resume), ack,
			"</stream:stream>")
		stream, err := io.ReadAll(conn)
		require.NoError(t, err)
		assert.Regexp(t, `<resumed .*>three<.*>four<.*>Hi all<`, string(stream))
		assert.NotContains(t, string(stream), "één")

		s.restart()
		phone := s.phone()
		s.write(phone, `<presence/>`)
		isRequest := func(e *tree.Element) bool { return e.Get("type") == "subscribe" }
		assert.NotNil(t, s.next(phone, isRequest))
		assert.Nil(t, s.next(phone, has("body")), "the phone has acknowledged its queue")
		for owner, want := range map[string][]string{
			juliet: {"één", "two", "three", "four"},
			room:   {"Hi all", "Hi all"},
		} {
			require.Equal(t, "result", s.set(phone, owner, query))
			var got []string
			isResult := has("forwarded")
			for e := s.next(phone, isResult); e != nil; e = s.next(phone, isResult) {
				got = append(got, peer.BodyOf(e))
			}
			assert.Equal(t, want, got)
		}
	})
}
