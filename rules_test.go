package push_test

import (
	"strings"
	"testing"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// rules has examples for each business rule. A line says what happened before,
// what happens now, whether the user's phone is notified, and the token of the
// reason. A phone is hibernated if its connection is lost and its session can
// still be resumed.
//
// The rules are implemented in rules.go. The directory
// internal/test/rules/testdata/rules has more examples.
const rules = `
     | before                         | now                     | notified | why
R1   | online, enabled in new session | no acknowledgement      | no       | newer-session
R2   | online                         | no acknowledgement      | yes      | unacknowledged
R3   | online                         | connection lost         | yes      | connection-lost
R4   | hibernated                     | message queued          | yes      | queued
R4   | hibernated                     | chat state queued       | no       | can-wait
R5   | hibernated                     | session resumed         | no       | resumed

R6   | offline                        | message archived        | yes      | no-session
R6   | online                         | message archived        | no       | session-active
R6   | hibernated                     | message archived        | no       | session-hibernated
R6   | offline                        | sent message archived   | no       | own-message
R7   | offline                        | message stored offline  | yes      | stored-offline
R8   | online                         | room message, joined    | no       | session-active
R8   | online                         | room message, not in it | yes      | room-not-joined
R9   | online                         | call archived           | yes      | call
R10  | online                         | wake-up requested       | yes      | wake-up-requested

R11  | hibernated, message queued     | message stored offline  | no       | already-notified
R12  | disabled by its push service   | message archived        | no       | disabled
R13  | hibernated                     | message held back       | no       | held-back
R14  | known client ID                | no acknowledgement      | yes      | unacknowledged
R15  | offline, call archived         | call ended              | yes      | call-ended
R16  | hibernated                     | old room message queued | no       | history
R17  | offline, sender muted          | message archived        | no       | muted
`

// ruleOf contains the Rule that the Verdict has for each number in the table.
// R1 and R14 bind sessions. Their examples show the effect on R2.
var ruleOf = map[string]push.Rule{
	"R1":  push.RuleAckDelayed,
	"R2":  push.RuleAckDelayed,
	"R3":  push.RuleHibernation,
	"R4":  push.RuleQueued,
	"R5":  push.RuleResumed,
	"R6":  push.RuleArchived,
	"R7":  push.RuleOffline,
	"R8":  push.RuleGroupchat,
	"R9":  push.RuleUrgent,
	"R10": push.RulePing,
	"R11": push.RuleOnce,
	"R12": push.RuleEnabled,
	"R13": push.RuleCSI,
	"R14": push.RuleAckDelayed,
	"R15": push.RuleCallEnd,
	"R16": push.RuleContent,
	"R17": push.RuleFilter,
}

const user = "juliet@example.com"

var (
	phone = push.Key{Service: "push.example.net", Node: "phone"}
	old   = push.SessionID{Account: user, ID: "1"}
	newer = push.SessionID{Account: user, ID: "2"}
)

// eventsBefore contains the events for each phrase in the column "before".
var eventsBefore = map[string][]push.Event{
	"offline": nil,
	"online": {
		push.SessionOpen{Session: old},
		push.PushEnable{Session: old, Key: phone},
	},
	"hibernated": {
		push.SessionOpen{Session: old},
		push.PushEnable{Session: old, Key: phone},
		push.HibernationStart{Session: old},
	},
	"enabled in new session": {
		push.SessionOpen{Session: newer},
		push.PushEnable{Session: newer, Key: phone},
	},
	"known client ID": {
		push.SessionOpen{Session: old, Client: "client-1"},
	},
	"sender muted": {
		push.PushEnable{
			Session: push.SessionID{Account: user},
			Key:     phone,
			Wishes:  &wishes.Wishes{Muted: []string{"romeo@example.net"}},
		},
	},
	"disabled by its push service": nil, // see accountAfter
	"message queued":               {events["message queued"]},
	"call archived":                {events["call archived"]},
}

// events contains the event for each phrase in the column "now".
var events = map[string]push.Event{
	"no acknowledgement":      push.AckDelayed{Session: old, Stanzas: []push.Stanza{message}},
	"connection lost":         push.HibernationStart{Session: old, Stanzas: []push.Stanza{message}},
	"session resumed":         push.HibernationEnd{Session: old},
	"message queued":          push.StanzaQueued{Session: old, Stanza: message},
	"chat state queued":       push.StanzaQueued{Session: old, Stanza: composing},
	"message held back":       push.StanzaQueued{Session: old, Stanza: heldBack},
	"old room message queued": push.StanzaQueued{Session: old, Stanza: roomHistory},
	"message archived":        push.ArchiveAdded{Account: user, Stanza: message},
	"sent message archived":   push.ArchiveAdded{Account: user, Stanza: sent},
	"call archived":           push.ArchiveAdded{Account: user, Stanza: call},
	"call ended":              push.ArchiveAdded{Account: user, Stanza: callEnd},
	"message stored offline":  push.Offline{Account: user, Stanza: message},
	"room message, not in it": push.RoomMessage{Account: user, Stanza: roomMessage},
	"room message, joined": push.RoomMessage{
		Account: user, Joined: []string{old.ID}, Stanza: roomMessage,
	},
	"wake-up requested": push.Ping{Account: user},
}

var (
	message = parse("m1", `<message from="romeo@example.net/orchard" to="juliet@example.com"
		type="chat"><body>hi</body></message>`)
	sent = parse("m2", `<message from="juliet@example.com/balcony" to="romeo@example.net"
		type="chat"><body>hi</body></message>`)
	call = parse("m3", `<message from="romeo@example.net/orchard" to="juliet@example.com">
		<propose xmlns="urn:xmpp:jingle-message:0" id="c1"/></message>`)
	callEnd = parse("m4", `<message from="romeo@example.net/orchard" to="juliet@example.com">
		<retract xmlns="urn:xmpp:jingle-message:0" id="c1"/></message>`)
	roomMessage = parse("m5", `<message from="verona@rooms.example.net/romeo"
		to="juliet@example.com" type="groupchat"><body>hi</body></message>`)
	roomHistory = parse("m6", `<message from="verona@rooms.example.net/romeo"
		to="juliet@example.com" type="groupchat"><body>hi</body>
		<delay xmlns="urn:xmpp:delay" from="verona@rooms.example.net" stamp="2026-01-01T00:00:00Z"/>
		</message>`)
	composing = parse("m7", `<message from="romeo@example.net/orchard" to="juliet@example.com"
		type="chat"><composing xmlns="http://jabber.org/protocol/chatstates"/></message>`)
	heldBack = push.Stanza{ID: "m8", Class: push.ClassPlain, Held: true}
)

func parse(id, xml string) push.Stanza {
	st, err := push.ParseStanza(id, []byte(xml))
	if err != nil {
		panic(err)
	}
	return st
}

func TestBusinessRules(t *testing.T) {
	for line := range strings.Lines(rules) {
		if !strings.HasPrefix(line, "R") {
			continue
		}
		cells := strings.Split(line, "|")
		cell := func(i int) string { return strings.TrimSpace(cells[i]) }
		t.Run(cell(0)+" "+cell(2), func(t *testing.T) {
			now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
			ev, ok := events[cell(2)]
			if !ok {
				t.Fatalf("events has no %q", cell(2))
			}
			var d push.Decision
			accountAfter(t, cell(1), now).Handle(ev, push.Facts{Now: now}, &d)
			v := d.Verdicts[0]
			if v.Notify != (cell(3) == "yes") || v.Reason.String() != cell(4) {
				t.Errorf("got notified = %t, why = %s; want the last two columns of the table",
					v.Notify, v.Reason)
			}
			if want := ruleOf[cell(0)]; v.Rule != want {
				t.Errorf("got the rule %v, want %v", v.Rule, want)
			}
		})
	}
}

// accountAfter returns the user's account after the events of a cell in the
// column "before". The push service accepts each publish.
func accountAfter(t *testing.T, before string, now time.Time) *push.Account {
	r := push.Registration{Account: user, Key: phone, Client: "client-1"}
	if before == "disabled by its push service" {
		r.Health.Disabled = now
	}
	a := push.NewAccount(user, nil, []push.Registration{r})
	for phrase := range strings.SplitSeq(before, ", ") {
		past, ok := eventsBefore[phrase]
		if !ok {
			t.Fatalf("eventsBefore has no %q", phrase)
		}
		for _, ev := range past {
			a.Handle(ev, push.Facts{Now: now}, nil)
			for _, k := range a.Due(now, nil, nil) {
				a.Begin(k, now, nil)
				a.End(k, push.Reply{}, now, nil)
			}
		}
	}
	return a
}
