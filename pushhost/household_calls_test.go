package pushhost_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// callStep returns the element for a step of Romeo's call, such as "propose".
func callStep(action string) string {
	return `<` + action + ` xmlns="urn:xmpp:jingle-message:0" id="c"/>`
}

func (h *household) romeoCalls()   { h.from("romeo", "call", callStep("propose")) }
func (h *household) romeoHangsUp() { h.from("romeo", "end", callStep("retract")) }

// An open app may ring only for a VoIP push, and acknowledges the call earlier.
func TestAcknowledgedCallIsPushed(t *testing.T) {
	stories := map[string]func(h *household){
		"before the publish": func(h *household) {
			h.service.SetReply(repliesAfter(900*time.Millisecond, nil))
			h.phone.Disconnected()
			h.from("nurse", "1", hello)
			h.romeoCalls()
			h.phone.resume()
		},
		"before the error": func(h *household) {
			h.service.SetReply(repliesAfter(time.Second, errServiceBusy))
			h.romeoCalls()
			h.phone.resume()
		},
		"before the retry": func(h *household) {
			h.beginOutage()
			h.romeoCalls()
		},
		"after a network error": func(h *household) {
			h.service.SetReply(repliesAfter(0, errors.New("connection reset")))
			h.romeoCalls()
		},
		"on a new connection": func(h *household) {
			h.beginOutage()
			h.romeoCalls()
			h.phone.resume()
		},
	}
	for name, story := range stories {
		t.Run(name, func(t *testing.T) {
			for _, app := range []string{asPlainApp, asMonal, asSiskin, asPush2App} {
				inHousehold(t, push.Config{}, app, func(h *household) {
					story(h)
					h.phone.ackAll()
					h.endOutage()
					require.Equal(h, "urgent", h.kinds(time.Hour))
				})
			}
		})
	}
}

// The push wakes the app, but the service's reply is lost.
func TestWokenAppRingsOnce(t *testing.T) {
	inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
		h.phone.Disconnected()
		h.service.SetReply(repliesAfter(time.Hour, nil))
		h.romeoCalls()
		h.endOutage()
		h.phone.resume()
		require.Empty(h, h.kinds(time.Hour))
	})
}

func TestOnlyAnUnseenCallIsMissed(t *testing.T) {
	for _, tt := range []struct {
		app, want    string
		acknowledges bool
	}{
		{app: asPlainApp, acknowledges: true},
		{app: asPlainApp, want: "important"},
		{app: asSiskin, acknowledges: true, want: "important"}, // it ignores the stanza
	} {
		inHousehold(t, push.Config{}, tt.app, func(h *household) {
			h.beginOutage()
			h.romeoCalls()
			if tt.acknowledges {
				h.phone.ackAll()
			}
			time.Sleep(2 * time.Minute)
			h.endOutage()
			require.Equal(h, tt.want, h.kinds(time.Hour))
		})
	}
}

// Siskin ignores the call in its session, also if it acknowledges it late.
func TestAcknowledgedMissedCallAlertsSiskin(t *testing.T) {
	inHousehold(t, push.Config{}, asSiskin, func(h *household) {
		h.beginOutage()
		h.romeoCalls()
		time.Sleep(10 * time.Second)
		h.romeoHangsUp()
		h.phone.ackAll()
		h.endOutage()
		require.Equal(h, "important", h.kinds(time.Hour))
	})
}

