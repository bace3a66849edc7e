package pushlink_test

import (
	"context"
	"crypto/tls"
	"log"
	"net"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushlink"
)

// This program needs the domain example.com, its certificate, and an open port
// 5269. It tests the way to the push service of Conversations.
func Example() {
	var host *pushhost.Host
	link := must(pushlink.New(pushlink.Config{
		Domain: "example.com",
		Certificate: func() (*tls.Certificate, error) {
			c, err := tls.LoadX509KeyPair("fullchain.pem", "privkey.pem")
			return &c, err
		},
		Notice: func(n push.AffiliationNone) { host.Raise(n) },
	}))
	listener := must(net.Listen("tcp", ":5269"))
	host, _, err := pushhost.New(push.Config{Host: "example.com", Publisher: link}, push.New)
	if err != nil {
		log.Fatal(err)
	}
	go link.Serve(listener)

	defer link.Close()
	defer host.Close(context.Background())
	if err := link.Check(context.Background(), "p2.siacs.eu"); err != nil {
		log.Print(err)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
