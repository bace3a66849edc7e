package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/words"
	"github.com/xmpp-push/push/internal/system/textfile"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/wire/element"
)

// This file contains what both demos share: a script takes the steps of their
// clients, and a timeline prints what happens.

// A script runs the steps of a demo. Like a bufio.Writer, it keeps the first
// error, and its methods do nothing after that. So a story can be written as a
// list of steps, and has to check err only at its end.
type script struct {
	ctx      context.Context
	timeline *timeline
	slowdown time.Duration     // see demoConfig
	service  *peer.PushService // set by connectService
	err      error
}

// A dialer opens a connection to a server.
type dialer func() (net.Conn, error)

// dialAddress returns the dialer for a TCP address.
func dialAddress(addr string) dialer {
	return func() (net.Conn, error) { return net.Dial("tcp", addr) }
}

// step calls f, unless an earlier step has failed.
func (s *script) step(f func() error) {
	if s.err == nil {
		s.err = f()
	}
}

// do is like step, for a function that cannot fail.
func (s *script) do(f func()) {
	if s.err == nil {
		f()
	}
}

// print prints a text of the story.
func (s *script) print(text string) {
	s.do(func() { s.timeline.print(text) })
}

// say adds to the trace what a user or a push service does.
func (s *script) say(who, what string) {
	s.do(func() { s.timeline.say(who, what) })
}

// withConnection is a step that opens a connection, and passes it to f.
func (s *script) withConnection(dial dialer, f func(net.Conn) error) {
	s.step(func() error {
		conn, err := dial()
		if err != nil {
			return err
		}
		return f(conn)
	})
}

// login returns a new client with stream management.
func (s *script) login(dial dialer, user, resource string) (c *peer.Client) {
	s.withConnection(dial, func(conn net.Conn) (err error) {
		c, err = peer.Connect(conn, peer.Login{
			Domain: "localhost", User: user, Password: "demo", Resource: resource, Resumable: true,
		})
		return err
	})
	return c
}

// resume returns a client that continues the session of old.
func (s *script) resume(dial dialer, old *peer.Client) (c *peer.Client) {
	s.withConnection(dial, func(conn net.Conn) (err error) {
		c, err = old.Resume(conn)
		return err
	})
	return c
}

// connectService connects the push service push.localhost.
func (s *script) connectService(dial dialer) {
	s.withConnection(dial, func(conn net.Conn) (err error) {
		s.service, err = peer.ConnectService(conn, "push.localhost", "demo")
		return err
	})
}

// enablePush enables push for a client, at the service of connectService.
func (s *script) enablePush(c *peer.Client, node string) {
	s.step(func() error { return c.EnablePush(s.ctx, "push.localhost", node, "s3cret") })
}

// send lets a client send a stanza.
func (s *script) send(c *peer.Client, st *element.Element) {
	s.step(func() error { return c.Send(st) })
}

// write lets a client write to the account with the given name.
func (s *script) write(c *peer.Client, to, text string) {
	s.step(func() error {
		_, err := c.Chat(to+"@localhost", text)
		return err
	})
}

// receive waits until a client has received messages with the given texts.
func (s *script) receive(c *peer.Client, texts ...string) {
	for _, text := range texts {
		s.step(func() error { return c.Body(s.ctx, text) })
	}
}

// settle waits until a client and its server have acknowledged all stanzas.
func (s *script) settle(c *peer.Client) {
	s.step(func() error { return c.Settle(s.ctx) })
}

// expectNoPublish checks that nothing is published for the given duration.
func (s *script) expectNoPublish(duration time.Duration) {
	s.step(func() error {
		ctx, cancel := context.WithTimeout(s.ctx, s.slowdown*duration)
		defer cancel()
		if p, err := s.service.Next(ctx); err == nil {
			return fmt.Errorf("unexpected publish to %s", p.Node)
		}
		return s.ctx.Err()
	})
}

// timeline prints the story of the demo, and a trace of the push Engine's work:
// events, decisions with their reasons, and publishes.
type timeline struct {
	mu     sync.Mutex
	out    io.Writer
	start  time.Time
	colour bool
	// brief is set if the trace is left out.
	brief bool
	// sessions contains the full JID of each push.SessionID.
	sessions sync.Map
}

func newTimeline(w io.Writer) *timeline {
	colour := textfile.IsTerminal(w) && os.Getenv("NO_COLOR") == ""
	return &timeline{out: w, start: time.Now(), colour: colour}
}

const (
	bold   = "1"
	dim    = "2"
	red    = "31"
	green  = "32"
	yellow = "33"
	blue   = "36"
)

// paint colours s, if the output is a terminal. s must already be padded.
func (t *timeline) paint(colour, s string) string {
	if !t.colour || colour == "" {
		return s
	}
	return "\x1b[" + colour + "m" + s + "\x1b[0m"
}

func (t *timeline) print(s string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	fmt.Fprintln(t.out, s)
}

