package sqlstore_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
	sqlstore "github.com/xmpp-push/push/store/sql"
)

// This file tests rolling updates of a server with sessions, a Router and the
// default options. The test is the push service, and replies to either process.

// A frame is a line of JSON between the test and the role "routing".
type frame struct {
	// Verb is a command of routingServer.obey, or "reply". From the role, it is
	// "publish", "result" with the error of a publish, or "done".
	Verb  string
	User  string
	Text  string // a stanza, a session's state, or an error
	Queue []string
}

// routingServer is the role "routing".
type routingServer struct {
	host     *pushhost.Host
	engine   *push.Engine
	sessions map[string]*pushhost.Session // by user
}

func init() {
	roles["routing"] = func() {
		var mu sync.Mutex
		say := func(f frame) {
			mu.Lock()
			defer mu.Unlock()
			_ = json.NewEncoder(os.Stdout).Encode(f)
		}
		router := &push.Router{Host: "example.com"}
		router.Send = func(_ context.Context, _ string, iq []byte) error {
			say(frame{Verb: "publish", Text: string(iq)})
			return nil
		}
		s := newRoutingServer(func(ctx context.Context, n *push.Notification) error {
			err := router.Publish(ctx, n)
			say(frame{Verb: "result", Text: fmt.Sprint(err)})
			return err
		})
		say(frame{Verb: "done"})
		for in := bufio.NewScanner(os.Stdin); in.Scan(); {
			var f frame
			if err := json.Unmarshal(in.Bytes(), &f); err != nil {
				log.Fatal(err)
			}
			if f.Verb == "reply" {
				router.HandleReply([]byte(f.Text))
				continue
			}
			go func() { say(frame{Verb: "done", Text: s.obey(f)}) }() // replies flow meanwhile
		}
	}
}

func newRoutingServer(publish push.PublisherFunc) *routingServer {
	d, store := roleDatabase()
	if owner := os.Getenv("PUSH_TEST_OWNER"); owner != "" {
		db, err := d.openHandle(d.where)
		if err != nil {
			log.Fatal(err)
		}
		if store, err = d.tryOpen(db, &sqlstore.Options{Owner: owner}); err != nil {
			log.Fatal(err)
		}
	}
	cfg := push.Config{Host: "example.com", Store: store, Publisher: publish}
	host, engine, err := pushhost.New(cfg, push.New)
	if err != nil {
		log.Fatal(err)
	}
	return &routingServer{host, engine, make(map[string]*pushhost.Session)}
}

// obey runs a command, and returns its result. Calls do not overlap.
func (s *routingServer) obey(f frame) string {
	account := f.User + "@example.com"
	client := pushhost.Client{JID: account + "/phone"}
	switch f.Verb {
	case "login": // and fall asleep
		session := s.host.Open(client)
		session.ToClient(session.FromClient(pushhost.XML(`<iq type="set" id="e"><enable ` +
			`xmlns="urn:xmpp:push:0" jid="push.example.net" node="` + f.User + `"/></iq>`)))
		session.ToClient(pushhost.XML(`<enabled xmlns="urn:xmpp:sm:3" id="x" resume="true"/>`))
		session.Disconnected()
		s.sessions[f.User] = session
	case "deliver":
		s.host.Message(account, push.ArchiveID(account, []byte(f.Text)), pushhost.XML(f.Text))
		s.sessions[f.User].ToClient(pushhost.XML(f.Text))
	case "state":
		return string(s.sessions[f.User].State())
	case "continue":
		client.State = []byte(f.Text)
		for _, stanza := range f.Queue {
			client.Queue = append(client.Queue, pushhost.XML(stanza))
		}
		s.sessions[f.User] = s.host.Open(client)
	case "settle":
		for user := range s.sessions {
			_ = s.host.Wait(ctx, user+"@example.com")
		}
		for len(s.engine.Waiting()) > 0 {
			time.Sleep(20 * time.Millisecond)
		}
	case "stop":
		if err := s.host.Close(ctx); err != nil {
			log.Fatal(err)
		}
	}
	return ""
}

// A rollout is the push service, and the part of the server that has the queues.
type rollout struct {
	site
	phones map[string]*routedPhone // by user

	mu        sync.Mutex // guards the fields below
	linked    []*routing // the processes that get replies
	publishes int
	rings     map[string]int // by user
	results   []string       // of the publishes
}

type routedPhone struct {
	at    *routing
	state string
	queue []string
}

// routing is a process in the role "routing".
type routing struct {
	*process
	done chan string
}

func (p *routing) write(f frame) { _ = json.NewEncoder(p.in).Encode(f) }

func rollouts(t *testing.T, story func(r *rollout)) {
	sites(t, func(s site) {
		story(&rollout{site: s, phones: map[string]*routedPhone{}, rings: map[string]int{}})
	})
}

func (r *rollout) start(env ...string) *routing {
	p := &routing{run(r.t, r.d, "routing", env...), make(chan string, 1)}
	go r.listen(p)
	r.await(p)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.linked = append(r.linked, p)
	return p
}

// awaitSeed waits until the database is past the first second of its life.
// Before, each process hashes with a seed of its own.
func (r *rollout) awaitSeed() {
	db := r.d.handle(r.t)
	query := "SELECT 1 FROM " + r.d.prefix + "kept WHERE owner = ' seed'"
	isStored := func() bool { return db.QueryRow(query).Scan(new(int)) == nil }
	require.Eventually(r.t, isStored, time.Minute, 20*time.Millisecond)
}

