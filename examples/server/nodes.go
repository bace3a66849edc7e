package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/xmpp-push/push/examples/server/internal/peer"
)

// nodesDemo shows a cluster of several servers, each in its own process. A
// phone, the sender of messages and the push service connect to different
// servers. Then the phone's session moves to another server, and a server is
// killed.
func nodesDemo(ctx context.Context, w io.Writer, n int) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 90*time.Second)
	defer cancel()
	self, err := os.Executable()
	if err != nil {
		return err
	}
	f := &nodes{ctx: ctx, t: newTimeline(w), self: self}
	defer func() {
		for _, p := range f.list {
			p.kill()
		}
		if r := recover(); r != nil {
			fail, ok := r.(failure)
			if !ok {
				panic(r)
			}
			err = fail.error
			f.t.print(f.t.paint(red, "\nUnexpected result: ") + err.Error())
			for _, p := range f.list {
				f.t.print(fmt.Sprintf("%s logged:\n%s", p.name, &p.log))
			}
		}
	}()
	f.start(n)
	f.script()
	return nil
}

type nodes struct {
	ctx  context.Context
	t    *timeline
	self string // this program
	list []*nodeProcess
}

// nodeProcess is one of the servers.
type nodeProcess struct {
	name                string
	cmd                 *exec.Cmd
	clients, components string
	// log contains the server's log. It is only shown if the demo fails,
	// because servers log errors when another server is killed.
	log bytes.Buffer
}

func (p *nodeProcess) kill() {
	if p.cmd != nil {
		_ = p.cmd.Process.Kill()
		_ = p.cmd.Wait()
		p.cmd = nil
	}
}

func (f *nodes) must(err error) {
	if err != nil {
		panic(failure{err})
	}
}

func (f *nodes) say(who, what string) { f.t.say(who, what) }

// start starts the servers and waits until they are ready.
func (f *nodes) start(n int) {
	addrs := make([]string, n)
	for i := range addrs {
		var err error
		addrs[i], err = peer.FreePort()
		f.must(err)
	}
	f.t.print(fmt.Sprintf(
		"%d servers start, each in its own process with an embedded NATS. Nothing else is needed.", n,
	))
	ready := make(chan error, n)
	for i := range n {
		p := &nodeProcess{name: fmt.Sprint("server", i+1)}
		routes := make([]string, 0, n-1)
		for j, a := range addrs {
			if j != i {
				routes = append(routes, a)
			}
		}
		p.cmd = exec.CommandContext(f.ctx, f.self, "-node", p.name, "-cluster", addrs[i], "-routes",
			strings.Join(routes, ","), "-cluster-secret", "demo", "-cluster-lease", "1500ms",
			"-c2s", "127.0.0.1:0", "-component", "127.0.0.1:0", "-component-secret", "demo",
			"-user", "juliet:demo", "-user", "romeo:demo", "-resume-timeout", "5s", "-quiet")
		p.cmd.Stderr = &p.log
		out, err := p.cmd.StdoutPipe()
		f.must(err)
		f.must(p.cmd.Start())
		f.list = append(f.list, p)
		go func() { ready <- p.read(out) }()
	}
	for range f.list {
		f.must(<-ready)
	}
	f.t.start = time.Now()
}

// read reads the addresses at which the server listens.
func (p *nodeProcess) read(out io.Reader) error {
	sc := bufio.NewScanner(out)
	for sc.Scan() {
		if w := strings.Fields(sc.Text()); len(w) > 1 && w[0] == "clients" {
			p.clients = w[1]
		} else if len(w) > 1 && w[0] == "components" {
			p.components = w[1]
			go func() { _, _ = io.Copy(io.Discard, out) }()
			return nil
		}
	}
	return errors.New(p.name + " does not start")
}

func (f *nodes) dial(addr string) net.Conn {
	conn, err := net.Dial("tcp", addr)
	f.must(err)
	return conn
}

