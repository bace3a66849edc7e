package pushhost_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests copies that reach a queue late, or a second time.

// The server holds a room back, and queues it when the connection ends. The
// Store is slow enough for the alert to be still pending then.
func TestHeldOwnLineReadsOnlyEarlierOnes(t *testing.T) {
	for _, tt := range []struct{ first, second, want string }{
		{first: "juliet", second: "romeo", want: "important"},
		{first: "romeo", second: "juliet"},
	} {
		store := double.NewStore(func(context.Context, string, string) error {
			time.Sleep(time.Millisecond)
			return nil
		})
		inHousehold(t, push.Config{Store: store}, asPlainApp, func(h *household) {
			h.phone.joinRoom()
			held := []pushhost.Element{h.line(tt.first, "1"), h.line(tt.second, "2")}
			time.Sleep(10 * time.Minute)
			h.phone.Disconnected()
			h.phone.get(held...)
			require.Equal(h, tt.want, h.kinds(time.Hour))
		})
	}
}

// A held line waits, even over a restart. Then Juliet answers it at her desk.
func TestNewOwnLineReadsAWaitingOne(t *testing.T) {
	for _, way := range []string{"no restart", "Queue", "ToClient"} {
		inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
			h.phone.joinRoom()
			h.beginOutage()
			held := h.line("romeo", "1")
			h.phone.Disconnected()
			h.phone.get(held)
			if way != "no restart" {
				h.restart(h.phone, "phone", way == "ToClient")
			}
			h.phone.get(h.line("juliet", "2"))
			h.endOutage()
			require.Empty(h, h.kinds(time.Hour), way)
		})
	}
}

// A queue has her question, and his answer, whose alert waits at two restarts.
func TestRestoredOwnCopyLeavesTheAnswer(t *testing.T) {
	for _, resource := range []string{"phone", "laptop"} {
		for _, throughToClient := range []bool{false, true} {
			inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
				if resource == "laptop" { // it gets the copies in the phone's place
					h.phone.Close()
					h.phone = &countingClient{Session: h.login(resource)}
				}
				h.phone.ackAll()
				h.phone.Disconnected()
				h.phone.get(h.toRomeo("1", hello))
				h.beginOutage()
				h.from("romeo", "2", hello)
				h.restart(h.phone, resource, throughToClient)
				h.restart(h.phone, resource, throughToClient)
				h.endOutage()
				require.Equal(h, "important", h.kinds(time.Hour), resource)
			})
		}
	}
}

// A laptop's session expires, and its queue is passed on to the sleeping phone.
func TestPassedOnCopyAlertsIfThePhoneLacksIt(t *testing.T) {
	for own, want := range map[string]string{
		"acknowledged":       "",
		"unacknowledged":     "important",
		"not delivered":      "important",
		"before its session": "important",
	} {
		inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
			laptop := h.login("laptop")
			laptop.Disconnected()
			if own == "before its session" {
				h.phone.FromClient(el(`<iq type="set" id="d">` +
					`<disable xmlns="urn:xmpp:push:0" jid="push.example.net"/></iq>`))
				h.phone.Close()
			}
			m := h.chat("1", laptop)
			h.desk.get(m)
			h.desk.ackAll()
			h.desk.Close()
			switch own {
			case "acknowledged":
				h.phone.get(m)
				h.phone.ackAll()
			case "unacknowledged":
				h.phone.get(m)
			case "before its session":
				h.phone = &countingClient{Session: h.world.phone("phone")}
			}
			laptop.Close()
			h.phone.get(withChild(m, serverDelay))
			h.phone.Disconnected()
			require.Equal(h, want, h.kinds(time.Minute), own)
			h.phone.Resumed(h.phone.acked)
			h.phone.Disconnected()
			require.Equal(h, want, h.kinds(time.Minute), "%s, again", own)
		})
	}
}

func TestPassedOnCopyIsSilentAfterARestart(t *testing.T) {
	inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
		laptop := h.login("laptop")
		m := h.chat("1", laptop)
		h.phone.get(m)
		h.phone.ackAll()
		h.phone.Disconnected()
		laptop.Close()
		h.phone.get(withChild(m, serverDelay))
		h.restart(h.phone, "phone", false)
		require.Empty(h, h.kinds(time.Minute))
	})
}

// The phone's connection is dead, and a later text has alerted it.
func TestPassedOnCopyRepeatsNoAlert(t *testing.T) {
	inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
		laptop := h.login("laptop")
		m := h.chat("1", laptop)
		h.phone.get(m)
		h.phone.ackAll()
		h.from("nurse", "2", hello)
		require.Equal(h, "important", h.kinds(time.Minute))
		laptop.Close()
		h.phone.get(withChild(m, serverDelay))
		h.phone.Disconnected()
		require.Empty(h, h.kinds(time.Minute))
	})
}

