package pushtest

import (
	"slices"
	"time"

	"github.com/xmpp-push/push/internal/base/guide"
	"github.com/xmpp-push/push/internal/shell/probe"
	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/wire/element"
)

// This file checks what a server keeps across ClientConfig.Restart.

// checkRestart restarts the server while Juliet's phone sleeps, Mercutio's app
// is open, and an alert for the nurse waits for a busy push service. One
// mistake can harm all three, so the check names only the first cause.
func checkRestart(c *check) {
	if c.clients.cfg.Restart == nil {
		c.skip("ClientConfig.Restart is nil")
		return
	}
	app := c.logInPhone("mercutio")
	c.server.Route(c.message("mercutio", body))
	app.settle()
	var room *remoteRoom
	if c.whyNoRemoteRooms() == "" {
		room = c.joinAsGuest(c.phone)
	}

	c.logOut(c.logInPhone("nurse"))
	nurseNode := c.node("nurse", "phone")
	c.service.setFailure(nurseNode, errorPayload("wait", "resource-constraint", ""))
	c.server.Route(c.message("nurse", body))
	c.isAlerted(nurseNode, maxWait)

	began := time.Now()
	c.phone.Cut()
	c.write(app, body)
	c.rings(maxWait)
	// This alert waits for Policy.MinInterval, so the stop sends it. If it
	// leaves earlier on a slow machine, the check only misses a mistake.
	c.write(app, body)

	restarted, hasClosed := c.restart()
	c.isAlerted(nurseNode, quietTime) // the old server may have sent this try
	c.service.setFailure(nurseNode, "")
	// The wait for the next try has doubled with each failure meanwhile.
	keepsAlert := c.isAlerted(nurseNode, ackTime+2*time.Since(began))
	c.server.Route(c.message("nurse", body))
	keepsDevices := c.isAlerted(nurseNode, maxWait)

	phoneHasResumed := false
	for _, d := range c.devices {
		hasState := func(h probe.Host) bool { return h.Calls(d.bareJID()).Continued > 0 }
		hasResumed := d.reconnect()
		if hasResumed && !slices.ContainsFunc(restarted.Hosts, hasState) {
			c.hostsWithoutState = restarted.Hosts
		}
		if d == c.phone {
			phoneHasResumed = hasResumed
		}
	}
	c.server.Route(c.message("mercutio", body))
	ringsWhileOpen := c.isAlerted(c.node("mercutio", "phone"), quietTime)
	ringsTwice := c.alerted[c.node("juliet", "phone")] > 1

	switch {
	case !hasClosed:
		c.fail("the server has stopped without Host.Close, so it loses alerts or repeats them")
	case !keepsDevices && keepsAlert:
		c.story.fail(guide.Messages, "a phone gets its waiting alert, but none for a new message; "+
			"never use one ID for two messages of an account, even after a restart")
	case !keepsDevices:
		c.story.fail(guide.Registrations, "a phone stays silent until its app enables push again; "+
			"keep the registrations in a database, and not in memory")
	case !keepsAlert && slices.ContainsFunc(restarted.Engines, c.lacksKeeper):
		c.section = guide.Registrations
		c.hint("a restart loses a waiting alert, because the Store is not a push.Keeper; " +
			"implement that interface, or if your type wraps a Keeper, give it the method Unwrap")
	case !keepsAlert:
		c.hint("a restart loses a waiting alert; give Close a new context, " +
			"close the database after it, and do not set Config.Keep to KeepNone")
	case c.usesPushhost() && c.hostsWithoutState != nil:
		c.hint("a session is resumed after a restart, but the library does not know it; " +
			"store its State at the stop, and pass that to Open together with its queue")
	case c.t.Failed() || c.misusesPushhost(): // an earlier mistake can be the cause
	case ringsWhileOpen:
		c.hint("after a restart, an open app rings needlessly; " +
			"take all steps of the stop and the start, in their order")
	case ringsTwice:
		c.hint("after a restart, a sleeping phone rings needlessly; pass the replies of push " +
			"services on until Close has returned, and continue a session with its own queue")
	case phoneHasResumed:
		c.checkContinued(room)
	}
}

// checkContinued lets the phone, which has resumed its session after a restart,
// fall asleep with nothing to ring for. room is nil unless the phone is in it.
func (c *check) checkContinued(room *remoteRoom) {
	c.rings(maxWait) // the alert of the stop
	c.server.Route(c.message("juliet", `<body>Good night</body>`))
	isLatest := func(e *element.Element) bool { return peer.BodyOf(e) == "Good night" }
	if !c.phone.receivesFunc(maxWait, isLatest) {
		return
	}
	c.phone.settle()
	c.phone.Cut()
	defer c.server.Resume(c.phone) // an expiry can take long
	if c.rings(quietTime) {
		c.hint("after a restart, a phone rings for a message that it has acknowledged; " +
			"pass a stored queue only once, and with the h of the client's last acknowledgement")
		return
	}
	if room == nil {
		return
	}
	room.say("juliet", c.occupant(c.phone, "phone"))
	if c.rings(quietTime) {
		c.hint("after a restart, a phone rings for the user's own line in a room; " +
			"store a session's nicknames, or its State, again after it has joined a room")
	}
}

// restart restarts the server, and returns its new Engines and Hosts. hasClosed
// is false if the server has left its old Host open.
func (c *check) restart() (restarted probe.Created, hasClosed bool) {
	watched := probe.Watch()
	defer watched() // Restart can call Fatalf
	c.clients.cfg.Restart()
	restarted = watched()
	// If a client cannot log in now, skipping the check would hide that.
	c.clients.mayFail = false

	isClosed := func(h probe.Host) bool { return c.isUsed(h) && h.IsClosed() }
	hasClosed = !c.usesPushhost() || slices.ContainsFunc(c.started.Hosts, isClosed)
	c.started.Hosts = append(c.started.Hosts, restarted.Hosts...)
	c.started.Engines = append(c.started.Engines, restarted.Engines...)
	return restarted, hasClosed
}

// reconnect connects the client to the restarted server, and reports whether it
// has resumed its session. A server may also end its sessions when it stops.
func (c *client) reconnect() (hasResumed bool) {
	c.Cut()
	if c.session.ResumeID() != "" && c.tryLogin() == nil {
		c.settle()
		return true
	}
	c.session = nil
	c.login()
	return false
}

// lacksKeeper reports whether e is the server's Engine, and cannot store its
// pending notifications.
func (c *check) lacksKeeper(e probe.Engine) bool {
	return c.isUsed(e) && !e.(interface{ HasKeeper() bool }).HasKeeper()
}
