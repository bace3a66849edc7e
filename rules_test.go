package push_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

const juliet = "juliet@example.com"

// Juliet has three devices. Each has a registration at a push service, and
// logs in with a session of its own.
var (
	laptop = push.Key{Service: "push.example.net", Node: "laptop"}
	phone  = push.Key{Service: "push.example.net", Node: "phone"}
	tablet = push.Key{Service: "push.example.net", Node: "tablet"}

	onLaptop = push.SessionID{Account: juliet, ID: "1"}
	onPhone  = push.SessionID{Account: juliet, ID: "2"}
	onTablet = push.SessionID{Account: juliet, ID: "3"}
)

// start is what has happened before each row of TestBusinessRules.
var start = []push.Event{
	// The laptop is connected.
	push.SessionOpen{Session: onLaptop, Client: "laptop", JID: juliet + "/laptop"},
	push.PushEnable{Session: onLaptop, Key: laptop},

	// The phone is hibernated: it has lost its connection, but can still resume
	// its session (XEP-0198).
	push.SessionOpen{Session: onPhone, Client: "phone"},
	push.PushEnable{Session: onPhone, Key: phone},
	push.HibernationStart{Session: onPhone},

	// The tablet has logged out.
	push.SessionOpen{Session: onTablet, Client: "tablet"},
	push.PushEnable{Session: onTablet, Key: tablet},
	push.SessionClose{Session: onTablet},
}

