package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push/internal/test/freeport"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/wire/element"
)

// This file contains the story of the flags -demo and -nodes.

// nodesDemo shows a cluster of several servers, each in its own process. A
// phone, the sender of messages and the push service connect to different
// servers. Then the phone's session moves to another server, and a server is
// killed. With the flag -inspect, the other servers then run until ctx is done.
func nodesDemo(ctx context.Context, o *options, stdout, stderr io.Writer) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	t := newTimeline(stdout)
	c := &demoCluster{program: program, inspect: o.inspect}
	if o.verbose && !o.quiet {
		c.log = log.New(stderr, "", 0)
	}
	defer c.stop()

	t.print(fmt.Sprintf("%d servers start, each in its own process with an embedded NATS. "+
		"Nothing else is needed.", o.nodes))
	if err := playNodes(ctx, t, c, o.nodes); err != nil {
		t.unexpected(err)
		c.stop()
		for _, p := range c.nodes {
			t.print(fmt.Sprintf("%s logged:\n%s", p.name, &p.log))
		}
		return fmt.Errorf("the demo failed: %w", err)
	}

	if o.inspect == "" {
		t.print("\nTo see these decisions in a browser, add -inspect 127.0.0.1:5288.")
		return nil
	}
	t.print("")
	for _, p := range c.nodes[1:] {
		t.print("inspector   " + p.inspector + "   of " + p.name + ": look up juliet@localhost")
	}
	if !o.once {
		t.print("These servers run until you press Ctrl-C.")
		<-ctx.Done()
	}
	return nil
}

// playNodes starts n servers and plays the story.
func playNodes(ctx context.Context, t *timeline, c *demoCluster, n int) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	if err := c.start(ctx, n); err != nil {
		return err
	}
	t.start = time.Now()
	d := &nodesStory{ctx: ctx, timeline: t, slowdown: 1}
	d.play(c.nodes[0], c.nodes[1], c.nodes[n-1])
	return d.err
}

// demoCluster runs servers as processes.
type demoCluster struct {
	program string // this program
	// inspect is the address of the second server's inspector, because the
	// story kills the first server. Further servers use free ports. If inspect
	// is empty, there are no inspectors.
	inspect string
	// log, if not nil, receives each event and decision of the servers.
	log *log.Logger

	nodes []*nodeProcess
}

// nodeProcess is one of the servers.
type nodeProcess struct {
	name string
	cmd  *exec.Cmd
	// The addresses that the server has printed.
	clients, components, inspector string
	// log contains the server's log. It is only shown if the demo fails,
	// because servers log errors when another server is killed.
	log bytes.Buffer
}

