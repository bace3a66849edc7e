package rules

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
)

// accountServer plays a scenario on Accounts, without an Engine.
type accountServer struct {
	*story
	hooks []func(*story)
}

// play runs a scenario on Accounts, and returns it with its results. If spell
// is not nil, no address is normalised. The hooks are called before the first
// event.
func play(t *testing.T, text string, spell *speller, hooks ...func(*story)) string {
	s := newStory(t)
	s.spell = spell
	s.server = accountServer{s, hooks}
	return s.run(text)
}

func (s accountServer) begin() {
	s.sim = newSim(&s.policy, s.start)
	s.sim.prunes = true
	s.sim.facts = s.facts
	if s.hasChats {
		s.sim.chats = s.known
	}
	s.sim.answer = s.answer
	s.sim.spell = s.spell.event
	s.sim.decided = func(a *simAccount, ev push.Event, d *push.Decision) {
		s.decided(a.name, ev, d)
	}
	s.sim.effects = func(a *simAccount, e *push.Effects) { s.effects(a.name, e) }
	s.sim.sent = func(f *flight) { s.sent(&f.n) }
	s.sim.replied = func(f *flight, res push.Result) { s.replied(&f.n, res) }
	for _, user := range slices.Sorted(maps.Keys(s.stored)) {
		s.sim.account(user, s.stored[user]...)
	}
	if s.unread {
		juliet := s.spell.account("juliet")
		s.sim.account(juliet).Account = inside.OpenAccount(juliet, &s.policy)
	}
	for _, hook := range s.hooks {
		hook(s.story)
	}
}

func (s accountServer) facts(f *push.Facts) {
	f.Elsewhere = s.away
	if len(s.vetoes) > 0 {
		f.Veto = s.veto
	}
}

// known returns the host's answers. They contain only what was asked for.
func (s accountServer) known(questions []push.ChatQuestion) (answers []push.ChatAnswer) {
	for _, q := range questions {
		c := s.chats[q.Chat]
		c.Chat = q.Chat
		c.Stanza = -1
		s.told[q.Chat] = c
		s.asked(q.Chat, "settings")
		if q.Contact {
			s.asked(q.Chat, "contact")
		} else {
			c.Contact = push.FactUnknown
		}
		answers = append(answers, c)
	}
	return answers
}

func (s accountServer) time() time.Time { return s.sim.now }

func (s accountServer) advance(to time.Time) { s.sim.advance(to) }

func (s accountServer) event(ev push.Event) { s.sim.event(ev) }

func (s accountServer) endPublish(user string, k push.Key, reply push.Reply) bool {
	for _, f := range s.sim.flights {
		if f.a.name == user && f.k == k {
			f.reply = reply
			s.sim.end(f)
			return true
		}
	}
	return false
}

func (s accountServer) registrations(user string) []push.Registration {
	if a := s.sim.account(user); a.Loaded() {
		return a.Registrations()
	}
	return s.stored[user]
}

func (s accountServer) remove(user string, k push.Key) {
	a := s.sim.account(user)
	var e push.Effects
	a.Remove(k, push.ReasonRemoved, &e)
	s.sim.effects(a, &e)
	s.sim.settle(a)
}

func (s accountServer) load(user string, rs []push.Registration) {
	a := s.sim.account(user)
	var e push.Effects
	a.Load(rs, s.sim.now, &e)
	s.sim.effects(a, &e)
	s.sim.settle(a)
}

// restart keeps the sessions and the publishes in flight too, unlike that of an
// Engine.
func (s accountServer) restart(user string, keeps bool) {
	a := s.sim.account(user)
	if keeps {
		s.sim.restart(s.t, a)
		return
	}
	a.Account = inside.NewAccount(user, &s.policy, a.Registrations())
}

func (s accountServer) prune(user string) bool { return s.sim.account(user).Prune(s.sim.now) }
