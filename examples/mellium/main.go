// Command mellium is a small XMPP server with push notifications, built on
// mellium.im/xmpp. Its users log in, chat, and get their offline messages. It
// has no rosters, no archive and no stream management, and drops stanzas that
// it cannot deliver.
//
// mellium.im/xmpp cannot log in to other servers. So the program is a component
// (XEP-0114) of a server such as Prosody, which passes on its publishes and all
// other stanzas for other domains:
//
//	go run ./examples/mellium -domain chat.example.com -cert cert.pem \
//		-key key.pem -via localhost:5347 -secret SECRET juliet:PASSWORD
//
// The lines for push are marked with the comment "push".
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"crypto/tls"
	"encoding/xml"
	"flag"
	"log"
	"net"
	"os"
	"os/signal"
	"strings"
	"sync"
	"time"

	"mellium.im/sasl"
	"mellium.im/xmlstream"
	"mellium.im/xmpp"
	"mellium.im/xmpp/component"
	"mellium.im/xmpp/disco"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/mux"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/mellium"
	"github.com/xmpp-push/push/pushhost"
)

// maxOffline limits the offline messages of an account. The oldest are dropped.
const maxOffline = 100

type server struct {
	domain    jid.JID
	tls       *tls.Config
	link      *xmpp.Session  // to other domains
	push      *pushhost.Host // push
	passwords sync.Map       // by name

	// mu guards the fields below.
	mu       sync.Mutex
	sessions map[*mellium.Session]bool    // those that have sent presence map to true
	offline  map[string][]pushhost.Tokens // by name
}

// newServer returns a server that reaches other domains through conn. The
// caller must call s.link.Serve(s).
func newServer(domain jid.JID, cfg *tls.Config, conn net.Conn, secret string) (s *server, err error) {
	s = &server{domain: domain, tls: cfg}
	s.sessions, s.offline = map[*mellium.Session]bool{}, map[string][]pushhost.Tokens{}
	if s.link, err = component.NewSession(context.Background(), domain, []byte(secret), conn); err != nil {
		return nil, err
	}
	publisher := mellium.Publisher{Session: s.link}                                                   // push
	s.push, _, err = pushhost.New(push.Config{Host: domain.String(), Publisher: publisher}, push.New) // push
	return s, err
}

// serve serves a client until its connection ends.
func (s *server) serve(conn net.Conn) {
	defer conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var addr jid.JID
	features := []xmpp.StreamFeature{xmpp.StartTLS(s.tls), xmpp.SASLServer(func(n *sasl.Negotiator) bool {
		name, password, _ := n.Credentials()
		addr, _ = s.domain.WithLocal(string(name))
		want, ok := s.passwords.Load(addr.Localpart())
		return ok && subtle.ConstantTimeCompare(password, []byte(want.(string))) == 1
	}, sasl.Plain), xmpp.BindCustom(func(_ jid.JID, resource string) (_ jid.JID, err error) {
		addr, err = addr.WithResource(cmp.Or(resource, rand.Text()))
		return addr, err
	})}
	stream, err := xmpp.ReceiveClientSession(ctx, jid.JID{}, conn, features...)
	if err != nil {
		return
	}
	c := &mellium.Session{Stream: stream, JID: addr}          // push
	c.Push = s.push.Open(pushhost.Client{JID: addr.String()}) // push
	defer c.Push.Close()                                      // push
	s.mu.Lock()
	for old := range s.sessions {
		if old.JID.Equal(addr) {
			go old.Stream.Conn().Close()
		}
	}
	s.sessions[c] = false
	s.mu.Unlock()
	own := mux.New(stanza.NSClient, disco.Handle(), mellium.Features(push.Offer{Presence: true})) // push
	c.Serve(xmpp.HandlerFunc(func(t xmlstream.TokenReadEncoder, start *xml.StartElement) error {
		st, _ := stanza.NewPresence(*start) // all stanzas have its attributes
		to := cmp.Or(st.To.String(), s.domain.String())
		if start.Name.Local == "presence" && to == s.domain.String() {
			s.setAvailable(c, st.Type == stanza.AvailablePresence)
		} else if start.Name.Local == "iq" && (to == s.domain.String() || to == addr.Bare().String()) {
			return own.HandleXMPP(t, start)
		}
		return s.HandleXMPP(t, start)
	}))
	s.mu.Lock()
	delete(s.sessions, c)
	s.mu.Unlock()
}

