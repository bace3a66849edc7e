package pushtest

import (
	"crypto/pbkdf2"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"hash"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"mellium.im/sasl"

	"github.com/xmpp-push/push/internal/shell/probe"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/wire/element"
)

// The tests of package mellium run Integration with Clients.

const nsSM = `xmlns="urn:xmpp:sm:3"`

// login is a server that lets a client log in, and answers its IQs.
type login struct {
	mechanism sasl.Mechanism
	hash      func() hash.Hash
	directTLS bool
	refuse    string // the name of an element that gets an error
	ignore    string // the name of an element that gets no answer

	password string
	conn     net.Conn
	acks     chan string
}

func (s *login) config() ClientConfig {
	s.acks = make(chan string, 16)
	return ClientConfig{
		AddAccount: func(_, password string) error { s.password = password; return nil },
		Dial: func() (near net.Conn, err error) {
			near, s.conn = net.Pipe()
			if s.directTLS {
				s.conn = tls.Server(s.conn, &tls.Config{
					Certificates: []tls.Certificate{double.Certificate()},
				})
				near = tls.Client(near, &tls.Config{InsecureSkipVerify: true})
			}
			go s.serve()
			return near, nil
		},
	}
}

func (s *login) serve() {
	defer s.conn.Close()
	negotiator := sasl.NewServer(s.mechanism, func(*sasl.Negotiator) bool { return true },
		sasl.SaltedCredentials(func([]byte, []byte,
			string) (salt, key []byte, iterations int64, err error) {
			key, err = pbkdf2.Key(s.hash, s.password, []byte("salt"), 1, s.hash().Size())
			return []byte("salt"), key, 1, err
		}))
	r := element.NewReader(s.conn)
	open := func(features string) {
		r.Header()
		fmt.Fprintf(s.conn, `<s:stream xmlns="jabber:client" xmlns:s=%q><s:features>%s</s:features>`,
			element.NSStream, features)
	}
	open(`<mechanisms xmlns="urn:ietf:params:xml:ns:xmpp-sasl"><mechanism>X</mechanism>` +
		`<mechanism>` + s.mechanism.Name + `</mechanism></mechanisms>`)
	for e, err := r.Next(); err == nil; e, err = r.Next() {
		switch name := e.Name.Local; {
		case e.Find(s.ignore) != nil:
		case e.Find(s.refuse) != nil:
			fmt.Fprintf(s.conn, `<iq type="error" id=%q><not-allowed/></iq>`, e.Get("id"))
		case name == "auth" || name == "response":
			data, _ := base64.StdEncoding.DecodeString(e.Text())
			more, data, err := negotiator.Step(data)
			if err != nil {
				return
			} else if more {
				fmt.Fprintf(s.conn, `<challenge>%s</challenge>`,
					base64.StdEncoding.EncodeToString(data))
			} else {
				fmt.Fprint(s.conn, `<success/>`)
				open(`<sm ` + nsSM + `/>`)
			}
		case name == "enable":
			fmt.Fprint(s.conn, `<enabled `+nsSM+`/>`)
		case name == "a":
			s.acks <- e.Get("h")
		case name == "iq":
			fmt.Fprintf(s.conn,
				`<iq type="result" id=%q><bind xmlns="urn:ietf:params:xml:ns:xmpp-bind">`+
					`<jid>j@d/r</jid></bind><feature var="urn:xmpp:push:0"/></iq>`,
				e.Get("id"))
		}
	}
}

func TestClientsLogIn(t *testing.T) {
	for _, s := range []*login{
		{mechanism: sasl.Plain},
		{mechanism: sasl.Plain, directTLS: true},
		{mechanism: sasl.ScramSha1, hash: sha1.New},
		{mechanism: sasl.ScramSha256, hash: sha256.New},
	} {
		synctest.Test(t, func(t *testing.T) {
			d := Clients(t, s.config()).Connect("juliet", "phone")
			defer d.Close()
			require.Equal(t, "j@d/r", d.(*client).JID())
			require.Equal(t, "3", <-s.acks)
			time.Sleep(time.Hour)
			fmt.Fprint(s.conn, `<message/><r `+nsSM+`/>`)
			require.Equal(t, "4", <-s.acks)
		})
	}
}

func TestClientsNameTheStep(t *testing.T) {
	plain := func(s login) ClientConfig { s.mechanism = sasl.Plain; return s.config() }
	for want, config := range map[string]func() ClientConfig{
		"Dial is nil": func() ClientConfig { return ClientConfig{} },
		"juliet/phone: Dial: refused": func() ClientConfig {
			return ClientConfig{Dial: func() (net.Conn, error) {
				return nil, errors.New("refused")
			}}
		},
		"AddAccount: full": func() ClientConfig {
			cfg := plain(login{})
			cfg.AddAccount = func(string, string) error { return errors.New("full") }
			return cfg
		},
		"waiting for <success/>: the server sent": func() ClientConfig {
			return plain(login{refuse: "auth"})
		},
		"waiting for <success/>: io": func() ClientConfig {
			return plain(login{ignore: "auth"})
		},
		"binding: the server sent": func() ClientConfig {
			return plain(login{refuse: "bind"})
		},
		"disco#info\"/></iq>: the stream has ended": func() ClientConfig {
			return plain(login{ignore: "query"})
		},
		"disable push: the server sent": func() ClientConfig {
			return plain(login{refuse: "disable"})
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			got := failing(t, func(t testing.TB) {
				Clients(t, config()).Connect("juliet",
					"phone").Send([]byte(`<iq id="1"><disable xmlns="urn:xmpp:push:0"/></iq>`))
			})
			if !strings.Contains(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

// afterConflict connects a client, ends its stream with <conflict/>, and calls
// f. It returns the failures, including the explanation of Integration.
func afterConflict(t *testing.T, f func(*story, *client)) (failures string) {
	synctest.Test(t, func(t *testing.T) {
		server := &login{mechanism: sasl.Plain}
		failures = failing(t, func(t testing.TB) {
			phone := Clients(t, server.config()).Connect("juliet", "phone").(*client)
			fmt.Fprint(server.conn,
				`<s:error><conflict xmlns="urn:ietf:params:xml:ns:xmpp-streams"/></s:error>`)
			server.conn.Close()
			synctest.Wait()
			s := &story{t: t, clients: phone.server}
			f(s, phone)
			s.explain(probe.Created{})
		})
	})
	return failures
}

func TestStreamErrorExplainsFailedStep(t *testing.T) {
	got := afterConflict(t, func(_ *story, c *client) { c.Send([]byte(`<presence/>`)) })
	require.Contains(t, got, "<conflict")
}

func TestStreamErrorExplainsWrongPush(t *testing.T) {
	got := afterConflict(t, func(s *story, _ *client) { s.wrongPush("unexpected alert", "") })
	require.Regexp(t, "juliet/phone with .*<conflict", got)
}

func TestStreamErrorAloneIsNoFailure(t *testing.T) {
	require.Empty(t, afterConflict(t, func(_ *story, c *client) { c.Close() }))
}

func TestLoginForgetsStreamError(t *testing.T) {
	for name, again := range map[string]func(*client){
		"Resume":  func(c *client) { c.server.Resume(c) },
		"Connect": func(c *client) { c.server.Connect("juliet", "phone") },
	} {
		got := afterConflict(t, func(s *story, c *client) {
			again(c)
			s.wrongPush("unexpected alert", "")
		})
		require.NotContains(t, got, "conflict", name)
	}
}