// TestBusinessRules shows which of Juliet's devices an event notifies, and why.
// The rules are in rules.go, and docs/rules.md explains them.
func TestBusinessRules(t *testing.T) {
	newLogin := push.SessionID{Account: juliet, ID: "4"}

	tests := []struct {
		name   string
		before []push.Event // after the events of start
		event  push.Event
		want   verdicts
	}{
		// A message notifies the devices that no session can deliver it to.
		{
			name:  "R6 an archived message notifies the device without a session",
			event: push.ArchiveAdded{Account: juliet, Stanza: message},
			want: verdicts{
				laptop: quiet(push.RuleArchived, push.ReasonLive),
				phone:  quiet(push.RuleArchived, push.ReasonHibernated), // left to R4
				tablet: alerts(push.RuleArchived, push.ReasonNoSession),
			},
		},
		{
			name:  "R6 a message that Juliet has sent notifies nobody",
			event: push.ArchiveAdded{Account: juliet, Stanza: sentMessage},
			want:  allQuiet(push.RuleArchived, push.ReasonOwn),
		},
		{
			name:  "R6 a message that the archive has left out notifies nobody",
			event: push.ArchiveAdded{Account: juliet, Stanza: message, NotArchived: true},
			want:  allQuiet(push.RuleArchived, push.ReasonNotArchived),
		},
		{
			name:  "R7 a message that is stored offline notifies every device",
			event: push.Offline{Account: juliet, Stanza: message},
			want: verdicts{
				laptop: alerts(push.RuleOffline, push.ReasonOffline),
				phone:  alerts(push.RuleOffline, push.ReasonOffline),
				tablet: alerts(push.RuleOffline, push.ReasonOffline),
			},
		},
		{
			name: "R8 a room's message to the account notifies the devices outside the room",
			event: push.RoomMessage{
				Account: juliet,
				Joined:  []string{onLaptop.ID},
				Stanza:  roomMessage,
			},
			want: verdicts{
				laptop: quiet(push.RuleGroupchat, push.ReasonLive),
				phone:  alerts(push.RuleGroupchat, push.ReasonGroupchat),
				tablet: alerts(push.RuleGroupchat, push.ReasonGroupchat),
			},
		},

		// The traffic of one client does not concern the other devices.
		{
			name: "R17 a channel that only the laptop has joined notifies nobody without a mention",
			event: push.RoomMessage{
				Account: juliet,
				Joined:  []string{onLaptop.ID},
				Stanza:  asGuest(channelMessage),
			},
			want: verdicts{
				laptop: quiet(push.RuleGroupchat, push.ReasonLive),
				phone:  quiet(push.RuleSettings, push.ReasonNotMentioned),
				tablet: quiet(push.RuleSettings, push.ReasonNotMentioned),
			},
		},
		{
			name:  "R6 a message that only the laptop may get is not left to the phone's session",
			event: push.ArchiveAdded{Account: juliet, Stanza: greeting},
			want: verdicts{
				laptop: quiet(push.RuleArchived, push.ReasonLive),
				phone:  quiet(push.RuleArchived, push.ReasonOtherSession),
				tablet: alerts(push.RuleArchived, push.ReasonNoSession),
			},
		},

		// If a session cannot deliver a stanza, only its device is notified.
		{
			name:  "R2 a client does not acknowledge a message in time",
			event: push.AckDelayed{Session: onLaptop, Stanzas: []push.Stanza{typing, message}},
			want: verdicts{
				laptop: alerts(push.RuleAckDelayed, push.ReasonUnacknowledged),
				phone:  quiet(push.RuleAckDelayed, push.ReasonOtherSession),
				tablet: quiet(push.RuleAckDelayed, push.ReasonOtherSession),
			},
		},
		{
			name:  "R3 a connection is lost before the client has acknowledged a message",
			event: push.HibernationStart{Session: onLaptop, Stanzas: []push.Stanza{message}},
			want: verdicts{
				laptop: alerts(push.RuleHibernation, push.ReasonConnectionLost),
				phone:  quiet(push.RuleHibernation, push.ReasonOtherSession),
				tablet: quiet(push.RuleHibernation, push.ReasonOtherSession),
			},
		},
		{
			name:  "R3 a connection is lost after the client has acknowledged everything",
			event: push.HibernationStart{Session: onLaptop},
			want: verdicts{
				laptop: quiet(push.RuleHibernation, push.ReasonNothing),
				phone:  quiet(push.RuleHibernation, push.ReasonOtherSession),
				tablet: quiet(push.RuleHibernation, push.ReasonOtherSession),
			},
		},
		{
			name:  "R4 a message is queued for a hibernated session",
			event: push.StanzaQueued{Session: onPhone, Stanza: message},
			want: verdicts{
				laptop: quiet(push.RuleQueued, push.ReasonOtherSession),
				phone:  alerts(push.RuleQueued, push.ReasonQueued),
				tablet: quiet(push.RuleQueued, push.ReasonOtherSession),
			},
		},
		{
			name:   "R4 each further message notifies again",
			before: []push.Event{push.StanzaQueued{Session: onPhone, Stanza: message}},
			event:  push.StanzaQueued{Session: onPhone, Stanza: nextMessage},
			want: verdicts{
				laptop: quiet(push.RuleQueued, push.ReasonOtherSession),
				phone:  alerts(push.RuleQueued, push.ReasonQueued),
				tablet: quiet(push.RuleQueued, push.ReasonOtherSession),
			},
		},
		{
			name:  "R4 a typing notice waits until the device connects",
			event: push.StanzaQueued{Session: onPhone, Stanza: typing},
			want: verdicts{
				laptop: quiet(push.RuleQueued, push.ReasonOtherSession),
				phone:  quiet(push.RuleQueued, push.ReasonCanWait),
				tablet: quiet(push.RuleQueued, push.ReasonOtherSession),
			},
		},
		{
			name:  "R5 resuming a session notifies nobody",
			event: push.HibernationEnd{Session: onPhone},
			want: verdicts{
				laptop: quiet(push.RuleResumed, push.ReasonOtherSession),
				phone:  quiet(push.RuleResumed, push.ReasonResumed),
				tablet: quiet(push.RuleResumed, push.ReasonOtherSession),
			},
		},
		{
			name:   "R5 a resumed session delivers messages again",
			before: []push.Event{push.HibernationEnd{Session: onPhone}},
			event:  push.ArchiveAdded{Account: juliet, Stanza: message},
			want: verdicts{
				laptop: quiet(push.RuleArchived, push.ReasonLive),
				phone:  quiet(push.RuleArchived, push.ReasonLive),
				tablet: alerts(push.RuleArchived, push.ReasonNoSession),
			},
		},

		// A session is bound to the registration of its device.
		{
			name: "R1 a session is bound to the registration that it enables",
			before: []push.Event{
				push.SessionOpen{Session: newLogin},
				push.PushEnable{Session: newLogin, Key: tablet},
			},
			event: push.AckDelayed{Session: newLogin, Stanzas: []push.Stanza{message}},
			want: verdicts{
				laptop: quiet(push.RuleAckDelayed, push.ReasonOtherSession),
				phone:  quiet(push.RuleAckDelayed, push.ReasonOtherSession),
				tablet: alerts(push.RuleAckDelayed, push.ReasonUnacknowledged),
			},
		},
		{
			name:   "R1 the session of a client without push notifies nobody",
			before: []push.Event{push.SessionOpen{Session: newLogin}},
			event:  push.AckDelayed{Session: newLogin, Stanzas: []push.Stanza{message}},
			want:   allQuiet(push.RuleAckDelayed, push.ReasonUnbound),
		},
		{
			name: "R1 a device's old session no longer notifies it",
			before: []push.Event{
				push.SessionOpen{Session: newLogin},
				push.PushEnable{Session: newLogin, Key: phone},
			},
			event: push.StanzaQueued{Session: onPhone, Stanza: message},
			want: verdicts{
				laptop: quiet(push.RuleQueued, push.ReasonUnbound),
				phone:  quiet(push.RuleQueued, push.ReasonNewerSession),
				tablet: quiet(push.RuleQueued, push.ReasonUnbound),
			},
		},
		{
			name:   "R14 a known client is bound although it does not enable push again",
			before: []push.Event{push.SessionOpen{Session: newLogin, Client: "tablet"}},
			event:  push.AckDelayed{Session: newLogin, Stanzas: []push.Stanza{message}},
			want: verdicts{
				laptop: quiet(push.RuleAckDelayed, push.ReasonOtherSession),
				phone:  quiet(push.RuleAckDelayed, push.ReasonOtherSession),
				tablet: alerts(push.RuleAckDelayed, push.ReasonUnacknowledged),
			},
		},

		// A message notifies each device once, however many events report it.
		{
			name: "R11 a lost connection does not notify again after R2",
			before: []push.Event{
				push.AckDelayed{Session: onLaptop, Stanzas: []push.Stanza{message}},
			},
			event: push.HibernationStart{Session: onLaptop, Stanzas: []push.Stanza{message}},
			want: verdicts{
				laptop: quiet(push.RuleOnce, push.ReasonSeen),
				phone:  quiet(push.RuleHibernation, push.ReasonOtherSession),
				tablet: quiet(push.RuleHibernation, push.ReasonOtherSession),
			},
		},
		{
			name:   "R11 storing a message offline does not notify again after R6",
			before: []push.Event{push.ArchiveAdded{Account: juliet, Stanza: message}},
			event:  push.Offline{Account: juliet, Stanza: message},
			want: verdicts{
				laptop: alerts(push.RuleOffline, push.ReasonOffline),
				phone:  alerts(push.RuleOffline, push.ReasonOffline),
				tablet: quiet(push.RuleOnce, push.ReasonSeen),
			},
		},

		// Carbon copies (XEP-0280) follow the same rules as other stanzas.
		{
			name:  "R4 the carbon copy of a received message alerts",
			event: push.StanzaQueued{Session: onPhone, Stanza: receivedCarbon},
			want: verdicts{
				laptop: quiet(push.RuleQueued, push.ReasonOtherSession),
				phone:  alerts(push.RuleQueued, push.ReasonQueued),
				tablet: quiet(push.RuleQueued, push.ReasonOtherSession),
			},
		},
		{
			name:  "R4 the carbon copy of a sent message waits until the device connects",
			event: push.StanzaQueued{Session: onPhone, Stanza: sentCarbon},
			want: verdicts{
				laptop: quiet(push.RuleQueued, push.ReasonOtherSession),
				phone:  quiet(push.RuleQueued, push.ReasonCanWait),
				tablet: quiet(push.RuleQueued, push.ReasonOtherSession),
			},
		},

		// A bot changes its placeholder with drafts, and then with its answer.
		{
			name:   "R4 a draft wakes nobody",
			before: []push.Event{push.StanzaQueued{Session: onPhone, Stanza: placeholder}},
			event:  push.StanzaQueued{Session: onPhone, Stanza: draft},
			want: verdicts{
				laptop: quiet(push.RuleQueued, push.ReasonOtherSession),
				phone:  quiet(push.RuleQueued, push.ReasonCanWait),
				tablet: quiet(push.RuleQueued, push.ReasonOtherSession),
			},
		},
		{
			name:   "R6 the first stored correction after drafts alerts like a message",
			before: []push.Event{push.StanzaQueued{Session: onPhone, Stanza: draft}},
			event:  push.ArchiveAdded{Account: juliet, Stanza: answer},
			want: verdicts{
				laptop: quiet(push.RuleArchived, push.ReasonLive),
				phone:  quiet(push.RuleArchived, push.ReasonHibernated),
				tablet: alerts(push.RuleArchived, push.ReasonNoSession),
			},
		},
		{
			name:  "R6 without drafts, a correction alerts nobody",
			event: push.ArchiveAdded{Account: juliet, Stanza: answer},
			want: verdicts{
				laptop: quiet(push.RuleArchived, push.ReasonLive),
				phone:  quiet(push.RuleArchived, push.ReasonHibernated),
				tablet: quiet(push.RuleArchived, push.ReasonCanWait),
			},
		},

		// A server can hold stanzas back while a client is inactive (client
		// state indication, XEP-0352).
		{
			name:  "R13 a message that is held back notifies nobody",
			event: push.StanzaQueued{Session: onPhone, Stanza: held(message)},
			want:  allQuiet(push.RuleCSI, push.ReasonHeld),
		},
		{
			name:   "R13 archiving it notifies only the device without a session",
			before: []push.Event{push.StanzaQueued{Session: onPhone, Stanza: held(message)}},
			event:  push.ArchiveAdded{Account: juliet, Stanza: message},
			want: verdicts{
				laptop: quiet(push.RuleArchived, push.ReasonLive),
				phone:  quiet(push.RuleArchived, push.ReasonHibernated),
				tablet: alerts(push.RuleArchived, push.ReasonNoSession),
			},
		},
		{
			name:   "R13 the message notifies when the server releases it",
			before: []push.Event{push.StanzaQueued{Session: onPhone, Stanza: held(message)}},
			event:  push.StanzaQueued{Session: onPhone, Stanza: message},
			want: verdicts{
				laptop: quiet(push.RuleQueued, push.ReasonOtherSession),
				phone:  alerts(push.RuleQueued, push.ReasonQueued),
				tablet: quiet(push.RuleQueued, push.ReasonOtherSession),
			},
		},

		// Calls (XEP-0353) and wake-ups do not depend on sessions.
		{
			name:  "R9 a call rings on every device, even on one that seems connected",
			event: push.ArchiveAdded{Account: juliet, Stanza: call},
			want: verdicts{
				laptop: rings(push.RuleUrgent, push.ReasonCall),
				phone:  rings(push.RuleUrgent, push.ReasonCall),
				tablet: rings(push.RuleUrgent, push.ReasonCall),
			},
		},
		{
			name:   "R15 the end of a call wakes only the devices that ring",
			before: []push.Event{push.StanzaQueued{Session: onPhone, Stanza: call}},
			event:  push.ArchiveAdded{Account: juliet, Stanza: hangUp},
			want: verdicts{
				laptop: quiet(push.RuleCallEnd, push.ReasonNotRung),
				phone:  wakes(push.RuleCallEnd, push.ReasonCallEnded),
				tablet: quiet(push.RuleCallEnd, push.ReasonNotRung),
			},
		},
		{
			name:  "R10 the server can wake a device without a stanza",
			event: push.Ping{Account: juliet, Registrations: []push.Key{tablet}},
			want: verdicts{
				laptop: quiet(push.RulePing, push.ReasonNotNamed),
				phone:  quiet(push.RulePing, push.ReasonNotNamed),
				tablet: wakes(push.RulePing, push.ReasonPing),
			},
		},

		// The remaining rules suppress a notification.
		{
			name: "R12 a device that its push service does not know is disabled",
			before: []push.Event{
				push.PushEnable{Session: push.SessionID{Account: juliet}, Key: uninstalled},
				push.ArchiveAdded{Account: juliet, Stanza: message},
			},
			event: push.ArchiveAdded{Account: juliet, Stanza: nextMessage},
			want: verdicts{
				laptop:      quiet(push.RuleArchived, push.ReasonLive),
				phone:       quiet(push.RuleArchived, push.ReasonHibernated),
				tablet:      alerts(push.RuleArchived, push.ReasonNoSession),
				uninstalled: quiet(push.RuleEnabled, push.ReasonDisabled),
			},
		},
		{
			name:  "R16 a room's history notifies nobody",
			event: push.StanzaQueued{Session: onPhone, Stanza: roomHistory},
			want:  allQuiet(push.RuleContent, push.ReasonHistory),
		},
		{
			name: "R17 an app can mute a contact on its own device",
			before: []push.Event{
				push.PushEnable{
					Session: onLaptop,
					Key:     laptop,
					Wishes:  &wishes.Wishes{Muted: []string{"romeo@example.net"}},
				},
			},
			event: push.Offline{Account: juliet, Stanza: message},
			want: verdicts{
				laptop: quiet(push.RuleFilter, push.ReasonMuted),
				phone:  alerts(push.RuleOffline, push.ReasonOffline),
				tablet: alerts(push.RuleOffline, push.ReasonOffline),
			},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				engine, err := push.New(push.Config{
					Host:      "example.com",
					Store:     push.NewMemoryStore(),
					Publisher: pushService,
				})
				require.NoError(t, err)
				defer engine.Close(t.Context())
				for _, event := range slices.Concat(start, tt.before) {
					_, err := engine.Handle(t.Context(), event)
					require.NoError(t, err)
					synctest.Wait() // for the replies of the push service
				}

				decision, err := engine.Handle(t.Context(), tt.event)

				require.NoError(t, err)
				assert.Len(t, decision.Verdicts, len(tt.want))
				for _, v := range decision.Verdicts {
					assert.Equal(t, tt.want[v.Key], describe(v), "verdict for the %s", v.Node)
				}
			})
		})
	}
}

