package pushhost_test

import (
	"context"
	"fmt"
	"log"
	"strings"
	"sync"

	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// routers is a Publisher that sends each notification from the domain of its
// account. With package webpush, it belongs in webpush.Config.Next.
type routers struct {
	// route sends a stanza from one of the server's domains, as Router.Send
	// describes.
	route    func(ctx context.Context, from, to string, stanza []byte) error
	byDomain sync.Map
}

// prepared returns one spelling for each domain: in lower case, and in Unicode
// instead of xn--.
func prepared(domain string) string {
	j, err := jid.Parse(domain)
	if err != nil {
		return domain
	}
	return j.Domainpart()
}

// of returns the Router of a domain. It creates the Router at its first use, so
// the server can add a domain at any time.
func (rs *routers) of(domain string) *push.Router {
	send := func(ctx context.Context, to string, stanza []byte) error {
		return rs.route(ctx, domain, to, stanza)
	}
	r, _ := rs.byDomain.LoadOrStore(prepared(domain), &push.Router{Host: domain, Send: send})
	return r.(*push.Router)
}

func (rs *routers) Publish(ctx context.Context, n *push.Notification) error {
	_, domain, _ := strings.Cut(n.Account, "@")
	return rs.of(domain).Publish(ctx, n)
}

// reply is for each IQ result, IQ error and message of type error that is
// addressed to one of the server's domains. The argument to is that domain.
func (rs *routers) reply(to string, stanza []byte) {
	r, ok := rs.byDomain.Load(prepared(to)) // a stranger's stanza must not create a Router
	if !ok {
		return
	}
	if _, err := r.(*push.Router).HandleReply(stanza); err != nil {
		log.Print(err)
	}
}

// One Host serves all domains of a server.
func ExampleNew_severalDomains() {
	rs := new(routers)
	rs.route = func(_ context.Context, from, to string, iq []byte) error {
		// Your server routes a copy of iq. Here the push service replies at once.
		sent, _ := push.ParseStanza("", iq)
		fmt.Println("publish from", sent.From)
		rs.reply(from, fmt.Appendf(nil, `<iq type="result" from=%q id=%q/>`, to, sent.MessageID))
		return nil
	}
	host, _, err := pushhost.New(push.Config{
		Host:      "example.com",
		Store:     push.NewMemoryStore(),
		Publisher: rs,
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