func (f *nodes) connect(p *nodeProcess, user, resource string) *peer.Client {
	f.say(user, "connects to "+p.name+" as "+resource)
	c, err := peer.Connect(
		f.dial(p.clients),
		peer.Login{
			Domain: "localhost", User: user, Password: "demo", Resource: resource, Resumable: true,
		},
	)
	f.must(err)
	f.must(c.Available())
	f.must(c.Settle(f.ctx))
	return c
}

// expectPublish waits for a publish and checks that it is the only one.
//
// If killed is set, a server was killed, and a second publish is allowed. The
// other servers then decide again about the messages of the last minute,
// because they do not know which of these messages the phone has received.
func (f *nodes) expectPublish(s *peer.PushService, within time.Duration, killed bool) {
	ctx, cancel := context.WithTimeout(f.ctx, within)
	defer cancel()
	p, err := s.Next(ctx)
	f.must(err)
	f.say("push", "the phone rings: "+p.Body+" (count "+p.Count+")")
	quiet, stop := context.WithTimeout(f.ctx, 700*time.Millisecond)
	defer stop()
	if p, err := s.Next(quiet); err == nil && !killed {
		f.must(fmt.Errorf("the phone rings again: %+v", p))
	}
}

func (f *nodes) script() {
	first, second, third := f.list[0], f.list[1], f.list[len(f.list)-1]
	service, err := peer.ConnectService(f.dial(third.components), "push.localhost", "demo")
	f.must(err)
	defer service.Close()
	f.say("push", "push.localhost connects to "+third.name)
	time.Sleep(1200 * time.Millisecond) // until the other servers know that
	phone := f.connect(first, "juliet", "phone")
	f.must(phone.EnablePush(f.ctx, "push.localhost", "n1", "s3cret"))
	f.say("juliet", "enables push at "+first.name+". All servers know this before she gets the answer.")
	romeo := f.connect(second, "romeo", "orchard")
	time.Sleep(1200 * time.Millisecond)

	f.t.print(
		"\nA message arrives at another server. It is delivered to the phone, and nothing is pushed.",
	)
	_, err = romeo.Chat("juliet@localhost", "But soft, what light")
	f.must(err)
	f.must(phone.Body(f.ctx, "But soft, what light"))
	f.must(phone.Settle(f.ctx))

	f.t.print(
		"\nThe phone loses its connection. The next message rings once, at whichever server it arrives.",
	)
	phone.Drop()
	time.Sleep(300 * time.Millisecond)
	_, err = romeo.Chat("juliet@localhost", "through yonder window breaks?")
	f.must(err)
	f.expectPublish(service, 10*time.Second, false)

	f.t.print(
		"\nThe phone connects to another server. Its session moves there, with all missed messages.",
	)
	phone, err = phone.Resume(f.dial(second.clients))
	f.must(err)
	f.must(phone.Body(f.ctx, "through yonder window breaks?"))
	f.must(phone.Settle(f.ctx))
	f.say("juliet", "resumed at "+second.name)
	phone.Drop()
	time.Sleep(300 * time.Millisecond)
	romeo.Close()
	romeo = f.connect(third, "romeo", "balcony")
	phone, err = phone.Resume(f.dial(first.clients))
	f.must(err)
	f.must(phone.Settle(f.ctx))
	f.say("juliet", "resumed at "+first.name)

	f.t.print(
		"\n" + first.name + " is killed while the phone is connected to it. Its session is lost, but the next message must ring.",
	)
	first.kill()
	killed := time.Now()
	_, err = romeo.Chat("juliet@localhost", "Call me but love")
	f.must(err)
	f.expectPublish(service, 20*time.Second, true)
	f.say(
		"",
		fmt.Sprintf(
			"that was within %.1f s of the kill. The other servers have chosen new leaders, and taken over.",
			time.Since(killed).Seconds()-0.7,
		),
	)
	phone = f.connect(second, "juliet", "phone")
	phone.Close()
	romeo.Close()
}
