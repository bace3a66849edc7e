package pushhost_test

import (
	"context"
	"fmt"
	"log"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// One Host serves all domains of a server.
func ExampleNew_severalDomains() {
	router := new(push.Router)
	router.Send = func(_ context.Context, to string, iq []byte) error {
		// Your server routes iq. Here the push service replies at once.
		sent, _ := push.ParseStanza("", iq)
		fmt.Println("publish from", sent.From)
		router.Reply(to, sent.MessageID, nil)
		return nil
	}
	host, _, err := pushhost.New(push.Config{
		Host:      "example.com",
		Store:     push.NewMemoryStore(),
		Publisher: router,
	}, push.New)
	if err != nil {
		log.Fatal(err)
	}

	for _, account := range []string{"juliet@example.com", "tybalt@example.org"} {
		phone := host.Open(pushhost.Client{JID: account + "/phone"})
		phone.ToClient(phone.FromClient(pushhost.XML(`<iq type="set" id="1">
			<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="phone"/></iq>`)))
		phone.Close()
		host.Message(account, "1", pushhost.XML(
			`<message from="romeo@example.net/orchard" type="chat"><body>Hi</body></message>`))
	}
	if err := host.Close(context.Background()); err != nil {
		log.Fatal(err)
	}
	// Unordered output:
	// publish from example.com
	// publish from example.org
}
