package pushtest_test

import (
	"context"
	"fmt"
	"net"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushtest"
)

// Clients logs devices in to a server. Most tests only pass its result to
// Integration, whose comment shows that. This one plays a story of its own.
func ExampleClients() {
	t := new(exampleTest) // stands for the argument of your test
	ring := push.PublisherFunc(func(_ context.Context, n *push.Notification) error {
		fmt.Println("ring", n.Node)
		return nil
	})
	s := newServer(ring) // your server
	defer s.close()
	server := pushtest.Clients(t, pushtest.ClientConfig{
		Dial: func() (net.Conn, error) {
			near, far := net.Pipe()
			go s.serve(far)
			return near, nil
		},
		FailOnHints: true, // for Integration
	})

	phone := server.Connect("juliet", "phone")
	phone.Send([]byte(`<iq type="set" id="1">
		<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="phone"/></iq>`))
	phone.Close()

	romeo := server.Connect("romeo", "laptop")
	romeo.Send([]byte(`<message to="juliet@example.com" type="chat"><body>Hi</body></message>`))
	romeo.Close()
	// Output: ring phone
}
