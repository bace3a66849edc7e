package rules

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// This file answers for the host and the push services of a scenario.

// veto returns the host's veto of a stanza, or "".
func (s *story) veto(r *push.Registration, st push.Stanza) string {
	return cmp.Or(s.vetoes[label(r.Key)], s.vetoes[st.ID])
}

// asked prints a question to the host, if the scenario describes the chat.
func (s *story) asked(chat, about string) {
	if _, ok := s.chats[chat]; ok {
		s.print(s.spell.account("juliet"), "host is asked about %s: %s", chat, about)
	}
}

// answerText returns the argument of the action "answers" that applies to n.
func (s *story) answerText(n *push.Notification) string {
	return cmp.Or(s.answers[label(n.Key)], s.answers[n.Service], s.answers[""])
}

// answer returns the reply to a publish, and its delay.
func (s *story) answer(n *push.Notification) (push.Reply, time.Duration) {
	text, all := strings.CutPrefix(s.answerText(n), "all-")
	reply, delay, _ := s.reply(text) // the step "answers" has checked it
	if reply.NotBefore.IsZero() {
		return reply, delay
	}
	if (all || n.Class < push.ClassUrgent) && s.server.time().Before(reply.NotBefore) {
		return reply, delay
	}
	return push.Reply{}, 0
}

// errorTypes are the types of a stanza error (RFC 6120 §8.3.2).
var errorTypes = []string{"auth", "cancel", "continue", "modify", "wait"}

// reply parses a reply and its delay.
func (s *story) reply(text string) (push.Reply, time.Duration, error) {
	rest, accepted, ok := strings.Cut(text, "+")
	if ok && strings.Trim(accepted, "12345678") == "" {
		reply, delay, err := s.reply(rest)
		for _, part := range accepted {
			reply.Accepted[part-'1'] = true
		}
		return reply, delay, err
	}
	switch text {
	case "ok":
		return push.Reply{}, 0, nil
	case "none", "undecided":
		return push.Reply{Missing: true}, cmp.Or(s.policy.ReplyTimeout, 30*time.Second), nil
	case "lost":
		return push.Reply{Missing: true}, 0, nil
	case "not-reached":
		return push.Reply{Missing: true, Failure: push.ErrNotReached}, 0, nil
	case "no-way-back":
		return push.Reply{Missing: true, Failure: push.ErrNoWayBack}, 0, nil
	}
	if why, ok := strings.CutPrefix(text, "veto:"); ok {
		return push.Reply{Vetoed: why}, 0, nil
	}
	if after, ok := strings.CutPrefix(text, "quiet-until:"); ok {
		over, err := time.ParseDuration(after)
		return push.Reply{Vetoed: "not now", NotBefore: s.start.Add(over)}, 0, err
	}
	typ, condition, ok := strings.Cut(text, "/")
	if !ok || !slices.Contains(errorTypes, typ) || strings.ContainsAny(text, " +") {
		return push.Reply{}, 0, fmt.Errorf(`unknown reply %q; write "TYPE/CONDITION"`, text)
	}
	return push.Reply{Type: typ, Condition: condition}, 0, nil
}
