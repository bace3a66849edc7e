package pushhost_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file checks how soon a phone alerts after an outage of its push service.

var (
	errServiceFaulty = &push.ReplyError{Type: "cancel", Condition: "internal-server-error"}
	errServiceGone   = &push.ReplyError{Type: "cancel", Condition: "remote-server-not-found"}
)

// romeoWrites archives a message for the logged-out phone, and returns its ID.
func (h *household) romeoWrites() (id string) {
	id = fmt.Sprint(time.Now().Unix())
	h.toPhone("romeo", id, `<body>Hi</body>`)
	return id
}

// awaitTry returns within a second after the next publish has begun.
func (h *household) awaitTry() {
	h.forget()
	for range 2 * time.Hour / time.Second {
		if len(h.after(time.Second)) > 0 {
			return
		}
	}
	h.Fatal("there is no further try")
}

// The worst time for a message is just after the last try of a long outage.
func TestNewMessageAfterOutage(t *testing.T) {
	for name, c := range map[string]struct {
		app   string
		reply func(context.Context, *push.Notification) error
	}{
		"silence":           {asPlainApp, repliesAfter(time.Hour, nil)},
		"bounces":           {asPlainApp, repliesAfter(0, errServiceGone)},
		"errors":            {asPlainApp, repliesAfter(0, errServiceBusy)},
		"counted errors":    {asMonal, repliesAfter(0, errServiceFaulty)},
		"Push 2.0, silence": {asPush2App, repliesAfter(time.Hour, nil)},
		"Push 2.0, bounces": {asPush2App, repliesAfter(0, errServiceGone)},
		"Push 2.0, errors":  {asPush2App, repliesAfter(0, errServiceBusy)},
	} {
		for _, restarts := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, restart %v", name, restarts), func(t *testing.T) {
				inHousehold(t, push.Config{}, c.app, func(h *household) {
					h.phone.Close()
					h.romeoWrites()
					require.Equal(h, "important", h.kinds(time.Minute))
					h.service.SetReply(c.reply)
					h.romeoWrites()
					time.Sleep(3 * time.Hour)
					if restarts {
						_ = h.Close(h.Context()) // it reports a publish without a reply
						h.cfg.Strict = false     // it would blame the server if no reply ever came
						h.start()
					}
					time.Sleep(3 * time.Hour)
					h.awaitTry()
					h.endOutage()
					h.romeoWrites()
					require.Equal(h, "important", h.kinds(3*time.Minute))
				})
			})
		}
	}
}

// A lively chat neither floods a failing service nor disables the phone sooner.
func TestChatDuringOutage(t *testing.T) {
	inHousehold(t, push.Config{}, asPlainApp, func(h *household) {
		h.phone.Close()
		h.service.SetReply(repliesAfter(0, errServiceFaulty))
		triesInAnHour := func() int {
			for range 60 {
				h.romeoWrites()
				time.Sleep(time.Minute)
			}
			return len(h.after(0))
		}
		for range 10 {
			require.LessOrEqual(h, triesInAnHour(), 30)
		}
		require.LessOrEqual(h, triesInAnHour(), 3, "the next counted error disables the phone")
		h.endOutage()
		require.Equal(h, "important", h.kinds(time.Hour))
	})
}

// blockingService fails once, and then blocks the token for ten minutes, as
// fpush does. After a publish in the second half of the block, twenty minutes
// remain, which is twice fpush's default (fpush-tokenblocker, src/config.rs).
type blockingService struct {
	mu         sync.Mutex
	start, end time.Time
}

func (s *blockingService) reply(context.Context, *push.Notification) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch now := time.Now(); {
	case s.start.IsZero():
		s.start = now
		s.end = now.Add(10 * time.Minute)
		return &push.ReplyError{Type: "cancel", Condition: "bad-request"}
	case now.After(s.end):
		return nil
	case now.Sub(s.start) >= s.end.Sub(now):
		s.end = now.Add(20 * time.Minute)
	}
	return &push.ReplyError{Type: "cancel", Condition: "policy-violation"}
}

// A chat does not lengthen fpush's block, even if Juliet reads each message at
// her desk, so that no retry is left.
func TestBlockOfFpush(t *testing.T) {
	for _, reads := range []bool{false, true} {
		inHousehold(t, push.Config{}, asMonal, func(h *household) {
			h.phone.Close()
			h.service.SetReply(new(blockingService).reply)
			for range 10 {
				id := h.romeoWrites()
				time.Sleep(time.Minute)
				if reads {
					h.toRomeo("r"+id, `<displayed xmlns="urn:xmpp:chat-markers:0" id="`+id+`"/>`)
				}
			}
			h.romeoWrites()
			h.after(6 * time.Minute)
			require.NotZero(h, h.service.Accepted(juliet), "she reads: %v", reads)
		})
	}
}
