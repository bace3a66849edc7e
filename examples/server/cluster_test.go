package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/element"
	sqlstore "github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/postgres"
	"github.com/xmpp-push/push/store/sql/sqlite"
)

// This file tests servers in a cluster.

var built = sync.OnceValues(func() (string, error) {
	dir, err := os.MkdirTemp("", "server") // TestMain removes the folder
	if err != nil {
		return "", err
	}
	buildDir = dir
	self := filepath.Join(dir, "server")
	if out, err := exec.Command("go", "build", "-o", self, ".").CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w: %s", err, out)
	}
	return self, nil
})

// TestSlixmppResumesOnOtherNode uses a real client. After it has lost its
// connection, it resumes its session at another server, and push must remain
// enabled.
func TestSlixmppResumesOnOtherNode(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	t.Parallel()
	command := python("slixmpp", "python3-slixmpp", "slixmpp_life.py")(t)
	c := &demoCluster{program: buildServer(t)}
	t.Cleanup(c.stop)
	require.NoError(t, c.start(t.Context(), 3))
	first, second, third := c.nodes[0], c.nodes[1], c.nodes[2]
	port := func(addr string) string { return addr[strings.LastIndexByte(addr, ':')+1:] }
	args := append(command[1:],
		port(first.clients), port(third.components), "demo", "demo", port(second.clients))
	runProgram(t, command[0], args...)
}

// The push service connects to each node in turn, so its replies also arrive on
// nodes that do not own the account. After an error, the owner must repeat the
// publish. Push 2.0 has errors that are messages.
func TestErrorReachesOwner(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	t.Parallel()
	c := &demoCluster{program: buildServer(t)}
	t.Cleanup(c.stop)
	require.NoError(t, c.start(t.Context(), 3))
	dial := func(addr string) net.Conn {
		conn, err := net.Dial("tcp", addr)
		require.NoError(t, err)
		return conn
	}
	connect := func(user string) *peer.Client {
		l := peer.Login{User: user, Password: "demo", Domain: "localhost", Resource: "phone"}
		client, err := peer.Connect(dial(c.nodes[0].clients), l)
		require.NoError(t, err)
		return client
	}
	juliet, romeo := connect("juliet"), connect("romeo")
	defer romeo.Close()
	(&world{t: t}).enable2(juliet, "archived-with-body")
	juliet.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	for _, node := range c.nodes {
		svc, err := peer.ConnectService(dial(node.components), pushDomain, "demo")
		require.NoError(t, err)
		// The nodes learn within a second where the service is. Romeo writes
		// until a publish has found it.
		var publish *element.Element
		for publish == nil {
			_, err = romeo.Chat("juliet@localhost", "Hello")
			require.NoError(t, err)
			soon, stop := context.WithTimeout(ctx, 3*time.Second)
			publish, _ = svc.Message(soon)
			stop()
			require.NoError(t, ctx.Err())
		}
		require.NoError(t, svc.Send(element.Error(publish, "wait", "resource-constraint")))
		_, err = svc.Message(ctx)
		require.NoError(t, err, "no repetition after an error on %s", node.name)
		svc.Close()
	}
}

// move passes the session of Juliet's client to another server, as the nodes of
// a cluster do.
func (w *world) move(c *peer.Client, to *world) {
	settle()
	x, sent := w.srv.accountNamed("juliet").takeSession(c.ResumeID())
	require.NotNil(w.t, x)
	sent.Push = x.push.Move()
	var received movedSession
	w.ok(json.Unmarshal([]byte(toJSON(sent)), &received))
	require.True(w.t, to.srv.accountNamed("juliet").adoptSession(received))
}

// A node can restart before the client has acknowledged the stanzas that have
// moved to it. The client resumes its session, and so does not ask the archive.
func TestMovedQueueOutlastsRestart(t *testing.T) {
	onDisk(t, func(next *world, dir string) {
		start := func() {
			next.restart(dir, "juliet:pw", "romeo:pw")
			var err error
			next.svc, err = peer.ConnectService(pipe(next.srv.ServeComponent), pushDomain, "secret")
			next.ok(err)
		}
		start()
		first := newWorld(next.t, 2)
		phone := first.connect("juliet", "phone")
		first.ok(phone.EnablePush(first.ctx(), pushDomain, "n1", ""))
		first.drop(phone)
		romeo := first.connect("romeo", "balcony")
		settle()
		sent := time.Now()
		romeo.Chat("juliet@localhost", "Good night")
		first.published(2*time.Minute, "n1 alert")
		first.move(phone, next)

		start()
		phone = next.resume(phone)
		defer phone.Close()
		assert.WithinDuration(next.t, sent, next.timeOfNextText(phone), time.Second)
		next.published(time.Minute)
		var left int
		next.ok(next.srv.db.ReadValue(&left, "SELECT count(*) FROM message"))
		assert.Zero(next.t, left, "an acknowledged message stays stored")
	})
}

