package guide_test

import (
	"context"
	"encoding/xml"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/freeport"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhost"
)

const (
	romeo  = "romeo@example.net"
	tybalt = "tybalt@example.net"
	room   = "team@rooms.example.net"
)

func TestServerHasCodeOfPage(t *testing.T) {
	words := func(file string) string {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		return strings.Join(strings.Fields(string(text)), " ")
	}
	blocks := regexp.MustCompile("```go (.*?) ```").FindAllStringSubmatch(words("../../../../docs/cluster.md"), -1)
	require.Greater(t, len(blocks), 1)
	for _, block := range blocks[1:] { // TestCluster of examples/embed runs the first
		assert.Contains(t, words("server_test.go"), block[1])
	}
}

// TestDay plays a day for users whose phone, laptop and contacts are on the
// three nodes in all combinations. Each reply arrives on another node. In the
// night, the cluster loses its disks, and the operator restores a backup.
func TestDay(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	w := &world{t: t}
	w.start(nil)
	var users []*user
	for i := range 27 {
		u := &user{world: w, account: fmt.Sprintf("juliet%d@example.com", i)}
		u.phoneNode = w.servers[i%3]
		u.laptopNode = w.servers[i/3%3]
		u.senderNode = w.servers[i/9]
		users = append(users, u)
	}
	due := 0
	scene := func(name string, alerts int, play func(*user)) {
		var all sync.WaitGroup
		for _, u := range users {
			all.Go(func() { play(u) })
		}
		all.Wait()
		due += alerts * len(users)
		isDone := func() bool { return w.alerts.Load() >= int64(due) && w.isQuiet() }
		require.Eventually(t, isDone, time.Minute, 20*time.Millisecond, "%s: alerts are missing", name)
		if alerts == 0 {
			time.Sleep(2500 * time.Millisecond) // a needless alert can wait for two seconds
		}
		require.EqualValues(t, due, w.alerts.Load(), "%s: alerts are needless or double", name)
	}
	scene("the app is open", 0, func(u *user) {
		u.logIn()
		u.receive(romeo, true)
		u.hearLine("romeo")
		u.hearLine("juliet")
		u.receive(tybalt, true)
	})
	scene("the phone sleeps", 0, func(u *user) {
		u.phone.Close()
		u.await(func(s push.SessionStatus) bool { return s.Hibernated })
		u.receive(tybalt, true)
		u.receive(tybalt, false)
		u.hearLine("juliet")
	})
	scene("a line", 1, func(u *user) { u.hearLine("romeo") })
	scene("a message", 1, func(u *user) { u.receive(romeo, true) })
	scene("a message that is not archived", 1, func(u *user) { u.receive(romeo, false) })
	scene("the session has ended", 0, func(u *user) {
		u.phoneNode.expire(u.account + "/phone")
		u.receive(tybalt, true)
	})
	scene("a last message", 1, func(u *user) { u.receive(romeo, true) })
	backup := w.backUp()
	scene("the night", 0, func(*user) {})
	w.stop()
	w.start(backup)
	scene("a message after the restore", 1, func(u *user) {
		u.senderNode = w.servers[0]
		u.receive(romeo, true)
	})
	t.Logf("%d alerts were due, and %d were sent", due, w.alerts.Load())
}

// A world has three servers, and a push service.
type world struct {
	t       *testing.T
	servers [3]*server
	stop    func()
	alerts  atomic.Int64
	// stopsInTurn lets each NATS server stop together with its node.
	stopsInTurn bool
}

