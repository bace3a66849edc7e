package rules

import (
	"cmp"
	_ "embed"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
)

// This file performs the actions of a scenario.

// forms has a line for each step but "restart", which checks its own word.
// Brackets mark an optional word, and "…" allows further ones. The comment of
// TestRules has the options, and says what each step does.
//
//go:embed forms.txt
var forms string

// checkForm refuses a step that lacks a word, or has one that would be ignored.
func checkForm(verb string, args []string) error {
	for form := range strings.Lines(forms) {
		words := strings.Fields(form)
		most := len(words) - 1
		least := most - strings.Count(form, "[")
		isTooLong := len(args) > most && !strings.Contains(form, "…")
		if words[0] == verb && (len(args) < least || isTooLong) {
			return fmt.Errorf("write %q", strings.TrimSpace(form))
		}
	}
	return nil
}

// happen performs one action.
func (s *story) happen(verb string, args []string) error {
	args, opts := options(args)
	if err := checkForm(verb, args); err != nil {
		return err
	}
	user := s.spell.account(cmp.Or(opts["user"], "juliet"))
	session := func() push.SessionID {
		return push.SessionID{Account: cmp.Or(s.users[args[0]], user), ID: args[0]}
	}
	inRoom := map[string]push.Fact{"yes": push.FactYes, "no": push.FactNo}[opts["inroom"]]
	switch verb {
	case "later":
	case "open":
		s.users[args[0]] = user
		s.raise(push.SessionOpen{
			Session: session(), JID: user + "/" + args[0], Client: opts["client"],
		})
	case "restored":
		s.users[args[0]] = user
		e := push.SessionRestored{
			Session: session(), JID: user + "/" + args[0], Client: opts["client"],
			Superseded: opts["superseded"] != "", Hibernated: opts["hibernated"] != "",
			Extended: opts["extended"] != "", InRoom: inRoom,
		}
		if len(args) > 1 {
			e.IsBound = true
			e.Bound = key(args[1])
		}
		s.raise(e)
	case "close":
		s.raise(push.SessionClose{Session: session()})
	case "enable":
		s.raise(push.PushEnable{
			Session: session(), Key: key(args[1]), Options: fields(opts), Wishes: s.wishes,
		})
	case "operator":
		client := opts["client"]
		delete(opts, "client") // the others are publish options
		s.raise(push.PushEnable{
			Session: push.SessionID{Account: user}, Key: key(args[0]), Options: fields(opts),
			Client: client,
		})
	case "disable":
		s.raise(push.PushDisable{Session: session(), Key: key(args[1])})
	case "delayed":
		id := session()
		s.raise(push.AckDelayed{Session: id, Stanzas: s.parse(id.Account, args[1:])})
	case "acknowledged":
		s.raise(push.Acknowledged{Session: session(), IDs: args[1:]})
	case "active":
		s.raise(push.SessionActive{Session: session()})
	case "presence":
		s.raise(push.SessionPresence{
			Session: session(), Away: args[1] == "away", DoNotDisturb: args[1] == "dnd",
		})
	case "displayed":
		s.raise(push.Displayed{
			Account: user, Chat: args[0], UpTo: strings.Join(args[1:], " "),
			Session: opts["session"],
		})
	case "changed":
		maps.DeleteFunc(s.told, func(chat string, _ push.ChatAnswer) bool {
			return len(args) == 0 || chat == args[0]
		})
		s.raise(push.ChatChanged{
			Account: user, Chat: strings.Join(args, " "), Answered: opts["answered"] != "",
		})
	case "hibernate":
		id := session()
		s.raise(push.HibernationStart{
			Session: id, Stanzas: s.parse(id.Account, args[1:]), InRoom: inRoom,
		})
	case "queued":
		id := session()
		s.raise(push.StanzaQueued{Session: id, Stanza: s.parse(id.Account, args[1:])[0]})
	case "resume":
		s.raise(push.HibernationEnd{Session: session()})
	case "archived":
		s.raise(push.ArchiveAdded{Account: user, Stanza: s.parse(user, args)[0]})
	case "unarchived":
		s.raise(push.ArchiveAdded{Account: user, Stanza: s.parse(user, args)[0], NotArchived: true})
	case "offline":
		s.raise(push.Offline{Account: user, Stanza: s.parse(user, args)[0]})
	case "room", "groupchat":
		var joined []string
		if opts["joined"] != "" {
			joined = strings.Split(opts["joined"], ",")
		}
		s.raise(push.RoomMessage{Account: user, Joined: joined, Stanza: s.parse(user, args)[0]})
	case "ping":
		s.raise(push.Ping{Account: user, Registrations: keys(args)})
	case "revoked":
		s.raise(push.AffiliationNone{Account: user, Key: key(args[0])})
	case "removed":
		s.raise(push.AccountRemoved{Account: user})
	default:
		return s.control(verb, user, args, opts)
	}
	return nil
}

// raise passes an event to the server.
func (s *story) raise(ev push.Event) {
	require.NoError(s.t, push.CheckEvent(ev), "an Engine refuses this event")
	s.server.event(ev)
}

// control performs an action that is not an event.
func (s *story) control(verb, user string, args []string, opts map[string]string) error {
	switch verb {
	case "answers":
		service := ""
		// Limit: In "answers none lost", the first word counts as a device.
		if len(args) > 1 && !strings.HasPrefix(args[0], "veto:") {
			service = args[0]
			args = args[1:]
		}
		s.answers[service] = strings.Join(args, " ")
		_, _, err := s.reply(strings.TrimPrefix(s.answers[service], "all-"))
		return err
	case "answer":
		reply, _, err := s.reply(args[1])
		if err != nil {
			return err
		}
		if !s.server.endPublish(user, key(args[0]), reply) {
			return fmt.Errorf("no publish is in flight")
		}
	case "veto":
		s.vetoes[args[0]] = strings.Join(args[1:], " ")
	case "elsewhere":
		s.away = keys(args)
	case "remove":
		s.server.remove(user, key(args[0]))
	case "load":
		s.server.load(user, s.server.registrations(user))
	case "reload":
		s.reload(user, keys(args), opts["disabled"])
	case "restart":
		if len(args) > 0 && !slices.Equal(args, []string{"bare"}) {
			return fmt.Errorf(`only the word "bare" can follow "restart"`)
		}
		clear(s.told)
		s.server.restart(user, len(args) == 0)
	case "flush":
		s.account(user).Flush(s.sim.now)
	case "prune":
		idle := "account stays in memory"
		if s.server.prune(user) {
			idle = "account can leave memory"
		}
		s.print(user, "%s", idle)
	default:
		return fmt.Errorf("unknown action; the comment of TestRules lists the steps")
	}
	return nil
}

// account returns the Account for an action that an Engine does not have.
func (s *story) account(user string) inside.Account {
	require.NotNil(s.t, s.sim, `an Engine has no such action; add a line "alone WHY"`)
	return s.sim.account(user).Account
}

// reload leaves the Store with the registrations ks, as another node might. If
// disabled is "no", it enables them. Another value that is not empty disables
// them.
func (s *story) reload(user string, ks []push.Key, disabled string) {
	now := s.server.time()
	var rs []push.Registration
	for _, k := range ks {
		r := push.Registration{Account: user, Key: k, Enabled: now}
		for _, old := range s.server.registrations(user) {
			if old.Key == k {
				r = old
			}
		}
		if disabled == "no" {
			r.Health = push.Health{}
		} else if disabled != "" {
			r.Health.Disabled = now
		}
		rs = append(rs, r)
	}
	s.server.load(user, rs)
}