func TestRingingPhoneGetsTheEnd(t *testing.T) {
	stories := map[string]func(h *household){
		"its connection dies": func(h *household) {
			h.phone.ackAll()
			h.romeoHangsUp()
		},
		"it is active, and gets no carbon copies": func(h *household) {
			h.phone.ackAll()
			h.phone.becomeActive()
			h.toRomeo("1", callStep("proceed"))
		},
		"the chat was read": func(h *household) {
			h.phone.becomeActive()
			h.phone.get(h.toRomeo("1", `<displayed xmlns="urn:xmpp:chat-markers:0" id="acall"/>`))
			h.romeoHangsUp()
		},
		"it acknowledges the end before the slow push rings": func(h *household) {
			h.phone.ackAll()
			h.phone.get(h.toRomeo("1", callStep("reject")))
			h.phone.ackAll()
		},
		"it misses the answer, and the conversation is short": func(h *household) {
			h.phone.resume()
			h.toRomeo("1", callStep("proceed"))
			h.phone.Disconnected()
			time.Sleep(10 * time.Second)
			h.from("romeo", "2", callStep("finish"))
		},
	}
	for name, story := range stories {
		t.Run(name, func(t *testing.T) {
			for _, app := range []string{asPlainApp, asSiskin, asPush2App} {
				inHousehold(t, push.Config{}, app, func(h *household) {
					h.service.SetReply(repliesAfter(900*time.Millisecond, nil))
					h.romeoCalls()
					story(h)
					require.Equal(h, "urgent plain+end", h.kinds(2*time.Second))
				})
			}
		})
	}
}

// The woken app has connected, and gets a text and the end in its session.
func TestUnacknowledgedEndIsPushedSoon(t *testing.T) {
	request := el(`<r xmlns="urn:xmpp:sm:3"/>`)
	for _, tt := range []struct {
		asksLate, acknowledges bool
		want                   string
	}{
		{want: "plain+end"},
		{acknowledges: true},
		{asksLate: true, want: "plain+end"},
		{asksLate: true, acknowledges: true},
	} {
		inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
			if tt.asksLate {
				h.desk.ToClient(request) // the Host learns that it sees requests
			}
			h.phone.Disconnected()
			h.romeoCalls()
			h.phone.resume()
			require.Equal(h, "urgent", h.kinds(5*time.Second))
			h.from("nurse", "1", hello)
			h.romeoHangsUp()
			if tt.asksLate {
				time.Sleep(5 * time.Second)
				h.phone.ToClient(request)
			}
			require.Empty(h, h.kinds(900*time.Millisecond))
			if tt.acknowledges {
				h.phone.ackAll()
			}
			require.Equal(h, tt.want, h.kinds(time.Second))
			require.Empty(h, h.kinds(20*time.Second), "the text keeps its AckTimeout")
		})
	}
}

// Juliet calls from her desktop, which is slow to acknowledge Romeo's answer.
func TestLateEndKeepsTheGrace(t *testing.T) {
	cfg := push.Config{Policy: push.Policy{Grace: 2 * time.Minute}}
	inHousehold(t, cfg, asPlainApp, func(h *household) {
		h.phone.Close()
		h.toRomeo("1", callStep("propose"))
		h.desk.get(el(`<message type="chat" from="romeo@example.net/a">%s</message>`,
			callStep("proceed")))
		time.Sleep(2 * time.Second)
		h.from("nurse", "2", hello)
		require.Empty(h, h.kinds(30*time.Second))
	})
}

// The call rings only through the session, whose connection then dies.
func TestCallInTheSessionIsEnded(t *testing.T) {
	inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
		h.beginOutage()
		h.romeoCalls()
		h.phone.ackAll()
		h.endOutage()
		h.romeoHangsUp()
		require.Equal(h, "plain+end", h.kinds(time.Minute))
	})
}

// The end of a call goes ahead of a text. The service takes no silent push.
func TestFailingEndHoldsNoTextBack(t *testing.T) {
	for _, fail := range []func(context.Context, *push.Notification) error{
		repliesAfter(time.Hour, nil),
		repliesAfter(0, errServiceBusy),
		repliesAfter(0, &push.ReplyError{Type: "modify", Condition: "bad-request"}),
		repliesAfter(0, &push.ReplyError{Type: "auth", Condition: "forbidden"}),
		repliesAfter(0, &push.ReplyError{Type: "cancel", Condition: "internal-server-error"}),
	} {
		inHousehold(t, push.Config{}, asSiskin, func(h *household) {
			h.phone.Disconnected()
			h.service.SetReply(func(ctx context.Context, n *push.Notification) error {
				if n.Class == push.ClassPlain {
					return fail(ctx, n)
				}
				return nil
			})
			h.romeoCalls()
			h.from("nurse", "1", hello)
			h.romeoHangsUp()
			require.Equal(h, "urgent plain+end important+end", h.kinds(3*time.Second))
		})
	}
}