// start starts n servers and waits until they are ready.
func (c *demoCluster) start(ctx context.Context, n int) error {
	addrs := make([]string, n)
	for i := range addrs {
		addrs[i] = freeport.Addr().String()
	}
	ready := make(chan error, n)
	for i := range n {
		p := &nodeProcess{name: fmt.Sprint("server", i+1)}
		p.cmd = exec.Command(c.program, c.flags(p.name, i, addrs)...)
		p.cmd.Stderr = &p.log
		if c.log != nil {
			p.cmd.Stderr = io.MultiWriter(&p.log, &nodeLog{log: c.log, name: p.name})
		}
		out, err := p.cmd.StdoutPipe()
		if err != nil {
			return err
		}
		if err := p.cmd.Start(); err != nil {
			return err
		}
		c.nodes = append(c.nodes, p)
		go func() {
			ready <- p.readAddresses(out)
			io.Copy(io.Discard, out)
		}()
	}
	for range n {
		select {
		case err := <-ready:
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// flags returns the flags of server i. addrs contains the address at which each
// server accepts the others.
func (c *demoCluster) flags(name string, i int, addrs []string) []string {
	others := slices.Concat(addrs[:i], addrs[i+1:])
	flags := []string{
		"-node", name, "-cluster", addrs[i], "-routes", strings.Join(others, ","),
		"-cluster-secret", "demo", "-cluster-lease", "1500ms",
		"-c2s", "127.0.0.1:0", "-component", "127.0.0.1:0", "-component-secret", "demo",
		"-user", "juliet:demo", "-user", "romeo:demo",
	}
	if c.log != nil {
		flags = append(flags, "-v")
	} else {
		flags = append(flags, "-quiet")
	}
	if c.inspect == "" || i == 0 {
		return flags
	}
	if i == 1 {
		return append(flags, "-inspect", c.inspect)
	}
	host, _, _ := net.SplitHostPort(c.inspect) // the second server reports a wrong address
	return append(flags, "-inspect", net.JoinHostPort(host, "0"))
}

// stop kills the servers that still run.
func (c *demoCluster) stop() {
	for _, p := range c.nodes {
		p.kill()
	}
}

func (p *nodeProcess) kill() {
	if p.cmd.ProcessState == nil {
		p.cmd.Process.Kill()
		p.cmd.Wait()
	}
}

// readAddresses reads the addresses at which the server listens, and waits
// until its node is ready.
func (p *nodeProcess) readAddresses(out io.Reader) error {
	lines := bufio.NewScanner(out)
	for lines.Scan() {
		words := strings.Fields(lines.Text())
		if len(words) < 2 {
			continue
		}
		switch words[0] {
		case "inspector":
			p.inspector = words[1]
		case "clients":
			p.clients = words[1]
		case "components":
			p.components = words[1]
		case "cluster":
			return nil
		}
	}
	return errors.New(p.name + " does not start")
}

// nodeLog copies the Engine's records from the log of a server to
// demoCluster.log, with the server's name before each. It leaves out the many
// records of NATS and of the partitions, which would hide the story.
type nodeLog struct {
	log  *log.Logger
	name string
	rest []byte // the beginning of the next line
}

func (l *nodeLog) Write(b []byte) (int, error) {
	l.rest = append(l.rest, b...)
	for {
		line, rest, ok := bytes.Cut(l.rest, []byte("\n"))
		if !ok {
			return len(b), nil
		}
		if bytes.Contains(line, []byte(`msg="push: `)) {
			l.log.Printf("%s: %s", l.name, line)
		}
		l.rest = rest
	}
}

// nodesStory is a run of the story.
type nodesStory struct{ script }

// connect returns a new client of a server.
func (d *nodesStory) connect(p *nodeProcess, user, resource string) *peer.Client {
	d.say(user, "connects to "+p.name+" as "+resource)
	c := d.login(dialAddress(p.clients), user, resource)
	d.step(c.Available)
	d.settle(c)
	return c
}

// moveTo resumes the phone's session at a server.
func (d *nodesStory) moveTo(p *nodeProcess, phone *peer.Client) *peer.Client {
	phone = d.resume(dialAddress(p.clients), phone)
	d.settle(phone)
	d.say("juliet", "resumed at "+p.name)
	return phone
}

// writeToJuliet lets Romeo send a message.
func (d *nodesStory) writeToJuliet(romeo *peer.Client, text string) {
	d.say("romeo", fmt.Sprintf("writes %q", text))
	d.write(romeo, "juliet", text)
}

// receiveOn waits until Juliet's phone has received a message.
func (d *nodesStory) receiveOn(phone *peer.Client, text string) {
	d.receive(phone, text)
	d.say("juliet", fmt.Sprintf("receives %q", text))
}

// drop ends the connection of Juliet's phone, but not its session.
func (d *nodesStory) drop(phone *peer.Client) {
	d.do(phone.Drop)
	d.say("juliet", "loses the connection")
}

// waitUntilKnown waits until the servers know of the push service and of a
// client's session. The servers exchange that information once a second. A
// request to the service and its reply arrive only after that.
func (d *nodesStory) waitUntilKnown(c *peer.Client) {
	d.step(func() error {
		for d.ctx.Err() == nil {
			try, cancel := context.WithTimeout(d.ctx, 200*time.Millisecond)
			_, err := c.Request(try, "get", "push.localhost", element.New(nsDiscoInfo, "query"))
			if err == nil {
				cancel()
				return nil
			}
			<-try.Done()
			cancel()
		}
		return errors.New("the servers do not learn of each other's clients")
	})
}

// expectRing waits for a publish.
func (d *nodesStory) expectRing() {
	d.step(func() error {
		ctx, cancel := context.WithTimeout(d.ctx, time.Minute)
		defer cancel()
		p, err := d.service.Next(ctx)
		if err != nil {
			return fmt.Errorf("the phone does not ring: %w", err)
		}
		d.timeline.say("push", "the phone rings: "+p.Body+" (count "+p.Count+")")
		return nil
	})
}

func (d *nodesStory) play(first, second, third *nodeProcess) {
	d.connectService(dialAddress(third.components))
	if d.err != nil {
		return
	}
	defer d.service.Close()
	d.say("push", "push.localhost connects to "+third.name)
	phone := d.connect(first, "juliet", "phone")
	d.waitUntilKnown(phone)
	d.enablePush(phone, "n1")
	d.say("juliet", "enables push at "+first.name+
		". All servers know this before she gets the answer.")
	romeo := d.connect(second, "romeo", "orchard")
	d.waitUntilKnown(romeo)

	d.print("\nA message arrives at another server. " +
		"It is delivered to the phone, and nothing is pushed.")
	d.writeToJuliet(romeo, "But soft, what light")
	d.receiveOn(phone, "But soft, what light")
	d.settle(phone)

	d.print("\nThe phone loses its connection. " +
		"The next message rings once, at whichever server it arrives.")
	d.drop(phone)
	d.writeToJuliet(romeo, "through yonder window breaks?")
	d.expectRing()
	d.expectNoPublish(700 * time.Millisecond)

	d.print("\nThe phone connects to another server. " +
		"Its session moves there, with all missed messages.")
	phone = d.moveTo(second, phone)
	d.receiveOn(phone, "through yonder window breaks?")
	d.drop(phone)
	d.do(romeo.Close)
	romeo = d.connect(third, "romeo", "balcony")
	d.moveTo(first, phone)

	d.print("\n" + first.name + " is killed while the phone is connected to it. " +
		"Its session is lost, but the next message must ring.")
	d.do(first.kill)
	killed := time.Now()
	d.say(first.name, "is killed")
	d.writeToJuliet(romeo, "Call me but love")
	// The phone may ring more than once here. The other servers do not know
	// which messages of the last minute it has received.
	d.expectRing()
	d.say("", fmt.Sprintf("that was within %.1f s of the kill. The other servers have chosen "+
		"new leaders, and taken over.", time.Since(killed).Seconds()))
	phone = d.connect(second, "juliet", "phone")
	d.do(phone.Close)
	d.do(romeo.Close)
}