// setAvailable handles a client's presence, and sends it the offline messages.
func (s *server) setAvailable(c *mellium.Session, available bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sessions[c] = available; available {
		for _, message := range s.offline[c.JID.Localpart()] {
			c.Send(message.TokenReader())
		}
		delete(s.offline, c.JID.Localpart())
	}
}

// HandleXMPP routes a stanza of a client or of another domain.
func (s *server) HandleXMPP(t xmlstream.TokenReadEncoder, start *xml.StartElement) error {
	st, badAddress := stanza.NewPresence(*start)
	e, err := mellium.Read(t, start)
	if err != nil || badAddress != nil || !stanza.Is(start.Name, "") || st.To.Equal(jid.JID{}) {
		return err
	}
	e = inNamespace(e, stanza.NSClient)
	isMessage := start.Name.Local == "message"
	if isMessage && st.From.Domain().Equal(s.domain) && !st.From.Bare().Equal(st.To.Bare()) { // push
		s.push.Message(st.From.String(), "", e) // push
	} // push
	if !st.To.Domain().Equal(s.domain) {
		return s.link.Send(context.Background(), inNamespace(e, component.NSAccept).TokenReader())
	}
	name := st.To.Localpart()
	if _, ok := s.passwords.Load(name); !ok {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if isMessage { // push
		e = mellium.AddStanzaID(e, st.To, "") // push
		s.push.Message(st.To.String(), "", e) // push
	} // push
	isChat, delivered := isMessage && (st.Type == "" || st.Type == "normal" || st.Type == "chat"), false
	for c, available := range s.sessions {
		if c.JID.Equal(st.To) || isChat && available && c.JID.Localpart() == name {
			delivered = c.Send(e.TokenReader()) == nil || delivered
		}
	}
	if isChat && !delivered {
		s.offline[name] = append(s.offline[name][max(0, len(s.offline[name])-maxOffline+1):], e)
		s.push.Offline(st.To.String(), e) // push
	}
	return nil
}

// inNamespace returns a stanza in the namespace of another stream (RFC 6120
// §4.8.3). A stanza inside a payload keeps its namespace.
func inNamespace(e pushhost.Tokens, space string) (result pushhost.Tokens) {
	old, payloadDepth := e[0].(xml.StartElement).Name.Space, 0
	for _, t := range e {
		if start, ok := t.(xml.StartElement); ok && payloadDepth == 0 && start.Name.Space == old {
			t = xml.StartElement{Name: xml.Name{Space: space, Local: start.Name.Local}, Attr: start.Attr}
		} else if ok {
			payloadDepth++
		} else if end, ok := t.(xml.EndElement); ok && payloadDepth == 0 {
			t = xml.EndElement{Name: xml.Name{Space: space, Local: end.Name.Local}}
		} else if ok {
			payloadDepth--
		}
		result = append(result, t)
	}
	return result
}

func main() {
	domain := flag.String("domain", "", "the server's domain")
	listen := flag.String("listen", "localhost:5222", "the address for clients")
	cert, key := flag.String("cert", "", "a certificate's file"), flag.String("key", "", "its key's file")
	via := flag.String("via", "", "the other server's address for components")
	secret := flag.String("secret", "", "the component's secret")
	if flag.Parse(); flag.NArg() == 0 {
		log.Fatal("usage: mellium FLAGS NAME:PASSWORD...; -h lists the flags")
	}
	cfg := &tls.Config{Certificates: []tls.Certificate{must(tls.LoadX509KeyPair(*cert, *key))}}
	s := must(newServer(must(jid.Parse(*domain)), cfg, must(net.Dial("tcp", *via)), *secret))
	for _, account := range flag.Args() {
		name, password, _ := strings.Cut(account, ":")
		s.passwords.Store(name, password)
	}
	go func() { log.Fatal("the other server has ended the stream: ", s.link.Serve(s)) }()
	l := must(net.Listen("tcp", *listen))
	interrupted, _ := signal.NotifyContext(context.Background(), os.Interrupt)
	context.AfterFunc(interrupted, func() { l.Close() })
	for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
		go s.serve(conn)
	}
	s.push.Close(context.Background()) // push
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