// start starts new servers. Their folders contain the backup, unless it is nil.
func (w *world) start(backup []byte) {
	t := w.t
	var addresses []string
	for i := range w.servers {
		addresses = append(addresses, freeport.Addr().String())
		w.servers[i] = &server{router: &push.Router{Host: "example.com"}}
		w.servers[i].router.Send = func(_ context.Context, to string, iq []byte) error {
			w.alerts.Add(1)
			st, err := push.ParseStanza("", iq)
			w.servers[(i+1)%3].router.Reply(to, st.MessageID, nil)
			return err
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	started := make(chan error)
	for i, s := range w.servers {
		others := slices.Concat(addresses[:i], addresses[i+1:])
		dir := t.TempDir()
		if backup != nil {
			require.NoError(t, os.WriteFile(filepath.Join(dir, "restore.db"), backup, 0o600))
		}
		go func() { started <- s.start(ctx, fmt.Sprint("n", i), dir, addresses[i], others) }()
	}
	for range w.servers {
		require.NoError(t, <-started)
	}
	w.stop = sync.OnceFunc(w.stopServers)
	t.Cleanup(w.stop)
	for _, s := range w.servers {
		isReady := func() bool { return s.node.Ready() == nil }
		require.Eventually(t, isReady, 2*time.Minute, 50*time.Millisecond)
	}
}

// backUp asks a node for a backup, and returns its content.
func (w *world) backUp() []byte {
	answer := httptest.NewRecorder()
	w.servers[1].admin.ServeHTTP(answer, httptest.NewRequest("POST", "/backup", nil))
	require.Equal(w.t, http.StatusOK, answer.Code, answer.Body)
	backup, err := os.ReadFile(strings.TrimSpace(answer.Body.String()))
	require.NoError(w.t, err)
	return backup
}

func (w *world) stopServers() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, s := range w.servers {
		assert.NoError(w.t, s.host.Close(ctx))
		if w.stopsInTurn {
			s.nats.Close()
		} else {
			defer s.nats.Close()
		}
	}
}

// isQuiet reports whether all publishes have their reply.
func (w *world) isQuiet() bool {
	return !slices.ContainsFunc(w.servers[:], func(s *server) bool { return len(s.node.Waiting()) > 0 })
}

// A user has a phone and a laptop, which are both in the room.
type user struct {
	*world
	account                           string
	phoneNode, laptopNode, senderNode *server
	phone                             net.Conn
	messages                          int
}

func (u *user) logIn() {
	u.phone = u.connect(u.phoneNode, "phone", `<iq type="set" id="1"><enable
		xmlns="urn:xmpp:push:0" jid="push.example.net" node="`+u.account+`"/></iq>`)
	u.await(func(s push.SessionStatus) bool { return s.IsBound })
	u.connect(u.laptopNode, "laptop", "")
}

// connect logs a client in, which sends a request and joins the room. It
// returns when the client is in the room.
func (u *user) connect(s *server, resource, request string) net.Conn {
	client, conn := net.Pipe()
	u.t.Cleanup(func() { client.Close() })
	go func() { assert.NoError(u.t, s.serve(conn, u.account+"/"+resource)) }()
	joined := make(chan struct{})
	go acknowledge(client, joined)
	fmt.Fprint(client, `<stream:stream xmlns="jabber:client" xmlns:stream="http://etherx.jabber.org/streams">`,
		request, `<presence to="`+room+`/juliet"/>`)
	select {
	case <-joined:
	case <-time.After(time.Minute):
		u.t.Error("the client does not join the room")
	}
	return client
}

// acknowledge reads a client's stream, and answers each <r/>. It closes joined
// at the first presence.
func acknowledge(client net.Conn, joined chan struct{}) {
	d := xml.NewDecoder(client)
	stanzas := 0
	for {
		var e struct{ XMLName xml.Name }
		if d.Decode(&e) != nil {
			return
		}
		switch e.XMLName.Local {
		case "r":
			fmt.Fprintf(client, `<a xmlns="urn:xmpp:sm:3" h="%d"/>`, stanzas)
		case "presence":
			close(joined)
			stanzas++
		case "iq", "message":
			stanzas++
		}
	}
}

// await waits until the cluster has such a session of the user.
func (u *user) await(fits func(push.SessionStatus) bool) {
	assert.Eventually(u.t, func() bool {
		st, _ := u.phoneNode.node.Inspect(u.t.Context(), u.account)
		return slices.ContainsFunc(st.Sessions, fits)
	}, time.Minute, 20*time.Millisecond)
}

func (u *user) message(typ, from, to, id string) pushhost.XML {
	const format = `<message xmlns="jabber:client" type=%q from=%q to=%q id=%q><body>Hi</body></message>`
	return fmt.Appendf(nil, format, typ, from, to, id)
}

func (u *user) newID() string {
	u.messages++
	return fmt.Sprint("m", u.messages)
}

// receive lets a contact write to the user.
func (u *user) receive(contact string, isArchived bool) {
	id := u.newID()
	message := u.message("chat", contact+"/home", u.account, id)
	if !isArchived {
		id = ""
	}
	message = pushhost.AddStanzaID(message, u.account, id)
	assert.NoError(u.t, u.senderNode.accept(u.t.Context(), u.account, id, message))
}

// hearLine lets the room send a line to both clients.
func (u *user) hearLine(nick string) {
	id := u.newID()
	for _, resource := range []string{"/laptop", "/phone"} {
		line := u.message("groupchat", room+"/"+nick, u.account+resource, id)
		u.senderNode.route(pushhost.AddStanzaID(line, room, id))
	}
}