func TestTextBesideAnEndAtClose(t *testing.T) {
	inHousehold(t, push.Config{}, asSiskin, func(h *household) {
		h.phone.Disconnected()
		h.service.SetReply(repliesAfter(500*time.Millisecond, nil))
		h.romeoCalls()
		h.from("nurse", "1", hello)
		h.romeoHangsUp()
		h.restart(h.phone, "phone", false)
		require.Equal(h, "urgent plain+end important", h.kinds(time.Minute))
	})
}

// The end of a call has a text for older clients, or the server lets it alert.
func TestEndThatAlertsIsSentOnce(t *testing.T) {
	for _, class := range []push.Class{push.ClassPlain, push.ClassImportant} {
		inHousehold(t, push.Config{}, asSiskin, func(h *household) {
			h.phone.Disconnected()
			h.romeoCalls()
			h.after(5 * time.Second)
			m := el(`<message type="chat" from="romeo@example.net/a" to=%q>%s</message>`,
				juliet, callStep("retract")+hello)
			end := parsed{tokens(m), func(st *push.Stanza) {
				st.Content = push.ContentCallEnd
				st.Class = class
			}}
			h.phone.Close()
			h.Message(juliet, "a2", end)
			sent := h.after(time.Minute)
			require.Len(h, sent, 1)
			require.Equal(h, 1, sent[0].Count)
		})
	}
}

// A quiet message is retracted while the end of a call waits.
func TestRetractedTextBesideAnEnd(t *testing.T) {
	cfg := push.Config{Policy: push.Policy{ChatInterval: 10 * time.Minute}}
	inHousehold(t, cfg, asPush2App, func(h *household) {
		h.phone.Disconnected()
		h.from("nurse", "1", hello)
		h.romeoCalls()
		time.Sleep(20 * time.Second)
		h.beginOutage()
		h.phone.get(h.toRomeo("2", callStep("reject")))
		h.from("nurse", "3", "<body>Secret</body>")
		h.from("nurse", "4", `<retract xmlns="urn:xmpp:message-retract:1" id="3"/>`)
		h.endOutage()
		sent := h.after(time.Minute)
		require.Len(h, sent, 1)
		require.NotEmpty(h, sent[0].Carried)
		for _, c := range sent[0].Carried {
			require.NotEqual(h, "Secret", c.Stanza.Body)
		}
	})
}

// A missed call was read. Its copy from offline storage is no news, but the next
// call rings.
func TestCallAfterAReadOne(t *testing.T) {
	inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
		h.phone.Disconnected()
		first := h.from("romeo", "1", callStep("propose"))
		h.romeoHangsUp()
		h.after(time.Minute)
		h.toRomeo("2", hello)
		h.Offline(juliet, first)
		require.Empty(h, h.kinds(time.Minute))
		h.from("romeo", "3", `<propose xmlns="urn:xmpp:jingle-message:0" id="next"/>`)
		require.Equal(h, "urgent", h.kinds(time.Second))
	})
}

func TestOnlyAnArchivedCallHasAStanzaID(t *testing.T) {
	for _, id := range []string{"", "a1"} {
		inHousehold(t, push.Config{}, asPush2App, func(h *household) {
			h.phone.Close()
			h.desk.Close()
			h.Message(juliet, id, call())
			require.Equal(h, id, h.after(time.Second)[0].Carried[0].Archive)
		})
	}
}

func TestEndOfALongCallAfterARestart(t *testing.T) {
	inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
		h.romeoCalls()
		h.phone.ackAll()
		h.after(70 * time.Second)
		require.NoError(h, h.Close(h.Context()))
		h.start()
		h.phone = new(countingClient)
		h.desk = new(countingClient)
		h.romeoHangsUp()
		require.Equal(h, "plain+end", h.kinds(time.Second))
	})
}
