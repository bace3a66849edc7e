package rules

import (
	"bytes"
	"cmp"
	"encoding/json"
	"encoding/xml"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// This file reads the lines of a scenario, and performs their actions.

// story is the state of a running scenario.
type story struct {
	t       *testing.T
	sim     *sim
	policy  Policy
	start   time.Time
	out     strings.Builder
	lineAt  time.Time // time of the current line
	stored  map[string][]Registration
	users   map[string]string // account of each session
	stanzas map[string]string
	xml     map[string]string // parsed XML, by account and ID
	vectors *vectors
	answers map[string]string // replies by push service; "" applies to all others
	vetoes  map[string]string
	away    []Key
	wishes  *wishes.Wishes
	chats   map[string]ChatAnswer
	told    map[string]ChatAnswer // the host's answers to questions
	replies bool
	unread  bool // juliet's registrations have not been read
	spell   *speller
	hooks   []func(*story)
}

// play runs a scenario, and returns it with its results, both as text and as
// test vectors. If spell is not nil, no address is normalised. The hooks are
// called before the first event.
func play(t *testing.T, text string, spell *speller, hooks ...func(*story)) (string, *vectors) {
	s := &story{
		t: t, spell: spell, hooks: hooks, start: newYear,
		stored: map[string][]Registration{}, users: map[string]string{},
		stanzas: map[string]string{}, xml: map[string]string{},
		answers: map[string]string{"": "ok"}, vetoes: map[string]string{},
		chats: map[string]ChatAnswer{}, told: map[string]ChatAnswer{},
	}
	s.lineAt = s.start
	s.vectors = newVectors(s)
	var before string // lines such as comments, which follow the results of the previous line
	for i, line := range strings.Split(strings.TrimSuffix(text, "\n"), "\n") {
		if strings.HasPrefix(line, " ") {
			continue // a result of the previous run
		}
		before += line + "\n"
		if line == "" || line[0] == '#' {
			continue
		}
		if err := s.line(line, before); err != nil {
			t.Fatalf("line %d: %s: %v", i+1, line, err)
		}
		if timed(line) {
			before = ""
		}
	}
	return s.out.String() + before, s.vectors
}

// timed reports whether a line begins with a time.
func timed(line string) bool { return line[0] >= '0' && line[0] <= '9' }

// line runs one line. shown is the line with the preceding lines that have no
// time.
func (s *story) line(line, shown string) error {
	words := strings.Fields(line)
	if s.sim != nil && (words[0] == "policy" || words[0] == "stored") {
		return fmt.Errorf("this line must come before the first event")
	}
	switch words[0] {
	case "policy":
		return s.setPolicy(words[1:])
	case "stanza":
		s.stanzas[words[1]] = strings.TrimSpace(strings.SplitN(line, words[1], 2)[1])
		return nil
	case "stored":
		return s.store(words[1:])
	case "show":
		s.replies = true
		return nil
	case "unread":
		s.unread = true
		return nil
	}
	switch words[0] {
	case "wishes":
		s.wishes = new(wishes.Wishes)
		return json.Unmarshal([]byte(strings.Join(words[1:], " ")), s.wishes)
	case "chat":
		c := ChatAnswer{Stanza: -1, Chat: words[1], Failed: words[2] == "fails"}
		s.chats[c.Chat] = c
		if c.Failed {
			return nil
		}
		err := json.Unmarshal([]byte(strings.Join(words[2:], " ")), &c.ChatInfo)
		s.chats[c.Chat] = c
		return err
	}
	after, err := time.ParseDuration(words[0])
	if err != nil {
		return err
	}
	if s.sim == nil {
		if err := s.policy.Validate(); err != nil {
			return err
		}
		s.sim = newSim(&s.policy, s.start)
		s.sim.facts = s.facts
		s.sim.chats = s.known
		s.sim.answer = s.answer
		s.sim.before = s.again
		s.sim.decided = s.decided
		s.sim.effects = s.effects
		s.sim.spell = s.spell.event
		s.sim.sent = s.sent
		s.sim.replied = s.replied
		for user, rs := range s.stored {
			s.sim.account(user, rs...)
		}
		if s.unread {
			juliet := s.spell.account("juliet")
			s.sim.account(juliet).Account = OpenAccount(juliet, &s.policy)
		}
		slices.SortFunc(s.sim.accounts, func(a, b *simAccount) int {
			return cmp.Compare(a.name, b.name)
		})
		s.vectors.begin()
		for _, hook := range s.hooks {
			hook(s)
		}
	}
	at := s.start.Add(after)
	if at.Before(s.lineAt) {
		return fmt.Errorf("earlier than the line before")
	}
	s.sim.advance(at) // print the results of the previous line
	s.vectors.line(words[1])
	s.out.WriteString(shown)
	s.lineAt = at
	return s.happen(words[1], words[2:])
}

// happen performs one action.
func (s *story) happen(verb string, args []string) error {
	args, opts := options(args)
	user := s.spell.account(cmp.Or(opts["user"], "juliet"))
	session := func() SessionID {
		return SessionID{Account: cmp.Or(s.users[args[0]], user), ID: args[0]}
	}
	inRoom := map[string]Fact{"yes": FactYes, "no": FactNo}[opts["inroom"]]
	var e Effects
	switch verb {
	case "later":
	case "open":
		s.users[args[0]] = user
		s.sim.event(SessionOpen{
			Session: session(), JID: user + "/" + args[0], Client: opts["client"],
		})
	case "restored":
		s.users[args[0]] = user
		e := SessionRestored{
			Session: session(), JID: user + "/" + args[0], Client: opts["client"],
			Superseded: opts["superseded"] != "", Hibernated: opts["hibernated"] != "",
			Extended: opts["extended"] != "", InRoom: inRoom,
		}
		if e.IsBound = len(args) > 1; e.IsBound {
			e.Bound = key(args[1])
		}
		s.sim.event(e)
	case "close":
		s.sim.event(SessionClose{Session: session()})
	case "enable":
		s.sim.event(PushEnable{
			Session: session(), Key: key(args[1]), Options: fields(opts), Wishes: s.wishes,
		})
	case "operator":
		s.sim.event(PushEnable{
			Session: SessionID{Account: user}, Key: key(args[0]), Options: fields(opts),
		})
	case "disable":
		s.sim.event(PushDisable{Session: session(), Key: key(args[1])})
	case "delayed":
		id := session()
		s.sim.event(AckDelayed{Session: id, Stanzas: s.parse(id.Account, args[1:])})
	case "acknowledged":
		s.sim.event(Acknowledged{Session: session(), IDs: args[1:]})
	case "active":
		s.sim.event(SessionActive{Session: session()})
	case "presence":
		s.sim.event(SessionPresence{
			Session: session(), Away: args[1] == "away", DoNotDisturb: args[1] == "dnd",
		})
	case "displayed":
		s.sim.event(Displayed{
			Account: user, Chat: args[0], UpTo: strings.Join(args[1:], " "),
			Session: opts["session"],
		})
	case "changed":
		maps.DeleteFunc(s.told, func(chat string, _ ChatAnswer) bool {
			return len(args) == 0 || chat == args[0]
		})
		s.sim.event(ChatChanged{Account: user, Chat: strings.Join(args, " ")})
	case "hibernate":
		id := session()
		s.sim.event(HibernationStart{
			Session: id, Stanzas: s.parse(id.Account, args[1:]), InRoom: inRoom,
		})
	case "queued":
		id := session()
		s.sim.event(StanzaQueued{Session: id, Stanza: s.parse(id.Account, args[1:])[0]})
	case "resume":
		s.sim.event(HibernationEnd{Session: session()})
	case "archived":
		s.sim.event(ArchiveAdded{Account: user, Stanza: s.parse(user, args)[0]})
	case "unarchived":
		s.sim.event(ArchiveAdded{Account: user, Stanza: s.parse(user, args)[0], NotArchived: true})
	case "offline":
		s.sim.event(Offline{Account: user, Stanza: s.parse(user, args)[0]})
	case "room":
		var joined []string
		if opts["joined"] != "" {
			joined = strings.Split(opts["joined"], ",")
		}
		s.sim.event(RoomMessage{Account: user, Joined: joined, Stanza: s.parse(user, args)[0]})
	case "groupchat":
		s.sim.event(Groupchat{Account: user, Stanza: s.parse(user, args)[0]})
	case "ping":
		s.sim.event(Ping{Account: user, Registrations: keys(args)})
	case "revoked":
		s.sim.event(AffiliationNone{Account: user, Key: key(args[0])})
	case "removed":
		s.sim.event(AccountRemoved{Account: user})

	case "answers":
		service := ""
		if len(args) > 1 && !strings.Contains(args[0], ":") {
			service, args = args[0], args[1:]
		}
		s.answers[service] = strings.Join(args, " ")
	case "answer":
		i := slices.IndexFunc(s.sim.flights, func(f *flight) bool {
			return f.a.name == user && f.k == key(args[0])
		})
		if i < 0 {
			return fmt.Errorf("no publish is in flight")
		}
		f := s.sim.flights[i]
		f.reply, _ = s.reply(args[1])
		s.sim.end(f)
	case "veto":
		s.vetoes[args[0]] = strings.Join(args[1:], " ")
	case "elsewhere":
		s.away = keys(args)

	case "remove":
		a := s.sim.account(user)
		found := a.Remove(key(args[0]), ReasonRemoved, &e)
		s.sim.effects(a, &e)
		if !found {
			s.print(user, "there is none")
		}
	case "load":
		a := s.sim.account(user)
		a.Load(s.stored[user], s.sim.now, &e)
		s.sim.effects(a, &e)
		s.sim.settle(a)
	case "reload":
		a := s.sim.account(user)
		var rs []Registration
		for _, k := range keys(args) {
			r := Registration{Account: user, Key: k, Enabled: s.sim.now}
			for _, old := range a.Registrations() {
				if old.Key == k {
					r = old
				}
			}
			if opts["disabled"] != "" {
				r.Health.Disabled = s.sim.now
			}
			rs = append(rs, r)
		}
		a.Load(rs, s.sim.now, &e)
		s.sim.effects(a, &e)
	case "restart":
		a := s.sim.account(user)
		clear(s.told)
		if len(args) > 0 { // only the registrations are restored
			a.Account = NewAccount(a.name, &s.policy, a.Registrations())
			break
		}
		s.sim.restart(s.t, a)
	case "flush":
		s.sim.account(user).Flush(s.sim.now)
	case "abandon":
		a := s.sim.account(user)
		//lint:ignore SA1019 The method has to keep working.
		a.Abandon(ReasonClosed, &e)
		s.sim.effects(a, &e)
	case "prune":
		idle := "not idle"
		if s.sim.account(user).Prune(s.sim.now) {
			idle = "idle"
		}
		s.print(user, "%s", idle)
	default:
		return fmt.Errorf("unknown action")
	}
	return nil
}

func options(args []string) (rest []string, opts map[string]string) {
	opts = map[string]string{}
	for _, a := range args {
		if k, v, ok := strings.Cut(a, "="); ok {
			opts[k] = v
		} else {
			rest = append(rest, a)
		}
	}
	return rest, opts
}

func key(label string) Key {
	node, service, _ := strings.Cut(label, "@")
	return Key{Service: cmp.Or(service, "push.example.net"), Node: node}
}

func keys(labels []string) (ks []Key) {
	for _, l := range labels {
		ks = append(ks, key(l))
	}
	return ks
}

func label(k Key) string {
	if k.Service == "push.example.net" && k.Node != "" {
		return k.Node
	}
	return k.Node + "@" + k.Service
}

func fields(opts map[string]string) (fs []Field) {
	for k, v := range opts {
		if k != "user" {
			fs = append(fs, Field{Var: k, Values: []string{v}})
		}
	}
	slices.SortFunc(fs, func(a, b Field) int { return cmp.Compare(a.Var, b.Var) })
	return fs
}

func (s *story) setPolicy(settings []string) error {
	for _, set := range settings {
		if err := s.policy.Set(set); err != nil {
			return err
		}
	}
	return nil
}

func (s *story) store(args []string) error {
	args, opts := options(args)
	user := s.spell.account(cmp.Or(opts["user"], "juliet"))
	ago := func(name string) (t time.Time) {
		if d, err := time.ParseDuration(opts[name]); err == nil {
			t = s.start.Add(-d)
		}
		return t
	}
	number := func(name string) int {
		n, _ := strconv.Atoi(opts[name])
		return n
	}
	s.stored[user] = append(s.stored[user], Registration{
		Account: user, Key: key(args[0]), Client: opts["client"], Wishes: s.storedWishes(args[0]),
		Enabled: cmp.Or(ago("enabled"), s.start.Add(-24*time.Hour)),
		Health:  Health{Errors: number("errors"), Refusals: number("refusals"), Succeeded: ago("succeeded"), Disabled: ago("disabled")},
	})
	return nil
}

// storedWishes returns the wishes of a stored registration. Only one of Push
// 2.0 has any.
func (s *story) storedWishes(label string) *wishes.Wishes {
	if key(label).IsPush2() {
		return s.wishes
	}
	return nil
}

var readyMade = map[string]string{
	"msg":   `<message from="romeo@example.net/orchard" to="USER" type="chat"><body>hi</body></message>`,
	"state": `<message from="romeo@example.net/orchard" to="USER" type="chat"><active xmlns="http://jabber.org/protocol/chatstates"/></message>`,
	"call":  `<message from="romeo@example.net/orchard" to="USER"><propose xmlns="urn:xmpp:jingle-message:0" id="STANZA"/></message>`,
	"room":  `<message from="verona@rooms.example.net/romeo" to="USER" type="groupchat"><body>hi</body></message>`,
	"sent":  `<message from="USER/balcony" to="romeo@example.net" type="chat"><body>hi</body></message>`,
	"pres":  `<presence from="romeo@example.net/orchard" to="USER"/>`,
	"iq":    `<iq from="example.com" to="USER/balcony" type="get" id="1"><query xmlns="jabber:iq:version"/></iq>`,
	"sm":    `<r xmlns="urn:xmpp:sm:3"/>`,
	"anon":  `<message from="romeo@example.net/orchard" to="USER" type="chat"><body>hi</body></message>`,
}

func (s *story) parse(user string, names []string) (sts []Stanza) {
	for _, name := range names {
		id, told := strings.CutSuffix(name, "/told")
		id, held := strings.CutSuffix(id, "/held")
		text := cmp.Or(s.stanzas[id], readyMade[strings.TrimRight(id, "0123456789")])
		require.NotEmpty(s.t, text, "unknown stanza %s", name)
		if strings.HasPrefix(id, "anon") {
			id = ""
		}
		text = s.spell.stanza(strings.NewReplacer("USER", user, "STANZA", id).Replace(text))
		s.xml[user+" "+id] = text
		st, err := ParseStanza(id, []byte(text))
		require.NoError(s.t, err, name)
		other, err := ReadStanza(id, xml.NewDecoder(bytes.NewReader([]byte(text))))
		require.NoError(s.t, err, name)
		require.Equal(s.t, other, st, name)
		st.Held = held
		if told {
			info := s.chats[st.Chat(user)].ChatInfo
			st.Info = &info
		}
		sts = append(sts, st)
	}
	return sts
}

func (s *story) facts(f *Facts) {
	f.Elsewhere = s.away
	if len(s.vetoes) > 0 {
		f.Veto = func(r *Registration, st Stanza) string {
			return cmp.Or(s.vetoes[label(r.Key)], s.vetoes[st.ID])
		}
	}
}

// known returns the host's answers, and records the questions.
func (s *story) known(asked []ChatQuestion) (answers []ChatAnswer) {
	for _, q := range asked {
		c, ok := s.chats[q.Chat]
		if !ok {
			continue
		}
		about := "settings"
		if q.Contact {
			about = "settings and contact"
		}
		s.print(s.spell.account("juliet"), "asked about %s: %s", q.Chat, about)
		answers = append(answers, c)
		s.told[q.Chat] = c
	}
	return answers
}

func (s *story) answer(n *Notification) (Reply, time.Duration) {
	text := cmp.Or(s.answers[n.Service], s.answers[""])
	text, all := strings.CutPrefix(text, "all-")
	reply, delay := s.reply(text)
	if reply.NotBefore.IsZero() {
		return reply, delay
	}
	if (all || n.Class < ClassUrgent) && s.sim.now.Before(reply.NotBefore) {
		return reply, delay
	}
	return Reply{}, 0
}

// reply parses a reply and its delay.
func (s *story) reply(text string) (Reply, time.Duration) {
	if rest, accepted, ok := strings.Cut(text, "+"); ok {
		reply, delay := s.reply(rest)
		for _, part := range accepted {
			reply.Accepted[part-'1'] = true
		}
		return reply, delay
	}
	switch text {
	case "ok":
		return Reply{}, 0
	case "none":
		return Reply{Missing: true}, cmp.Or(s.policy.ReplyTimeout, 30*time.Second)
	case "lost":
		return Reply{Missing: true}, 0
	case "not-reached":
		return Reply{Missing: true, Failure: ErrNotReached}, 0
	case "no-way-back":
		return Reply{Missing: true, Failure: ErrNoWayBack}, 0
	}
	if why, ok := strings.CutPrefix(text, "veto:"); ok {
		return Reply{Vetoed: why}, 0
	}
	if after, ok := strings.CutPrefix(text, "quiet-until:"); ok {
		over, err := time.ParseDuration(after)
		require.NoError(s.t, err)
		return Reply{Vetoed: "not now", NotBefore: s.start.Add(over)}, 0
	}
	typ, condition, _ := strings.Cut(text, "/")
	return Reply{Type: typ, Condition: condition}, 0
}