// line prints a line of the trace: the time, an event, the node of a
// registration, and further text.
func (t *timeline) line(event, node, text string) {
	if !t.brief {
		at := t.paint(dim, fmt.Sprintf("%6.2f", time.Since(t.start).Seconds()))
		t.print(fmt.Sprintf("%s  %-17s %-8s %s", at, event, node, text))
	}
}

// chapter prints a heading.
func (t *timeline) chapter(title string) {
	t.print("\n" + t.paint(bold, title))
	if !t.brief {
		t.print(t.paint(dim, "second  who, or event     device   notified? why"))
	}
}

// unexpected prints why a demo has failed.
func (t *timeline) unexpected(err error) {
	t.print(t.paint(red, "\nUnexpected result: ") + err.Error())
}

// rowFormat has the columns of the story.
const rowFormat = "%-37s%-11s%s"

// row prints a step of the story: what happens, what the phone does, and why.
func (t *timeline) row(what, phone, why string) {
	colour := map[string]string{phoneRings: green, phoneWakes: blue}[phone]
	t.print(fmt.Sprintf(rowFormat, "  "+what, t.paint(colour, fmt.Sprintf("%-11s", phone)), why))
}

// say adds to the trace what a user or a push service does.
func (t *timeline) say(who, what string) {
	t.line(t.paint(blue, fmt.Sprintf("%-17s", who)), "", what)
}

// ring prints what a phone does when its push service receives p. It accepts
// the publish; see peer.PushService.Answer.
func (t *timeline) ring(p peer.Publish) (errorType, condition string) {
	what := "wakes up silently"
	if p.Alert {
		what = t.paint(green, fmt.Sprintf("RINGS, and shows %q", p.Body))
	}
	t.print(time.Now().Format(time.TimeOnly) + "  " + p.Node + "'s phone " + what)
	return "", ""
}

// observer returns the Observer that prints the timeline.
func (t *timeline) observer() *push.Observer {
	return &push.Observer{
		Decided:  t.decided,
		Affected: func(_ string, _ time.Time, e *push.Effects) { t.effects(e) },
		Sent:     t.sent,
		Replied:  t.replied,
	}
}

func (t *timeline) decided(
	_ uint64, _ time.Time, ev push.Event, d *push.Decision, _ time.Duration,
) {
	switch ev := ev.(type) {
	case push.SessionOpen:
		t.sessions.Store(ev.Session, ev.JID)
		t.line(ev.Name(), "", t.paint(dim, ev.JID))
	case push.SessionClose:
		jid, _ := t.sessions.LoadAndDelete(ev.Session)
		t.line(ev.Name(), "", t.paint(dim, fmt.Sprint(jid)))
	case push.Displayed:
		t.line(ev.Name(), "", t.paint(dim, ev.Account+" has read the chat with "+ev.Chat))
	}
	for _, v := range d.Verdicts {
		answer := "no"
		colour := dim
		if v.Notify {
			answer = v.Class.String()
			colour = green
		}
		text := fmt.Sprintf("%-9s %s", answer, v.Reason.Sentence())
		t.line(ev.Name(), v.Node, t.paint(colour, text))
	}
	t.effects(&d.Effects)
}

func (t *timeline) sent(_ time.Time, n *push.Notification) {
	text := fmt.Sprintf("to %s: %s, %s", n.Service, n.Class, words.Plural(n.Count, "stanza"))
	if n.Unread > 0 {
		text += fmt.Sprintf(", message-count %d", n.Unread)
	}
	if n.Try > 1 {
		text += fmt.Sprintf(", try %d", n.Try)
	}
	t.line(t.paint(yellow, fmt.Sprintf("%-17s", "PUBLISH")), n.Node, text)
}

func (t *timeline) replied(
	_ time.Time, n *push.Notification, r push.Reply, res push.Result, _ time.Duration,
) {
	if !r.OK() {
		t.line("  answer", n.Node, t.paint(red, r.Type+"/"+r.Condition)+": "+res.Outcome.String())
	}
}

func (t *timeline) effects(e *push.Effects) {
	for _, c := range e.Changes {
		text := fmt.Sprintf("%s: %s", c.Kind, c.Reason.Sentence())
		if c.Detail != "" {
			text += " (" + c.Detail + ")"
		}
		t.line("  registration", c.Node, text)
	}
	for _, d := range e.Drops {
		count := words.Plural(d.Count, "stanza")
		t.line("  dropped", d.Node, fmt.Sprintf("%s, %s: %s", d.Class, count, d.Reason.Sentence()))
	}
	for _, a := range e.Advice {
		keep := "for the normal time again"
		if a.Timeout > 0 {
			keep = "for up to " + strings.TrimSuffix(a.Timeout.String(), "0m0s")
		}
		t.line("  resumable", "", fmt.Sprintf("%s: %s", keep, a.Reason.Sentence()))
	}
}