// A device whose push service keeps failing is tried for 30 days (rule R12).
// Its status must promise no later try.
func TestNoTryIsPlannedAfterThirtyDays(t *testing.T) {
	const month = 30 * 24 * time.Hour
	broken := push.PublisherFunc(func(context.Context, *push.Notification) error {
		return &push.ReplyError{Type: "cancel", Condition: "internal-server-error"}
	})
	synctest.Test(t, func(t *testing.T) {
		engine, err := push.New(push.Config{
			Host: "example.com", Store: push.NewMemoryStore(), Publisher: broken,
		})
		require.NoError(t, err)
		defer engine.Close(t.Context())
		_, err = engine.Handle(t.Context(), push.PushEnable{Session: onPhone, Key: phone})
		require.NoError(t, err)

		var latest time.Duration // from the disabling to a planned try
		for end := time.Now().Add(month + month/4); time.Now().Before(end); {
			text := push.Stanza{From: "romeo@example.net/orchard", Class: push.ClassImportant}
			_, err = engine.Handle(t.Context(), push.Offline{Account: juliet, Stanza: text})
			require.NoError(t, err)
			synctest.Sleep(time.Hour)
			status, err := engine.Inspect(t.Context(), juliet)
			require.NoError(t, err)
			if r := status.Registrations[0]; !r.RetryFrom.IsZero() {
				latest = max(latest, r.RetryFrom.Sub(r.Health.Disabled))
			}
		}
		assert.Less(t, latest, month)
		assert.Greater(t, latest, month-24*time.Hour)
	})
}

