//go:build unix

package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/wire/element"
)

// This file wraps the client and the push service of package peer, so that an
// error stops the test.

// patience is the timeout for anything that must arrive.
const patience = time.Minute

// patiently returns a context that ends after patience.
func patiently(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

// client is a user's device.
type client struct {
	*peer.Client
	t *testing.T
}

// login connects a device. If old is not nil, its session is resumed.
func (ts *testServer) login(account string, old *client) *client {
	ts.t.Helper()
	user, domain, _ := strings.Cut(account, "@")
	login := peer.Login{
		Domain: domain, User: user, Password: "secret", Resource: rand.Text(),
		TLS: &tls.Config{RootCAs: roots, ServerName: domain},
	}
	if old != nil {
		resumed, err := old.ResumeAs(ts.dial(ts.clients), login)
		require.NoError(ts.t, err)
		return &client{Client: resumed, t: ts.t}
	}
	connected, err := peer.Connect(ts.dial(ts.clients), login)
	require.NoError(ts.t, err)
	c := &client{Client: connected, t: ts.t}
	c.send(`<presence/>`)
	c.sync()
	return c
}

func (c *client) send(format string, args ...any) {
	c.t.Helper()
	require.NoError(c.t, c.Raw(fmt.Appendf(nil, format, args...)))
}

// await returns the first stanza that matches.
func (c *client) await(what string, match func(*element.Element) bool) *element.Element {
	c.t.Helper()
	e, err := c.Receive(patiently(c.t), match)
	require.NoError(c.t, err, "waiting for %s", what)
	return e
}

// awaitMessage waits for a message or a carbon copy with the given body.
func (c *client) awaitMessage(body string) *element.Element {
	c.t.Helper()
	return c.await("message "+body, func(e *element.Element) bool { return peer.BodyOf(e) == body })
}

// iq sends a request and returns the reply.
func (c *client) iq(typ, to, payload string) *element.Element {
	c.t.Helper()
	if to != "" {
		to = " to='" + to + "'"
	}
	iq := fmt.Sprintf(`<iq type='%s' id='%s'%s>%s</iq>`, typ, rand.Text(), to, payload)
	reply, err := c.Ask(patiently(c.t), iq)
	require.NoError(c.t, err, "waiting for the reply to %s", payload)
	return reply
}

func (c *client) request(payload string) {
	c.t.Helper()
	e := c.iq("set", "", payload)
	require.Equal(c.t, "result", e.Get("type"), "%s", e)
}

// sync waits until the server has handled everything that the client has sent.
func (c *client) sync() {
	c.t.Helper()
	c.iq("get", "localhost", `<ping xmlns='urn:xmpp:ping'/>`)
}

// enablePush enables push for a node, with a secret that names the node.
func (c *client) enablePush(node string) {
	c.t.Helper()
	require.NoError(c.t, c.EnablePush(patiently(c.t), "push.localhost", node, "secret of "+node))
}

const nsSM = "urn:xmpp:sm:3"

func (c *client) enableSM() {
	c.t.Helper()
	require.NoError(c.t, c.EnableSM(patiently(c.t)))
}

// message sends a message with the given body, and waits until the server has
// handled it.
func (c *client) message(to, body string, extra ...string) {
	c.t.Helper()
	c.send(`<message type='chat' to='%s' id='%s'><body>%s</body>%s</message>`, to, body, body,
		strings.Join(extra, ""))
	c.sync()
}

// publish is a notification that the push service has received.
type publish struct {
	node, secret, body, count string
}

// pushService is a push service that is connected as a component.
type pushService struct {
	*peer.PushService
	t *testing.T
}

// connect connects the push service. Its secret is empty, because jackal does
// not store the configured one.
func (ts *testServer) connect() *pushService {
	ts.t.Helper()
	service, err := peer.ConnectService(ts.dial(ts.components), "push.localhost", "")
	require.NoError(ts.t, err)
	return &pushService{PushService: service, t: ts.t}
}

func (s *pushService) send(format string, args ...any) {
	s.t.Helper()
	stanza, err := element.Parse(fmt.Appendf(nil, format, args...))
	require.NoError(s.t, err)
	require.NoError(s.t, s.Send(stanza))
}

// next returns the next publish.
func (s *pushService) next() publish {
	s.t.Helper()
	p, err := s.Next(patiently(s.t))
	require.NoError(s.t, err, "waiting for a publish")
	return publish{node: p.Node, secret: p.Secret, body: p.Body, count: p.Count}
}

// none checks that there was no publish.
func (s *pushService) none() {
	s.t.Helper()
	ended, cancel := context.WithCancel(s.t.Context())
	cancel()
	p, err := s.Next(ended)
	require.Error(s.t, err, "unexpected publish %+v", p)
}
