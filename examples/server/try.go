package main

import (
	"context"
	_ "embed"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"text/template"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/examples/server/internal/peer"
)

// After the demo, readers can log in with their own client. This file makes
// that easy: addresses and the certificate stay the same after a restart, and
// each account has a phone that can be notified.

// useTLS enables STARTTLS with the certificate that the flags select. After the
// demo, the certificate is in the user's cache folder if there is no other
// place. useTLS sets o.certificate to the file that it uses.
func useTLS(s *Server, o *options) error {
	if o.certificate == "" && o.Data != "" {
		o.certificate, _ = filepath.Abs(filepath.Join(o.Data, "certificate.pem"))
	}
	if cache, err := os.UserCacheDir(); o.certificate == "" && o.demo && err == nil {
		if file := filepath.Join(cache, "xmpp-push-demo", s.domain+".pem"); s.UseTLS(file) == nil {
			o.certificate = file
		}
	}
	return s.UseTLS(o.certificate)
}

// freeAddress returns addr, or the same address with another port if another
// program uses the port of addr.
func freeAddress(addr string) string {
	host, port, _ := net.SplitHostPort(addr)
	for _, addr := range []string{addr, net.JoinHostPort(host, "1"+port)} {
		if l, err := net.Listen("tcp", addr); err == nil {
			l.Close()
			return addr
		}
	}
	return net.JoinHostPort(host, "0")
}

// givePhones connects a push service to the server, and registers a phone of
// each account there. The phones have no session, so messages notify them. The
// node of each registration is the name of the account. The timeline shows
// what the push service receives.
func givePhones(ctx context.Context, s *Server, o *options, components net.Addr) (*peer.PushService, error) {
	for a := range s.allAccounts() {
		name, _, _ := strings.Cut(a.jid, "@")
		phone, key := push.SessionID{Account: a.jid, ID: newID()}, push.Key{Service: "push." + s.domain, Node: name}
		for _, ev := range []push.Event{
			push.SessionOpen{Session: phone, JID: a.jid + "/phone"},
			push.PushEnable{Session: phone, Key: key}, push.SessionClose{Session: phone},
		} {
			if _, err := s.push.engine.Handle(ctx, ev); err != nil {
				return nil, fmt.Errorf("the phone of %s: %w", a.jid, err)
			}
		}
	}
	conn, err := net.Dial("tcp", components.String())
	if err != nil {
		return nil, err
	}
	return peer.ConnectService(conn, "push."+s.domain, o.ComponentSecret)
}

//go:embed invitation.txt
var invitation string

// invite says how to log in with each client, and what to do then.
func invite(w io.Writer, s *Server, o *options, clients net.Addr) {
	host, port, _ := net.SplitHostPort(clients.String())
	_ = template.Must(template.New("").Parse(invitation)).Execute(w, map[string]string{
		"JID": o.users[len(o.users)-1][0] + "@" + s.domain, "Other": o.users[0][0] + "@" + s.domain,
		"Host": host, "Port": port, "Certificate": o.certificate,
	})
}
