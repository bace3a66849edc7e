package pushtest

import (
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push/internal/element"
)

// This file compares the publishes of a scenario with the expected ones.

// awaitPushes reports whether s.pushes has n publishes within the given time.
func (s *story) awaitPushes(n int, limit time.Duration) bool {
	timeout := time.After(limit)
	for {
		s.mu.Lock()
		enough := len(s.pushes) >= n
		s.mu.Unlock()
		if enough {
			return true
		}
		select {
		case <-s.pushed:
		case <-timeout:
			return false
		}
	}
}

// takePushes returns s.pushes and empties it.
func (s *story) takePushes() []*element.Element {
	s.mu.Lock()
	defer s.mu.Unlock()
	pushed := s.pushes
	s.pushes = nil
	return pushed
}

// A ping is a notification as the scenarios see it.
type ping struct {
	node    string
	isAlert bool // whether the user sees it
}

// An expectation is a ping that the server must or may send.
type expectation struct {
	ping
	isOptional bool
}

// alert expects a visible notification for a device of Juliet.
func (s *story) alert(resource string) expectation { return s.alertOf("juliet", resource) }

// alertOf is like alert, for any account.
func (s *story) alertOf(account, resource string) expectation {
	return expectation{ping: ping{node: s.node(account, resource), isAlert: true}}
}

// silent expects a silent notification for a device of Juliet.
func (s *story) silent(resource string) expectation {
	return expectation{ping: ping{node: s.node("juliet", resource)}}
}

// pingOf returns the ping in a publish.
func pingOf(iq *element.Element) ping {
	fields := iq.Find("notification").Find("x").Children()
	hasBody := slices.ContainsFunc(fields, func(f *element.Element) bool {
		return f.Get("var") == "last-message-body"
	})
	return ping{node: iq.Find("publish").Get("node"), isAlert: hasBody}
}

func (p ping) String() string {
	if p.isAlert {
		return "alert to " + p.node
	}
	return "silent push to " + p.node
}

// wantPushes checks that exactly the expected notifications were sent since the
// last call.
//
// The argument when can end with a hint in parentheses. It is reported with
// missing notifications, or with unexpected ones if none was required.
func (s *story) wantPushes(when string, want ...expectation) {
	s.Helper()
	when, hint := s.cutHint(when)
	required := 0
	for _, w := range want {
		if !w.isOptional {
			required++
		}
	}
	s.awaitPushes(required, maxWait)
	time.Sleep(quietTime)

	got := make(map[ping]int)
	for _, iq := range s.takePushes() {
		got[pingOf(iq)]++
	}
	for _, w := range want {
		switch {
		case got[w.ping] > 0:
			got[w.ping]--
		case !w.isOptional:
			s.wrongPushes = true
			s.Errorf("%s: %s: no %s%s", s.name, when, w.ping, hint)
		}
	}
	if required > 0 {
		hint = ""
	}
	for p, count := range got {
		if count > 0 {
			s.wrongPushes = true
			s.Errorf("%s: %s: unexpected %s%s", s.name, when, p, hint)
		}
	}
}

// cutHint splits the argument of wantPushes. Most hints name events, which a
// server with package pushhost does not raise. Such a server gets its advice
// from explain.
func (s *story) cutHint(text string) (when, hint string) {
	when, _, _ = strings.Cut(text, " (")
	hint = text[len(when):]
	if s.usesPushhost() && (!strings.Contains(hint, "Router") || s.misusesPushhost()) {
		return when, ""
	}
	return when, hint
}