// verdicts holds the outcome of an event for each device.
type verdicts map[push.Key]verdict

// A verdict describes a push.Verdict in words, so that a failure is readable.
type verdict struct{ Effect, Rule, Reason string }

// quiet is the verdict for a device that is not notified.
func quiet(rule push.Rule, reason push.Reason) verdict {
	return verdict{"none", rule.String(), reason.String()}
}

// wakes is the verdict for a notification that shows the user nothing.
func wakes(rule push.Rule, reason push.Reason) verdict {
	return verdict{push.ClassPlain.String(), rule.String(), reason.String()}
}

// alerts is the verdict for a notification with a banner or a sound.
func alerts(rule push.Rule, reason push.Reason) verdict {
	return verdict{push.ClassImportant.String(), rule.String(), reason.String()}
}

// rings is the verdict for the notification of an incoming call.
func rings(rule push.Rule, reason push.Reason) verdict {
	return verdict{push.ClassUrgent.String(), rule.String(), reason.String()}
}

func allQuiet(rule push.Rule, reason push.Reason) verdicts {
	v := quiet(rule, reason)
	return verdicts{laptop: v, phone: v, tablet: v}
}

func describe(v push.Verdict) verdict {
	if !v.Notify {
		return quiet(v.Rule, v.Reason)
	}
	return verdict{v.Class.String(), v.Rule.String(), v.Reason.String()}
}

