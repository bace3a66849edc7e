package pushhost_test

import (
	"context"
	"fmt"
	"log"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// A phone enables push and logs out. Then a message is archived for it.
func Example() {
	// A server uses a push.Router, which sends an IQ to the push service.
	ring := push.PublisherFunc(func(_ context.Context, n *push.Notification) error {
		fmt.Println("ring", n.Node, "through", n.Service)
		return nil
	})
	host, _, err := pushhost.New(push.Config{Host: "example.com", Publisher: ring}, push.New)
	if err != nil {
		log.Fatal(err)
	}

	phone := host.Open(pushhost.Client{JID: "juliet@example.com/phone"})
	if answer := phone.FromClient(pushhost.XML(`<iq type="set" id="1">
		<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="phone"/></iq>`)); answer != nil {
		phone.ToClient(answer) // and write it to the stream
	}
	phone.Close()

	host.Message("juliet@example.com", "archive-1", pushhost.XML(
		`<message from="romeo@example.net" to="juliet@example.com"><body>Hi</body></message>`))
	if err := host.Close(context.Background()); err != nil { // sends what is pending
		log.Fatal(err)
	}
	// Output: ring phone through push.example.net
}