// A session moves on before its client has acknowledged the queue.
func TestMovedQueueLeavesNoRows(t *testing.T) {
	bubble(t, func(first *world) {
		next := newWorld(first.t, 1)
		phone := first.connect("juliet", "phone")
		first.drop(phone)
		first.connect("romeo", "balcony").Chat("juliet@localhost", "Good night")
		first.move(phone, next)
		next.move(phone, first)
		first.ok(next.srv.db.Settle())
		var left int
		first.ok(next.srv.db.ReadValue(&left, "SELECT count(*) FROM message"))
		assert.Zero(first.t, left, "the message stays stored")

		phone = first.resume(phone)
		defer phone.Close()
		assert.NotZero(first.t, first.timeOfNextText(phone))
	})
}

// Stanzas that were held back move with their session. They do not wake the
// phone, and do not follow a newer one.
func TestMoveKeepsHeldStanzas(t *testing.T) {
	bubble(t, func(next *world) {
		first := newWorldWith(next.t, 1, push.Policy{WakeForAll: true})
		phone := first.connect("juliet", "phone")
		first.ok(phone.EnablePush(first.ctx(), pushDomain, "n1", ""))
		first.ok(phone.Nonza(element.New(nsCSI, "inactive")))
		first.drop(phone)
		presence := func(w *world, name, id string) {
			w.ok(w.svc.Send(newPresence("", name+"@"+pushDomain, phone.JID).Set("id", id)))
			settle()
		}
		presence(first, "tybalt", "held")
		presence(first, "paris", "outdated")
		first.move(phone, next)
		first.published(time.Minute)
		presence(next, "paris", "latest")

		phone = next.resume(phone)
		defer phone.Close()
		hasID := func(el *element.Element) bool { return el.Get("id") != "" }
		for _, want := range []string{"held", "latest"} {
			el, err := phone.Receive(next.soon(), hasID)
			next.ok(err)
			assert.Equal(next.t, want, el.Get("id"))
		}
		next.nothing(phone, "an outdated presence", hasID)
	})
}

// A room's archive answers after the client has moved to another node.
func TestMoveKeepsQuery(t *testing.T) {
	bubble(t, func(first *world) {
		const room = "verona@" + pushDomain
		next := newWorld(first.t, 1)
		phone := first.connect("juliet", "phone")
		query := element.New("", "iq", "type", "set", "id", "q", "to", room)
		first.ok(phone.Send(query.Add(element.New(nsMAM, "query"))))
		first.drop(phone)
		first.move(phone, next)
		phone = next.resume(phone)
		defer phone.Close()

		answer := element.New("", "message", "from", room, "to", phone.JID)
		next.ok(next.svc.Send(answer.Add(element.New(nsMAM, "result"))))
		_, err := phone.Receive(next.soon(), func(el *element.Element) bool {
			return el.Child(nsMAM, "result") != nil
		})
		next.ok(err)
	})
}

// The client queries its archive on one node, and sends its presence to
// another, which has stored the message offline.
func TestMoveRepeatsNoResult(t *testing.T) {
	bubble(t, func(first *world) {
		next := newWorld(first.t, 2)
		for _, w := range []*world{first, next} {
			w.connect("romeo", "balcony").Chat("juliet@localhost", "hello")
		}
		settle()
		phone, got := first.bindCounting()
		archive(first.t, phone)
		first.drop(phone)
		first.move(phone, next)
		phone = next.resume(phone)
		defer phone.Close()
		next.ok(phone.Available())
		settle()
		assert.Equal(next.t, map[string]int{"hello": 1}, got.seen)
	})
}

// A session has moved, but is not resumed. It must end, and leave its room.
func TestMovedSessionLeavesRoom(t *testing.T) {
	inChannel(t, func(c channel) {
		next := newWorld(c.t, 1)
		conn := pipe(next.srv.ServeComponent)
		defer conn.Close()
		var received output
		_, err := peer.ConnectComponent(conn, "rooms.localhost", "secret",
			func(el *element.Element) { fmt.Fprintln(&received, el.Get("type"), el.Get("to")) })
		c.ok(err)
		c.drop(c.phone)
		c.move(c.phone, next)
		time.Sleep(time.Hour)
		assert.Equal(c.t, "unavailable go@rooms.localhost/juliet\n", received.String())
	})
}

// A lost session ends after its client has logged in on another node.
func TestLostSessionLeavesClientInRoom(t *testing.T) {
	inChannel(t, func(c channel) {
		c.drop(c.phone)
		settle()
		a := c.srv.accountNamed("juliet")
		defer a.lockTransaction()()
		other := &nodeInfo{Sessions: []string{c.phone.JID}, at: time.Now()}
		c.srv.cluster = &clustered{others: map[string]*nodeInfo{"other": other}}
		out := a.session("phone").end("")
		c.srv.cluster = nil
		for _, st := range out {
			assert.NotEqual(c.t, "go@rooms.localhost/juliet", st.Get("to"))
		}
	})
}