// uninstalled is a device on which Juliet has removed the app.
var uninstalled = push.Key{Service: "push.example.net", Node: "uninstalled"}

// pushService accepts the notifications for all devices that still exist.
var pushService = push.PublisherFunc(func(_ context.Context, n *push.Notification) error {
	if n.Key == uninstalled {
		return &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
	}
	return nil
})

// These are the stanzas of the table. A server gives each stanza an ID.
var (
	message = parse("m1", `
		<message from="romeo@example.net/orchard" to="juliet@example.com" type="chat">
			<body>Are you there?</body>
		</message>`)
	nextMessage = parse("m2", `
		<message from="romeo@example.net/orchard" to="juliet@example.com" type="chat">
			<body>I am in the garden.</body>
		</message>`)
	sentMessage = parse("m3", `
		<message from="juliet@example.com/laptop" to="romeo@example.net" type="chat">
			<body>Good night!</body>
		</message>`)
	typing = parse("m4", `
		<message from="romeo@example.net/orchard" to="juliet@example.com" type="chat">
			<composing xmlns="http://jabber.org/protocol/chatstates"/>
		</message>`)

	receivedCarbon = parse("m5", `
		<message from="juliet@example.com" to="juliet@example.com/phone" type="chat">
			<received xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0">
				<message xmlns="jabber:client" type="chat"
						from="romeo@example.net/orchard" to="juliet@example.com/laptop">
					<body>Are you there?</body>
				</message>
			</forwarded></received>
		</message>`)
	sentCarbon = parse("m6", `
		<message from="juliet@example.com" to="juliet@example.com/phone" type="chat">
			<sent xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0">
				<message xmlns="jabber:client" type="chat"
						from="juliet@example.com/laptop" to="romeo@example.net">
					<body>Good night!</body>
				</message>
			</forwarded></sent>
		</message>`)

	roomMessage = parse("m7", `
		<message from="verona@rooms.example.net/nurse" to="juliet@example.com" type="groupchat">
			<body>Dinner is ready.</body>
		</message>`)
	roomHistory = parse("m8", `
		<message from="verona@rooms.example.net/nurse" to="juliet@example.com" type="groupchat">
			<body>Breakfast is ready.</body>
			<delay xmlns="urn:xmpp:delay" from="verona@rooms.example.net"
				stamp="1999-12-31T08:00:00Z"/>
		</message>`)

	call = parse("m9", `
		<message from="romeo@example.net/orchard" to="juliet@example.com">
			<propose xmlns="urn:xmpp:jingle-message:0" id="c1"/>
		</message>`)
	hangUp = parse("m10", `
		<message from="romeo@example.net/orchard" to="juliet@example.com">
			<retract xmlns="urn:xmpp:jingle-message:0" id="c1"/>
		</message>`)

	channelMessage = parse("m11", `
		<message from="news@rooms.example.net/paris" to="juliet@example.com/laptop" type="groupchat">
			<body>Good morning, everybody.</body>
		</message>`)
	greeting = parse("m12", `
		<message from="server@irc.example.net" to="juliet@example.com/laptop" type="chat">
			<body>You are now connected.</body>
			<no-copy xmlns="urn:xmpp:hints"/>
		</message>`)

	placeholder = parse("m13", `
		<message from="bot@example.net/a" to="juliet@example.com" type="chat" id="p">
			<body>One moment</body>
		</message>`)
	draft = parse("m14", `
		<message from="bot@example.net/a" to="juliet@example.com" type="chat">
			<body>The train</body>
			<replace xmlns="urn:xmpp:message-correct:0" id="p"/>
			<no-store xmlns="urn:xmpp:hints"/>
		</message>`)
	answer = parse("m15", `
		<message from="bot@example.net/a" to="juliet@example.com" type="chat">
			<body>The train leaves at six.</body>
			<replace xmlns="urn:xmpp:message-correct:0" id="p"/>
		</message>`)
)

func parse(id, xml string) push.Stanza {
	stanza, err := push.ParseStanza(id, []byte(xml))
	if err != nil {
		panic(err)
	}
	return stanza
}

// held returns a stanza that the server holds back from an inactive client.
func held(stanza push.Stanza) push.Stanza {
	stanza.Held = true
	return stanza
}

// asGuest returns a stanza of a room with which Juliet has no affiliation.
func asGuest(stanza push.Stanza) push.Stanza {
	stanza.Info = &push.ChatInfo{Nick: "juliet", Guest: true}
	return stanza
}
