package main

import (
	"context"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/wire/element"
)

// This file pings clients without stream management (XEP-0199 §4.1). If such a
// client hangs, its device is notified only when its session ends.

// pingTimeout is how long a client with push may stay silent after a ping.
const pingTimeout = time.Minute

// ping pings the client, unless an earlier ping is unanswered. Any element of
// the client counts as an answer, and shows package pushhost that the earlier
// messages have arrived. The account's mutex must be held.
func (sess *session) ping() {
	if sess.pingTimer != nil {
		return
	}
	sess.startPingTimer()
	iq := element.New("", "iq",
		"type", "get", "id", newID(), "from", sess.acct.srv.domain, "to", sess.jid.String())
	sess.sendNew(iq.Add(element.New(nsPing, "ping")))
}

// startPingTimer ends a session with push unless its client answers in time. A
// script that only listens never answers. It can stay, because the end of its
// session would notify no device. The account's mutex must be held.
func (sess *session) startPingTimer() {
	s := sess.acct.srv
	var timer *time.Timer
	isUnanswered := func() bool { return sess.pingTimer == timer }
	expire := func() {
		usesPush, err := sess.usesPush()
		switch {
		case err != nil: // for example in a cluster's outage; ask again later
			sess.acct.mu.Lock()
			defer sess.acct.mu.Unlock()
			if isUnanswered() {
				timer.Reset(pingTimeout)
			}
		case usesPush:
			sess.endIf("the end of a session", "connection-timeout", isUnanswered)
		}
	}
	timer = time.AfterFunc(pingTimeout, func() { s.runSafely("an unanswered ping", expire) })
	sess.pingTimer = timer
}

// stopPingTimer stops waiting for an answer. The account's mutex must be held.
func (sess *session) stopPingTimer() {
	if sess.pingTimer != nil {
		sess.pingTimer.Stop()
		sess.pingTimer = nil
	}
}

// needsPing reports whether a stanza is important enough to check its arrival.
// An IQ is not, because a woken app could no longer get it.
func needsPing(st *element.Element) bool {
	return st.Name.Local != "iq" && !canWait(st) && !isTyping(st)
}

// usesPush reports whether the session is that of a device with push. Only the
// Engine knows, because some apps enable push just at their first login. The
// account's mutex must not be held.
func (sess *session) usesPush() (bool, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	id := sess.push.ID()
	status, err := sess.acct.srv.push.engine.Inspect(ctx, id.Account)
	if err != nil {
		return false, err
	}
	hasDevice := func(s push.SessionStatus) bool {
		return s.ID == id.ID && (s.IsBound || s.Superseded)
	}
	return slices.ContainsFunc(status.Sessions, hasDevice), nil
}