// A replaced queue is stored offline, and the new session never gets it.
func TestReplacedQueueAlertsFromStorage(t *testing.T) {
	ends := []func(*pushhost.Session){
		(*pushhost.Session).Close, (*pushhost.Session).Disconnected, func(*pushhost.Session) {},
	}
	for _, clientID := range []string{"", "one that the new session lacks"} {
		for _, end := range ends {
			inWorld(t, push.Config{}, func(w *world) {
				old := w.Open(pushhost.Client{JID: juliet + "/phone", ID: clientID})
				old.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
				require.Nil(w, old.FromClient(enable("phone")).Refusal)
				m := w.chat("1", old)
				s := w.login("phone")
				old.Close()
				w.Offline(juliet, m)
				end(s)
				time.Sleep(time.Minute)
				w.want("phone")
			})
		}
	}
}

// The server holds a typing notice back. The message follows a minute later.
func TestHeldStanzaStartsNoDeadline(t *testing.T) {
	typing := el(`<message type="chat" from="romeo@example.net/a" to=%q>%s</message>`,
		juliet, composing)
	inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
		h.Message(juliet, "", typing)
		h.phone.get(parsed{tokens(typing), func(st *push.Stanza) { st.Held = true }})
		time.Sleep(time.Minute)
		h.from("romeo", "1", hello)
		require.Empty(h, h.kinds(20*time.Second))
		require.Equal(h, "important", h.kinds(20*time.Second))
	})
}

// The server takes a session's state when it has closed the Host.
func TestContinuedSessionAtTheNextStop(t *testing.T) {
	inWorld(t, push.Config{}, func(w *world) {
		s := w.phone("phone")
		s.FromClient(ack(0))
		s.Disconnected()
		s.State()
		for range 2 {
			require.NoError(w, w.Close(w.Context()))
			state := s.State()
			require.NotNil(w, state)
			w.start()
			s = w.continuePhone(state, 0)
		}
		// A server may keep only sleeping sessions, so a resumed one ends.
		s.Resumed(0)
		w.chat("1", s)
		require.NoError(w, w.Close(w.Context()))
		w.want("phone")
	})
}

// Juliet has left the room, and somebody else takes her nickname.
func TestNicknameIsTakenAfterLeaving(t *testing.T) {
	for _, confirmed := range []bool{true, false} {
		inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
			h.phone.Close()
			h.desk.joinRoom()
			h.desk.FromClient(el(`<presence type="unavailable" to="%s/juliet"/>`, room))
			if confirmed {
				h.desk.get(selfPresence(room+"/juliet", ` type="unavailable"`, ""))
			}
			time.Sleep(time.Hour)
			h.Message(juliet, "", said("juliet", "1", "Hi"))
			h.want("phone")
		})
	}
}

// Juliet reads a sent message and then a waiting one. The badge is cleared at
// once, although she stays active.
func TestCountUpdateHasNoGrace(t *testing.T) {
	cfg := push.Config{Policy: push.Policy{Grace: 5 * time.Minute, TellRead: true}}
	inHousehold(t, cfg, asPlainApp, func(h *household) {
		h.phone.Disconnected()
		h.from("romeo", "1", hello)
		h.want("phone")
		h.desk.becomeActive()
		h.from("romeo", "2", hello)
		h.toRomeo("3", `<displayed xmlns="urn:xmpp:chat-markers:0" id="1"/>`)
		h.toRomeo("4", `<displayed xmlns="urn:xmpp:chat-markers:0" id="2"/>`)
		sent := h.after(5 * time.Second)
		require.NotEmpty(h, sent)
		require.Zero(h, sent[len(sent)-1].Unread)
	})
}

// Many texts of Romeo do not displace the nurse's. Juliet then reads his.
func TestManyTextsOfOneSender(t *testing.T) {
	inHousehold(t, push.Config{}, asSiskin, func(h *household) {
		h.phone.Disconnected()
		h.beginOutage()
		h.from("nurse", "n", "<body>Come</body>")
		for i := range 20 {
			h.from("romeo", fmt.Sprint(i), hello)
		}
		h.toRomeo("own", hello)
		h.endOutage()
		carried := h.after(time.Hour)[0].Carried
		require.Len(h, carried, 1)
		require.Equal(h, "Come", carried[0].Stanza.Body)
	})
}

// A laptop's expired queue has the copy of Juliet's typing notice. In the
// phone's queue, it comes to stand behind Romeo's newer message.
func TestPassedOnOwnCopyReadsNothing(t *testing.T) {
	typing := el(`<message from=%q><sent xmlns="urn:xmpp:carbons:2">`+
		`<forwarded xmlns="urn:xmpp:forward:0"><message xmlns="jabber:client" type="chat" `+
		`from="%s/desk" to="romeo@example.net">%s</message></forwarded></sent></message>`,
		juliet, juliet, composing)
	inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
		laptop := h.login("laptop")
		laptop.Disconnected()
		laptop.ToClient(typing)
		h.phone.get(typing)
		h.phone.ackAll()
		time.Sleep(5 * time.Minute)
		h.from("romeo", "1", hello)
		laptop.Close()
		h.phone.get(typing)
		require.Equal(h, "important", h.kinds(time.Hour))
	})
}
