// Package upgradetest runs the example server and pushstore of the promised
// commit beside today's, on one database.
package upgradetest

import (
	"bufio"
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/store/sql/internal/pgtest"
)

const (
	service = "push.localhost"
	// countsAfter is the time in which push.Feed promises that a change counts.
	countsAfter = 3 * time.Second
)

// Each of these users has at most one phone, whose node is the user's name. The
// name says who adds or removes the phone during the overlap.
var (
	added   = []string{"first-enables", "second-enables", "first-imports", "second-imports"}
	removed = []string{"first-disables", "second-disables", "first-deletes", "second-deletes"}
)

// The phone of this user stays.
const juliet = "juliet"

func TestMain(m *testing.M) { os.Exit(pgtest.Run(m)) }

// TestOverlapWithPromisedCommit plays an upgrade and the way back.
func TestOverlapWithPromisedCommit(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	if runtime.GOOS == "windows" {
		t.Skip("stops servers with a signal, which only Unix has")
	}
	old := build(t, testenv.Source(t, testenv.Promised(t)))
	today := build(t, testenv.Root(t))
	for name, order := range map[string][2]version{"up": {old, today}, "back": {today, old}} {
		t.Run(name+"/sqlite", func(t *testing.T) {
			t.Parallel()
			overlap(t, filepath.Join(t.TempDir(), "push.db"), order[0], order[1])
		})
		t.Run(name+"/postgres", func(t *testing.T) {
			t.Parallel()
			overlap(t, pgtest.New(t, false).URL, order[0], order[1])
		})
	}
}

// overlap lets the first version create the database, and the second one take
// over. A change by either must count in both, and each alert must ring once.
func overlap(t *testing.T, database string, firstVersion, secondVersion version) {
	s := &site{T: t, database: database}
	first := s.start(firstVersion)
	for _, user := range append(removed, juliet) {
		first.enable(user)
	}
	s.pushstore(secondVersion, "migrate")
	second := s.start(secondVersion)
	s.pushstore(firstVersion, "migrate")

	// The push service replies to the wrong server. Each server reads all
	// accounts here, so it can learn of the changes below only from their log.
	first.repliesTo.Store(second)
	second.repliesTo.Store(first)
	for _, v := range []*server{first, second} {
		v.write(slices.Concat(added, removed)...)
		s.await(removed...)
	}

	for name, v := range map[string]*server{"first": first, "second": second} {
		v.enable(name + "-enables")
		v.disable(name + "-disables")
		s.importPhone(v.version, name+"-imports")
		s.pushstore(v.version, "delete", name+"-deletes@localhost", service, name+"-deletes")
	}
	time.Sleep(countsAfter)
	for _, v := range []*server{first, second} {
		// Juliet's phone rings again only after the first reply has arrived.
		for range 2 {
			v.write(juliet)
			s.await(juliet)
		}
		v.write(slices.Concat(removed, added)...)
		s.await(added...)
	}

	// The first server cannot send its last alert, and leaves it to the second.
	first.repliesTo.Store(first)
	second.repliesTo.Store(second)
	for _, v := range []*server{first, second} {
		v.write(added...)
		s.await(added...)
	}
	first.write(juliet)
	s.await(juliet)
	first.service.Close()
	first.write(juliet)
	first.stop()
	s.await(juliet)

	second.stop() // sends the alerts that still wait
	<-second.service.Done()
	assert.Empty(t, s.takeRings(), "these phones have rung once too often")
}

// A version is a folder with the programs server and pushstore.
type version string

func build(t *testing.T, source string) version {
	dir := t.TempDir()
	cmd := exec.Command("go", "build", "-o", dir, "./examples/server", "./store/sql/cmd/pushstore")
	cmd.Dir = source
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return version(dir)
}

// A site is a database and a push service that the servers share.
type site struct {
	*testing.T
	database string // the name of an SQLite file, or a URL of PostgreSQL

	mu    sync.Mutex
	rings []string // the nodes that were published to, and not yet taken
}

func (s *site) takeRings() (rings []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	rings, s.rings = s.rings, nil
	return rings
}

// await checks that the next publishes are for the given nodes. Its time limit
// is shorter than Policy.ReplyTimeout, so that it notices a lost reply.
func (s *site) await(nodes ...string) {
	s.Helper()
	var rings []string
	end := time.Now().Add(25 * time.Second)
	for len(rings) < len(nodes) && time.Now().Before(end) {
		time.Sleep(10 * time.Millisecond)
		rings = append(rings, s.takeRings()...)
	}
	require.ElementsMatch(s, nodes, rings)
}