// TestFromDatabaseToClusterAndBack moves registrations from a database to a
// cluster, and from there to another database. They must not change. If
// PUSH_TEST_POSTGRES is the URL of a PostgreSQL database, the test also uses
// that one, and writes to it.
func TestFromDatabaseToClusterAndBack(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("starts a cluster")
	}
	t.Parallel()
	databases := map[string]func(t *testing.T, name string) (*sql.DB, *sqlstore.Dialect){
		"SQLite": func(t *testing.T, name string) (*sql.DB, *sqlstore.Dialect) {
			db, err := sqlite.Open(filepath.Join(t.TempDir(), name+".db"))
			require.NoError(t, err)
			return db, sqlstore.SQLite
		},
	}
	if url := os.Getenv("PUSH_TEST_POSTGRES"); url != "" && url != "none" {
		databases["PostgreSQL"] = func(t *testing.T, _ string) (*sql.DB, *sqlstore.Dialect) {
			db, err := postgres.Open(url)
			require.NoError(t, err)
			return db, sqlstore.Postgres
		}
	}
	for name, open := range databases {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			store := func(prefix string) *sqlstore.Store {
				db, dialect := open(t, prefix)
				t.Cleanup(func() { _ = db.Close() })
				s, err := sqlstore.Open(ctx, db, dialect,
					&sqlstore.Options{Prefix: "move_" + prefix + "_"})
				require.NoError(t, err)
				// What an earlier run has left.
				_, err = s.Purge(ctx, sqlstore.Filter{Service: "push.example.net"})
				require.NoError(t, err)
				return s
			}
			before, after := store("before"), store("after")
			const accounts = 200
			now := time.Now().UTC().Truncate(time.Second)
			for i := range accounts {
				a := fmt.Sprintf("user%d@example.com", i)
				for d := range 2 {
					_, err := before.Enable(ctx, push.Registration{
						Account: a, Service: "push.example.net", Node: fmt.Sprint("n", d),
						Client: "c", Enabled: now,
						Options: []push.Field{{Var: "secret", Values: []string{a}}},
					}, 0)
					require.NoError(t, err)
				}
			}
			gone := push.Key{Service: "push.example.net", Node: "n1"}
			require.NoError(t, before.Update(ctx, "user7@example.com", gone,
				push.Update{Disabled: now, Cause: "item-not-found", Errors: 2}))

			srv, err := embedded.Start(embedded.Config{Dir: t.TempDir()})
			require.NoError(t, err)
			defer srv.Close()
			node, err := jetstream.Join(ctx, jetstream.Config{Conn: srv.Conn(), Node: "n0",
				Partitions: 8, Lease: time.Second, Push: push.Config{
					Host:      "example.com",
					Publisher: new(double.Publisher),
				}})
			require.NoError(t, err)
			defer node.Close(ctx)
			n, err := node.Import(ctx, before, before.All(ctx, sqlstore.Filter{}))
			require.NoError(t, err)
			assert.Equal(t, 2*accounts, n)
			n, err = node.Export(ctx, after)
			require.NoError(t, err)
			assert.Equal(t, 2*accounts, n)
			for i := range accounts {
				a := fmt.Sprintf("user%d@example.com", i)
				want, err := before.List(ctx, a)
				require.NoError(t, err)
				got, err := after.List(ctx, a)
				require.NoError(t, err)
				require.Equal(t, want, got)
			}
		})
	}
}

// The command pushstore does not reach a cluster. It must find no push.db in
// which it could remove a stolen phone in vain.
func TestNodeLeavesNoStore(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "push.db")
	single := []string{"-data", dir, "-user", "juliet:pw"}
	runNode := func() {
		_, stop := started(t, append(single, "-node", "a")...)
		stop()
	}
	_, stop := started(t, single...)
	stop()
	require.FileExists(t, file)
	runNode()
	require.NoFileExists(t, file, "it was empty")

	told, stop := started(t, single...)
	phone, err := peer.Connect(dialTCP(t, told["clients"]), peer.Login{
		Domain: "localhost", User: "juliet", Password: "pw", Resource: "phone",
	})
	require.NoError(t, err)
	require.NoError(t, phone.EnablePush(t.Context(), "push.localhost", "n1", ""))
	phone.Close()
	stop()
	runNode()
	devices, err := os.ReadFile(file)
	require.NoError(t, err, "the operator can still go back")

	require.NoError(t, os.WriteFile(filepath.Join(dir, "restore.db"), devices, 0o600))
	runNode()
	assert.NoFileExists(t, file)
	former, _ := filepath.Glob(file + ".2*")
	assert.Len(t, former, 1)
}
