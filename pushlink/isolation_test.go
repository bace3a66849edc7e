package pushlink

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhost"
)

// TestQuietAccount lets other accounts enable and forward random input. Each of
// Juliet's publishes has to arrive once and in time, over the same stream.
func TestQuietAccount(t *testing.T) {
	testenv.Slow(t)
	seeds := uint64(10)
	switch {
	case testenv.Full:
		seeds = 1000
	case testing.Short():
		seeds = 1
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inWorld(t, func(w *world) { playCrowd(w, seed) })
		})
	}
}

func playCrowd(w *world, seed uint64) {
	const (
		rounds = 8
		// maxDelay is what Prosody needs for the largest stanza, and for the
		// shares of the three other accounts.
		maxDelay = 2 * time.Second
	)
	l, r := w.home(), w.remote(service)
	r.answerWith(pickyService(w, rand.New(rand.NewPCG(seed, 1))))
	cfg := push.Config{Host: home, Publisher: l, Policy: push.Policy{IncludeBody: true}}
	host, _, err := pushhost.New(cfg, push.New)
	require.NoError(w, err)
	c := &crowd{Rand: rand.New(rand.NewPCG(seed, 0)), link: l, host: host}

	enableAt(host, juliet, "node-of-juliet", "s")
	for round := range rounds {
		c.addIgnored(round)
		for range 10 {
			c.act()
			time.Sleep(time.Duration(c.IntN(2000)) * time.Millisecond)
		}
		for range c.IntN(6) {
			c.act()
		}
		tell(host, juliet, fmt.Sprint("j", round))
		time.Sleep(maxDelay)
		require.Equal(w, round+1, r.count("node-of-juliet"), "Juliet's publishes")
	}
	time.Sleep(time.Minute)
	assert.Equal(w, rounds, r.count("node-of-juliet"), "Juliet's publishes")
	assert.Len(w, r.accepted(), 1, "streams")

	ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
	defer cancel()
	_ = host.Close(ctx)
	c.forwards.Wait()
}

// TestLongestDelay lets three accounts send as much as they may, just before
// Juliet publishes.
func TestLongestDelay(t *testing.T) {
	inWorld(t, func(w *world) {
		l, r := w.home(), w.remote(service)
		require.NoError(w, publish(l, service))
		overhead := len(r.stanzas()[0]) + 400
		r.answerWith(func(e element) [][]byte {
			sleep(w.Context(), time.Duration(len(e.data))*time.Second/30_000)
			return result(e)
		})
		for i, size := range []int{share, share, share, maxStanza} {
			n := notification(fmt.Sprint(i%3, mallory), service)
			n.Options = []push.Field{{Var: "a", Values: []string{strings.Repeat("x", size-overhead)}}}
			go publishNote(l, n)
			synctest.Wait()
		}
		delay := timed(func() { assert.NoError(w, publish(l, service)) })
		assert.Greater(w, delay, 1800*time.Millisecond, "the other publishes were sent")
		assert.Less(w, delay, 2*time.Second)
	})
}

// pickyService returns the replies of a service that reads as slowly as
// Prosody, and has the parser of Tigase. It accepts pings and Juliet's
// publishes. It treats other stanzas at random.
func pickyService(w *world, random *rand.Rand) func(element) [][]byte {
	return func(e element) [][]byte {
		stanza := string(e.data)
		assert.False(w, tigaseRefuses(e.data), "Tigase refuses %.200s", stanza)
		assert.NoError(w, checkSyntax(e.data))
		sleep(w.Context(), time.Duration(len(stanza))*time.Second/30_000)
		if e.has("ping") || strings.Contains(stanza, "node-of-juliet") {
			return result(e)
		}
		if strings.Contains(stanza, "ignored-node") {
			return nil
		}
		quoted := e.data[bytes.IndexByte(e.data, '>')+1 : bytes.LastIndexByte(e.data, '<')]
		var payload []byte
		switch random.IntN(5) {
		case 0:
			return nil
		case 1:
			return result(e)
		case 2:
			payload = bytes.Repeat(quoted, 3)
		case 3:
			payload = []byte(nested(maxDepth))
		}
		payload = append(payload, formatCondition("wait", "internal-server-error")...)
		return [][]byte{formatIQ("error", e.to, e.from, e.id, payload)}
	}
}

// A crowd is three accounts that do random things.
type crowd struct {
	*rand.Rand
	link     *Link
	host     *pushhost.Host
	actions  int
	forwards sync.WaitGroup
}

// addIgnored notifies a dozen further accounts, for whose devices the service
// never answers.
func (c *crowd) addIgnored(round int) {
	for i := range 12 {
		account := fmt.Sprintf("noisy%d-%d@%s", round, i, home)
		enableAt(c.host, account, "ignored-node", "s")
		tell(c.host, account, "n")
	}
}

func (c *crowd) oneOf(texts ...string) string { return texts[c.IntN(len(texts))] }

// repeated returns one of the texts, repeated up to a random size.
func (c *crowd) repeated(texts ...string) string {
	text := c.oneOf(texts...)
	sizes := []int{1, 100, 1100, 6000, 7900}
	return strings.Repeat(text, sizes[c.IntN(len(sizes))])
}

func (c *crowd) text() string { return c.repeated("x", "=", "&amp;", "&quot;", "&#10;") }

func (c *crowd) address() string {
	other := fmt.Sprint("d", c.actions, ".example.org")
	return c.oneOf(service, service, service, service, "node@"+service, other)
}

func (c *crowd) act() {
	c.actions++
	account := c.oneOf("mallory", "tybalt", "paris") + "@" + home
	switch c.IntN(3) {
	case 0:
		c.forward(account)
		return
	case 1:
		c.enable(account)
	}
	message := fmt.Sprintf(`<message type="chat" from="romeo@%s" to="%s"><body>%s</body></message>`,
		home, account, c.text())
	c.host.Message(account, fmt.Sprint(c.actions), pushhost.XML(message))
}

func (c *crowd) enable(account string) {
	field := c.oneOf(
		`<field var="secret"><value>`+c.text()+`</value></field>`,
		`<field var="`+c.text()+`"/>`,
		`<field var="list">`+strings.Repeat("<value/>", c.IntN(600))+`</field>`,
	)
	s := c.host.Open(pushhost.Client{JID: fmt.Sprint(account, "/", c.actions)})
	defer s.Close()
	s.FromClient(pushhost.XML(fmt.Sprintf(`<iq type="set" id="1">`+
		`<enable xmlns="urn:xmpp:push:0" jid="%s" node="n%d">`+
		`<x xmlns="jabber:x:data" type="submit">%s</x></enable></iq>`,
		c.address(), c.actions, field)))
}

func (c *crowd) forward(account string) {
	iq := commandWith(c.oneOf(
		"<a>"+c.text()+"</a>",
		`<a b="`+c.text()+`"/>`,
		"<"+c.repeated("a")+"/>",
		c.repeated("<a/>", `<a b="" c=""/>`, `<p:a xmlns:p="n"/>`),
		nested(c.IntN(2*maxDepth)),
	))
	iq = bytes.Replace(iq, []byte(service), []byte(c.address()), 1)
	if c.IntN(4) == 0 {
		iq[c.IntN(len(iq))] = byte(c.IntN(256))
	}
	from := account + "/" + c.oneOf("phone", "a\u05d0", "<&>")
	c.forwards.Go(func() { _, _ = c.link.Forward(context.Background(), from, iq) })
}