func (s *site) pushstore(v version, args ...string) {
	s.Helper()
	cmd := exec.Command(filepath.Join(string(v), "pushstore"), args...)
	cmd.Env = append(os.Environ(), "PUSH_DATABASE="+s.database)
	out, err := cmd.CombinedOutput()
	require.NoError(s, err, "%s", out)
}

func (s *site) importPhone(v version, user string) {
	s.Helper()
	file := filepath.Join(s.TempDir(), "phones.csv")
	rows := "account,service,node\n" + user + "@localhost," + service + "," + user + "\n"
	require.NoError(s, os.WriteFile(file, []byte(rows), 0o600))
	s.pushstore(v, "import", "-write", file)
}

// A server is a running example server, with a connection of the push service.
type server struct {
	site      *site
	version   version
	cmd       *exec.Cmd
	addresses map[string]string // by the first word of their line in the output
	service   *peer.PushService
	// repliesTo is the server that gets the replies to this one's publishes.
	repliesTo atomic.Pointer[server]
}

func (s *site) start(v version) *server {
	args := []string{
		"-c2s", "127.0.0.1:0", "-component", "127.0.0.1:0", "-component-secret", "s",
	}
	for _, user := range slices.Concat(added, removed, []string{juliet, "romeo"}) {
		args = append(args, "-user", user+":pw")
	}
	cmd := exec.Command(filepath.Join(string(v), "server"), append(args, s.storeFlags()...)...)
	cmd.Stderr = s.Output()
	out, err := cmd.StdoutPipe()
	require.NoError(s, err)
	require.NoError(s, cmd.Start())
	s.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})

	p := &server{site: s, version: v, cmd: cmd, addresses: make(map[string]string)}
	for lines := bufio.NewScanner(out); p.addresses["components"] == "" && lines.Scan(); {
		if words := strings.Fields(lines.Text()); len(words) > 1 {
			p.addresses[words[0]] = words[1]
		}
	}
	p.service, err = peer.ConnectComponent(p.dial("components"), service, "s", p.answer)
	require.NoError(s, err)
	return p
}

// storeFlags returns the flags with which another server uses the database.
func (s *site) storeFlags() []string {
	if !filepath.IsAbs(s.database) {
		return []string{"-database", s.database}
	}
	if _, err := os.Stat(s.database); err != nil {
		return []string{"-data", filepath.Dir(s.database)}
	}
	dir := s.TempDir() // a server locks its folder
	require.NoError(s, os.Symlink(s.database, filepath.Join(dir, "push.db")))
	return []string{"-data", dir}
}

// answer accepts a publish.
func (p *server) answer(iq *element.Element) {
	const nsPubsub = "http://jabber.org/protocol/pubsub"
	publish := iq.Child(nsPubsub, "pubsub").Child(nsPubsub, "publish")
	if publish == nil {
		return
	}
	assert.NoError(p.site, p.repliesTo.Load().service.Send(element.Result(iq)))
	p.site.mu.Lock()
	defer p.site.mu.Unlock()
	p.site.rings = append(p.site.rings, publish.Get("node"))
}

func (p *server) dial(name string) net.Conn {
	conn, err := net.Dial("tcp", p.addresses[name])
	require.NoError(p.site, err)
	return conn
}

// visit logs a user in, calls do, and logs the user out.
func (p *server) visit(user string, do func(context.Context, *peer.Client) error) {
	ctx, cancel := context.WithTimeout(p.site.Context(), time.Minute)
	defer cancel()
	login := peer.Login{
		Domain: "localhost", User: user, Password: "pw", Resource: "app", Resumable: true,
	}
	c, err := peer.Connect(p.dial("clients"), login)
	require.NoError(p.site, err)
	defer c.Close()
	require.NoError(p.site, do(ctx, c))
}

func (p *server) enable(user string) {
	p.visit(user, func(ctx context.Context, c *peer.Client) error {
		return c.EnablePush(ctx, service, user, "secret")
	})
}

func (p *server) disable(user string) {
	p.visit(user, func(ctx context.Context, c *peer.Client) error {
		return c.DisablePush(ctx, service, user)
	})
}

// write lets Romeo send a message to each user.
func (p *server) write(users ...string) {
	p.visit("romeo", func(ctx context.Context, c *peer.Client) error {
		for _, user := range users {
			if _, err := c.Chat(user+"@localhost", "wherefore"); err != nil {
				return err
			}
		}
		return c.Settle(ctx)
	})
}

func (p *server) stop() {
	require.NoError(p.site, p.cmd.Process.Signal(syscall.SIGTERM))
	require.NoError(p.site, p.cmd.Wait())
}
