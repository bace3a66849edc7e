//go:build linux

package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/freeport"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file runs the real program, and ends it with signals.

// TestMain lets the tests' binary stand in for the program.
func TestMain(m *testing.M) {
	if os.Getenv("EMBED_MAIN") != "" {
		main()
		return
	}
	m.Run()
}

// A program is a server in a process of its own.
type program struct {
	*exec.Cmd
	t       *testing.T
	address string
	log     double.Log
}

// run starts a server with -strict. wrapper is a command to run it with.
func run(t *testing.T, dir string, wrapper ...string) *program {
	testenv.Long(t)
	testenv.Slow(t)
	address := freeport.Addr()
	args := append(wrapper, os.Args[0], "-strict", "-dir", dir, "-port", fmt.Sprint(address.Port))
	p := &program{Cmd: exec.Command(args[0], args[1:]...), t: t, address: address.String()}
	p.Env = []string{"EMBED_MAIN=1"}
	p.Stderr = &p.log
	require.NoError(t, p.Start())
	t.Cleanup(func() {
		p.end(syscall.SIGKILL)
		if t.Failed() {
			t.Logf("the server's log:\n%s", p.log.String())
		}
	})
	p.await("serving clients", 1)
	return p
}

// await waits until the log has a text n times, and fails if it has it more
// often.
func (p *program) await(text string, n int) {
	p.t.Helper()
	count := func() int { return strings.Count(p.log.String(), text) }
	require.Eventually(p.t, func() bool { return count() >= n }, time.Minute, 5*time.Millisecond)
	require.Equal(p.t, n, count(), text)
}

// end sends a signal, and returns an error unless the program exits with 0.
func (p *program) end(signal os.Signal) error {
	p.Process.Signal(signal)
	return p.Wait()
}

func (p *program) logIn(name, password string) (*peer.Client, error) {
	conn, err := net.Dial("tcp", p.address)
	if err != nil {
		return nil, err
	}
	p.t.Cleanup(func() { conn.Close() })
	return logIn(conn, name, password, "laptop")
}

// The changes that TestKill makes. Each has a new account with the given name.
var changes = []struct {
	// make returns nil if the server has confirmed the change.
	make  func(ctx context.Context, c *peer.Client, name string) error
	check func(s *story, name string)
}{
	{ // messages, of which the last is acknowledged
		func(ctx context.Context, c *peer.Client, name string) error {
			for i := range 3 {
				if _, err := c.Chat(juliet, fmt.Sprint(name, i)); err != nil {
					return err
				}
			}
			return c.Settle(ctx)
		},
		func(s *story, name string) {
			want := []string{name + "0", name + "1", name + "2"}
			with := filter("with", name+"@"+domain)
			assert.Equal(s, want, s.fetch(s.connect("juliet", "laptop"), juliet, with).texts)
			assert.Equal(s, want, s.fetch(s.connect(name, "laptop"), name+"@"+domain, "").texts)
		},
	},
	{
		func(ctx context.Context, c *peer.Client, _ string) error {
			return askFor(ctx, c, newPassword)
		},
		func(s *story, name string) {
			_, err := logIn(s.dial(), name, "secret", "laptop")
			assert.Error(s, err, "the old password of %s", name)
			_, err = logIn(s.dial(), name, "new", "laptop")
			assert.NoError(s, err, "the new password of %s", name)
		},
	},
	{
		func(ctx context.Context, c *peer.Client, _ string) error {
			if err := c.EnablePush(ctx, "push.example.net", c.JID, ""); err != nil {
				return err
			}
			return askFor(ctx, c, muteRomeo)
		},
		func(s *story, name string) {
			const format = `<message type="chat" from="%s@example.net" to="%s@%s">` +
				`<body>Hi</body></message>`
			s.rings()
			s.fromRemote(fmt.Appendf(nil, format, "romeo", name, domain))
			assert.Zero(s, s.rings(), "%s has muted him", name)
			s.fromRemote(fmt.Appendf(nil, format, "tybalt", name, domain))
			assert.Equal(s, 1, s.rings(), "the phone of %s", name)
		},
	},
	{
		func(ctx context.Context, c *peer.Client, _ string) error {
			if err := c.Raw([]byte(join)); err != nil {
				return err
			}
			_, err := c.Receive(ctx, has("status"))
			return err
		},
		func(s *story, name string) {
			member := s.connect(name, "laptop")
			assert.Equal(s, "result", s.set(member, room, query), name)
		},
	},
}

func askFor(ctx context.Context, c *peer.Client, payload string) error {
	reply, err := c.Ask(ctx, `<iq type="set" id="1">`+payload+`</iq>`)
	if err == nil && reply.Get("type") != "result" {
		return fmt.Errorf("refused: %s", reply)
	}
	return err
}

// TestKill kills the server again and again, while clients make changes. In the
// end, each change that the server has confirmed must be there.
func TestKill(t *testing.T) {
	kills := 15
	if testenv.Full {
		kills = 200
	}
	random := rand.New(rand.NewPCG(1, 2))
	dir := t.TempDir()
	confirmed := make([][]string, len(changes)) // the names, for each change
	for kill := range kills {
		p := run(t, dir)
		_, err := p.logIn("juliet", "secret")
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		// The kill follows a confirmation of one kind, and hits the others at
		// any moment. Half of the kills come at once.
		fatal, last := kill%len(changes), random.IntN(3)
		delay := time.Duration(random.IntN(2)*random.IntN(3000)) * time.Microsecond
		var clients sync.WaitGroup
		for kind, change := range changes {
			clients.Go(func() {
				for i := 0; i <= last || kind != fatal; i++ {
					name := fmt.Sprintf("user-%d-%d-%d-", kill, kind, i)
					c, err := p.logIn(name, "secret")
					if err != nil || change.make(ctx, c, name) != nil {
						assert.NotEqual(t, fatal, kind, "a change has failed before the kill")
						break
					}
					confirmed[kind] = append(confirmed[kind], name)
				}
				if kind == fatal {
					time.Sleep(delay)
					p.end(syscall.SIGKILL)
					cancel()
				}
			})
		}
		clients.Wait()
		cancel()
		require.False(t, t.Failed())
	}

	synctest.Test(t, func(t *testing.T) {
		s := &story{T: t}
		s.startIn(dir)
		defer func() { assert.NoError(t, s.stop()) }()
		for kind, names := range confirmed {
			t.Logf("%d changes of kind %d are confirmed", len(names), kind)
			for _, name := range names {
				changes[kind].check(s, name)
			}
		}
	})
}

// The operator's ssh session ends.
func TestClosedTerminal(t *testing.T) {
	dir := t.TempDir()
	p := run(t, dir, "env", "--default-signal=HUP") // the test can itself be under nohup
	phone, err := p.logIn("juliet", "secret")
	require.NoError(t, err)
	require.NoError(t, p.end(syscall.SIGHUP))

	p = run(t, dir, "nohup")
	require.NoError(t, p.Process.Signal(syscall.SIGHUP))
	conn, err := net.Dial("tcp", p.address)
	require.NoError(t, err)
	defer conn.Close()
	_, err = phone.Resume(conn)
	assert.NoError(t, err)
}

func TestLogShowsRefusedLogin(t *testing.T) {
	p := run(t, t.TempDir())
	_, err := p.logIn("juliet", "xyzzy")
	require.NoError(t, err)
	_, err = p.logIn("juliet", "plugh")
	require.Error(t, err)
	p.await("client at 127.0.0.1", 1)
	assert.NotRegexp(t, "xyzzy|plugh", p.log.String())
}
