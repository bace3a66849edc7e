package main

import (
	"slices"

	"github.com/xmpp-push/push/internal/wire/element"
)

// This file holds stanzas back while a client is inactive (XEP-0352), or sleeps
// in a busy room. session.send decides with these functions.

const nsCSI = "urn:xmpp:csi:0"

// canWait reports whether a stanza can wait until the client is active. This
// applies to presence and typing notifications.
func canWait(el *element.Element) bool {
	switch el.Name.Local {
	case "presence":
		typ := el.Get("type")
		return typ == "" || typ == "unavailable"
	case "message":
		return el.Child("", "body") == nil &&
			el.Child(nsChatStates, "") != nil && len(el.Children()) == 1
	}
	return false
}

// isUrgentPresence reports whether o is a room's presence that must not be held
// back. Such a presence tells the library that the client has joined or left a
// room. If the room has removed the client, the presence also wakes the app.
//
// A room also sends one for each new status of another client with the same
// nickname. Those would fill the queue of a hibernated session within a day.
func (sess *session) isUrgentPresence(o outgoing) bool {
	return isAboutClient(o.el) && (!o.isStatus || sess.stream != nil)
}

// maxHeld limits the stanzas held back for a connected client. For a hibernated
// session, sending them would only fill its queue, so the backlog is the limit.
const maxHeld = 1000

// holdBack keeps a stanza until the client is active again. Until then, the
// stanza is not part of stream management, so the device is not notified of it
// (rule R13). Only the latest presence and the latest typing notification of
// each sender are kept. Beyond the limit maxHeld, all stanzas are sent.
//
// Limit: A restart loses the held presence. And in a room with thousands of
// occupants, a disconnected client with a long queue misses some presences.
func (sess *session) holdBack(o outgoing) {
	sess.dropOutdated(o)
	if o.msg != nil {
		sess.acct.markAcked(o.msg)
		o.msg = nil
	}
	sess.heldBack = append(sess.heldBack, o)
	if len(sess.heldBack) > maxHeld && sess.stream != nil {
		sess.sendHeldBack()
	}
}

// dropOutdated drops the held presence or typing notification that o replaces.
func (sess *session) dropOutdated(o outgoing) {
	if outdated, ok := sess.takeHeld(o); ok {
		sess.uncount(outdated)
	}
}

// takeHeld removes and returns the held stanza with the name and sender of o.
func (sess *session) takeHeld(o outgoing) (held outgoing, ok bool) {
	i := slices.IndexFunc(sess.heldBack, func(h outgoing) bool {
		return h.el.Name == o.el.Name && h.el.Get("from") == o.el.Get("from")
	})
	if i < 0 {
		return outgoing{}, false
	}
	held = sess.heldBack[i]
	sess.heldBack = slices.Delete(sess.heldBack, i, i+1)
	return held, true
}

// sendHeldBack sends the stanzas that were held back.
func (sess *session) sendHeldBack() {
	held := sess.heldBack
	sess.heldBack = nil
	for _, o := range held {
		sess.sendHeld(o)
	}
}

// sendHeld sends a stanza that was taken out of sess.heldBack.
func (sess *session) sendHeld(o outgoing) {
	sess.release(o.claim) // addToBacklog counts the stanza again
	if sess.addToBacklog(&o) {
		sess.sendNow(o)
	}
}

// setInactive records whether the client is inactive (XEP-0352).
func (sess *session) setInactive(inactive bool) {
	sess.inactive = inactive
	if !inactive {
		sess.sendHeldBack()
	}
}

// sleepsInRoom reports whether el is a room's presence for a disconnected
// client whose queue is long. A busy room must not fill that queue, even if the
// client is not known to be inactive. A short queue still takes the presence,
// because stanzas that are held back lose their place and are not stored.
func (sess *session) sleepsInRoom(el *element.Element) bool {
	const longQueue = maxBacklog / 32
	// A presence must not overtake an older one that is held back.
	isLong := sess.backlog.total.Load() > longQueue || len(sess.heldBack) > 0
	return sess.stream == nil && isLong && isAboutOccupant(el)
}
