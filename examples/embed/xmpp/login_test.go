package xmpp

import (
	"encoding/base64"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const clientStart = `<stream:stream xmlns="jabber:client" ` +
	`xmlns:stream="http://etherx.jabber.org/streams">`

// Anybody who reaches the port can send these texts. Unclosed tags need 80
// times their size, so the server must stop reading them early.
func TestBadInputBeforeLogin(t *testing.T) {
	stages := map[string]func(net.Conn){
		"before TLS": func(conn net.Conn) {
			defer conn.Close()
			StartTLS(conn, "example.com", nil)
		},
		"before the password": func(conn net.Conn) {
			c := NewConn(conn)
			defer c.Close()
			c.LogIn[Conn]("example.com", nil, nil, nil)
		},
	}
	for stage, serve := range stages {
		for text, condition := range map[string]string{
			clientStart + strings.Repeat("<a>", 2000): "policy-violation",
			clientStart + "<a></b>":                   "not-well-formed",
			"<<":                                      "not-well-formed",
		} {
			synctest.Test(t, func(t *testing.T) {
				near, far := net.Pipe()
				defer near.Close()
				go serve(far)
				go io.WriteString(near, text)
				answer, err := io.ReadAll(near)
				require.NoError(t, err)
				want := `^<stream:stream .*<stream:error><` + condition + ` .*</stream:stream>$`
				assert.Regexp(t, want, string(answer), stage)
			})
		}
	}
}

func TestLongPasswordAndLargeStanza(t *testing.T) {
	password := strings.Repeat("p", 1023)
	plain := base64.StdEncoding.EncodeToString([]byte("\x00juliet\x00" + password))
	body := "<body>" + strings.Repeat("a", 250_000) + "</body>"
	near, far := net.Pipe()
	defer near.Close()
	go io.Copy(io.Discard, near)
	go io.WriteString(near, clientStart+"<auth>"+plain+"</auth>"+
		clientStart+`<iq type="set" id="1"><bind/></iq><message>`+body+"</message>")
	c := NewConn(far)
	defer c.Close()
	authenticate := func(c *Conn) bool { return c.HasPassword(password) }
	require.NotNil(t, c.LogIn("example.com", authenticate, nil, func(c *Conn) *Conn { return c }))
	assert.Len(t, c.await().Inner, len(body))
}