var publishParts = regexp.MustCompile(`\bid=["']([^"']+).*?\bnode=["']([^"']+)`)

// listen handles the output of p. The linked processes get the replies in turn.
func (r *rollout) listen(p *routing) {
	defer close(p.done)
	for line := range p.lines {
		var f frame
		_ = json.Unmarshal([]byte(line), &f)
		r.mu.Lock()
		switch f.Verb {
		case "publish":
			parts := publishParts.FindStringSubmatch(f.Text)
			r.rings[parts[2]]++
			r.publishes++
			reply := fmt.Sprintf(`<iq type="result" from="push.example.net" id=%q/>`, parts[1])
			r.linked[r.publishes%len(r.linked)].write(frame{Verb: "reply", Text: reply})
		case "result":
			r.results = append(r.results, f.Text)
		case "done":
			p.done <- f.Text
		}
		r.mu.Unlock()
	}
}

// await returns the result of the running command of p.
func (r *rollout) await(p *routing) string {
	select {
	case result, ok := <-p.done:
		require.True(r.t, ok, "the process has ended")
		return result
	case <-time.After(time.Minute):
		require.FailNow(r.t, "a command hangs")
		return ""
	}
}

func (r *rollout) ask(p *routing, f frame) string {
	p.write(f)
	return r.await(p)
}

// login gives each user a sleeping phone at p.
func (r *rollout) login(p *routing, users ...string) {
	for _, user := range users {
		r.ask(p, frame{Verb: "login", User: user})
		r.phones[user] = &routedPhone{at: p}
	}
}

func (r *rollout) deliver(payload string, users ...string) {
	const format = `<message type="chat" from="romeo@example.net/a" to="%s">%s</message>`
	for _, user := range users {
		phone, account := r.phones[user], user+"@example.com"
		id := fmt.Sprint("m", len(phone.queue))
		stanza := string(pushhost.AddStanzaID(fmt.Appendf(nil, format, account, payload), account, id))
		r.ask(phone.at, frame{Verb: "deliver", User: user, Text: stanza})
		phone.queue = append(phone.queue, stanza)
	}
}

func (r *rollout) saveStates(users ...string) {
	for _, user := range users {
		r.phones[user].state = r.ask(r.phones[user].at, frame{Verb: "state", User: user})
	}
}

func (r *rollout) continueAt(p *routing, users ...string) {
	for _, user := range users {
		phone := r.phones[user]
		r.ask(p, frame{Verb: "continue", User: user, Text: phone.state, Queue: phone.queue})
		phone.at = p
	}
}

// stop closes the Host of p, and then its link to the push service.
func (r *rollout) stop(p *routing) {
	r.ask(p, frame{Verb: "stop"})
	r.mu.Lock()
	defer r.mu.Unlock()
	r.linked = slices.DeleteFunc(r.linked, func(other *routing) bool { return other == p })
}

// awaitRings waits until each message so far has rung, and its publish has ended.
// It must have rung once, and the publish must have got its reply.
func (r *rollout) awaitRings() {
	want, total := make(map[string]int), 0
	for user, phone := range r.phones {
		if n := len(phone.queue); n > 0 {
			want[user] = n
			total += n
		}
	}
	assert.Eventually(r.t, func() bool {
		r.mu.Lock()
		defer r.mu.Unlock()
		return len(r.results) >= total
	}, time.Minute, 10*time.Millisecond)
	r.mu.Lock()
	rings, results := maps.Clone(r.rings), slices.Clone(r.results)
	r.mu.Unlock()
	require.Equal(r.t, want, rings)
	require.Equal(r.t, slices.Repeat([]string{"<nil>"}, total), results)
}

const (
	textPayload = `<body>Hi</body>`
	callPayload = `<propose xmlns="urn:xmpp:jingle-message:0" id="c"/>`
)

func TestRolloutWithTraffic(t *testing.T) {
	for _, end := range []string{"finished", "aborted"} {
		t.Run(end, func(t *testing.T) {
			rollouts(t, func(r *rollout) {
				// The first group is continued before its process ends, and
				// the second afterwards. The others get messages during the stop.
				early, late := strings.Fields("e1 e2 called"), strings.Fields("l1 l2")
				leaving, remaining := strings.Fields("a1 a2 a3 a4"), strings.Fields("b1 b2 b3 b4")
				ending := r.start()
				r.awaitSeed()
				staying := r.start()
				if end == "aborted" {
					ending, staying = staying, ending
				}
				r.login(ending, slices.Concat(early, late, leaving)...)
				r.login(staying, remaining...)
				r.deliver(textPayload, slices.Concat(early, late)...)
				r.awaitRings()

				r.saveStates(early...)
				r.continueAt(staying, early...)
				r.deliver(callPayload, "called")
				r.awaitRings() // while the other process runs

				r.deliver(textPayload, slices.Concat(leaving, remaining)...)
				r.saveStates(slices.Concat(late, leaving)...)
				r.stop(ending)
				r.continueAt(staying, slices.Concat(late, leaving)...)
				r.ask(staying, frame{Verb: "settle"})
				r.awaitRings()
			})
		})
	}
}

func TestServersWithAnOwnerEachExchangeReplies(t *testing.T) {
	rollouts(t, func(r *rollout) {
		a, b := r.start("PUSH_TEST_OWNER=a"), r.start("PUSH_TEST_OWNER=b")
		r.login(a, "a1", "a2")
		r.login(b, "b1", "b2")
		r.deliver(textPayload, "a1", "a2")
		r.awaitRings()
		r.deliver(textPayload, "b1", "b2")
		r.awaitRings()
	})
}
