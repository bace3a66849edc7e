package main

import (
	_ "embed"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"text/template"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
	"github.com/xmpp-push/push/pushhost"
)

// After the demo, readers can log in with their own client. This file makes
// that easy: addresses and the certificate stay the same after a restart, and
// each account has a phone that can be notified.

// useTLS enables STARTTLS with the certificate that the flags select. After the
// demo, the certificate is in the user's cache folder if there is no other
// place. useTLS sets o.certificate to the file that it uses.
func useTLS(s *Server, o *options) error {
	if s.tls != nil { // see Config.Certificate
		return nil
	}
	named := o.certificate != ""
	switch {
	case named:
	case o.Data != "":
		file, err := filepath.Abs(filepath.Join(o.Data, "certificate.pem"))
		if err != nil {
			return err
		}
		o.certificate = file
	case o.demo:
		file, err := useCachedCertificate(s)
		if err != nil { // a certificate that changes with each start will do
			return s.UseTLS()
		}
		o.certificate = file
		return nil
	default:
		return s.UseTLS()
	}

	// Commands for earlier versions rely on the creation of a named file.
	created, err := createCertificate(o.certificate, s.domain)
	if err != nil {
		return fmt.Errorf("the certificate: %w", err)
	}
	if created && named {
		s.log.Warn("the file of -certificate did not exist, and now has a new self-signed "+
			"certificate; if you meant another file, delete this one", "file", o.certificate)
	}
	return s.UseTLS(o.certificate)
}

// useCachedCertificate enables STARTTLS with a self-signed certificate in the
// user's cache folder, and returns its file.
func useCachedCertificate(s *Server) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	file := filepath.Join(cache, "xmpp-push-demo", s.domain+".pem")
	if _, err := createCertificate(file, s.domain); err != nil {
		return "", err
	}
	return file, s.UseTLS(file)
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
func givePhones(s *Server, o *options, components net.Addr) (*peer.PushService, error) {
	for a := range s.allAccounts() {
		name, _, _ := strings.Cut(a.jid, "@")
		enable := element.New(push.NS, "enable", "jid", "push."+s.domain, "node", name)
		iq := element.New("", "iq", "type", "set", "id", "1").Add(enable)
		phone := s.push.Open(pushhost.Client{JID: a.jid + "/phone"})
		answer := phone.FromClient(pushhost.XML(iq.AppendAlone(nil)))
		phone.Close()
		if answer == nil || answer.Refusal != nil {
			return nil, fmt.Errorf("the phone of %s cannot enable push", a.jid)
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
		"JID":         o.users[len(o.users)-1].name + "@" + s.domain,
		"Other":       o.users[0].name + "@" + s.domain,
		"Host":        host,
		"Port":        port,
		"Certificate": o.certificate,
	})
}
