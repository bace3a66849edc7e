// Command events is the smallest program that raises the events of package push
// by hand. A whole server is in
// https://github.com/xmpp-push/push/blob/main/docs/events.md.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"

	"github.com/xmpp-push/push"
)

// publish stands for the way to the push service.
func publish(_ context.Context, n *push.Notification) error {
	fmt.Println("ring", n.Node, "through", n.Service)
	return nil
}

func main() {
	flag.Parse()
	if flag.NArg() > 0 {
		log.Fatal("this program takes no arguments")
	}

	ctx := context.Background()
	engine, err := push.New(push.Config{
		Host:      "example.com",
		Store:     push.NewMemoryStore(),
		Publisher: push.PublisherFunc(publish),
	})
	if err != nil {
		log.Fatal(err)
	}

	// Juliet's phone logs in, enables push, and logs out.
	session := push.SessionID{Account: "juliet@example.com", ID: "c2s-17"}
	phone := push.Key{Service: "push.example.net", Node: "phone"}
	for _, event := range []push.Event{
		push.SessionOpen{Session: session, JID: "juliet@example.com/phone"},
		push.PushEnable{Session: session, Key: phone},
		push.SessionClose{Session: session},
	} {
		if _, err := engine.Handle(ctx, event); err != nil {
			log.Fatal(err)
		}
	}

	// The server stores a message for her.
	message, err := push.ParseStanza("id-1", []byte(
		`<message from="romeo@example.net/orchard" to="juliet@example.com" type="chat">
			<body>Hi</body>
		</message>`))
	if err != nil {
		log.Fatal(err)
	}
	decision, err := engine.Handle(ctx, push.Offline{Account: session.Account, Stanza: message})
	if err != nil {
		log.Fatal(err)
	}

	if err := engine.Close(ctx); err != nil { // waits for the notification
		log.Fatal(err)
	}
	fmt.Println("why:", decision.Verdicts[0].Reason.Sentence())
}
