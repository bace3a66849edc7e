// Command byhand is the part of a server with an archive and stream management
// that raises the events of package push without package pushhost. That part is
// in server.go, and follows the steps of
// https://github.com/xmpp-push/push/blob/main/docs/events.md.
//
// The server has no streams. Instead, main calls the methods that a real server
// calls when something happens on a stream.
package main

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"log"

	"github.com/xmpp-push/push"
)

const (
	juliet = "juliet@example.com"
	enable = `<iq type="set" id="1">
		<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="phone"/></iq>`
	message = `<message from="romeo@example.net/orchard" to="juliet@example.com" type="chat">
		<body>Hi</body></message>`
)

func main() {
	flag.Parse()
	if flag.NArg() > 0 {
		log.Fatal("this program takes no arguments")
	}

	ctx := context.Background()
	var s server
	rang := make(chan struct{}, 1)
	// route stands for the way to the push service, which replies at once.
	route := func(_ context.Context, to string, iq []byte) error {
		fmt.Println("ring through", to)
		id := parse("", "", to, iq).MessageID
		s.iqReply(fmt.Appendf(nil, `<iq type="result" from=%q id=%q/>`, to, id))
		rang <- struct{}{}
		return nil
	}
	if err := s.start(push.NewMemoryStore(), route); err != nil {
		log.Fatal(err)
	}

	fmt.Println("Juliet's phone logs in, and enables push.")
	phone := &session{
		id:         push.SessionID{Account: juliet, ID: rand.Text()},
		jid:        juliet + "/phone",
		unreceived: make(map[string]push.Stanza),
	}
	s.bound(ctx, phone)
	reply, err := s.clientIQ(ctx, phone, []byte(enable))
	if err != nil {
		log.Fatal(err)
	}
	s.deliver(ctx, phone, parse(rand.Text(), juliet, phone.jid, reply))

	romeoWrites := func(archiveID string) {
		m := parse(archiveID, "romeo@example.net/orchard", juliet, []byte(message))
		s.track(phone, m)
		s.message(ctx, juliet, m, []*session{phone})
	}

	fmt.Println("Romeo writes, and the phone acknowledges his message.")
	romeoWrites("archive-1")
	s.requested(phone)
	if err := s.acknowledged(ctx, phone, 2); err != nil {
		log.Fatal(err)
	}

	fmt.Println("The phone loses its connection, and Romeo writes again.")
	s.connectionLost(ctx, phone)
	romeoWrites("archive-2")
	<-rang // the Engine publishes from a goroutine of its own

	fmt.Println("The server stops.")
	var offline []push.Stanza
	store := func(m push.Stanza) { offline = append(offline, m) }
	if err := s.stop([]*session{phone}, store); err != nil {
		log.Fatal(err)
	}
	for _, m := range offline {
		fmt.Printf("It has stored %s offline.\n", m.ID)
	}
}
