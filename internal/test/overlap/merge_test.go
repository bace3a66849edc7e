package overlap

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

const tybalt = "tybalt@example.net"

// stanza returns a parsed message in Juliet's archive.
func (s *site) stanza(from, to, id, payload string) push.Stanza {
	st, err := push.ParseStanza(id, message(from, to, id, payload))
	require.NoError(s, err)
	return st
}

// archived returns the event for a text to Juliet.
func (s *site) archived(from, id string) push.Event { return s.archivedWith(from, id, text) }

// archivedWith is like archived, for any payload.
func (s *site) archivedWith(from, id, payload string) push.Event {
	return push.ArchiveAdded{Account: juliet, Stanza: s.stanza(from, juliet, id, payload)}
}

var (
	phoneSession  = push.SessionID{Account: juliet, ID: "phone"}
	laptopSession = push.SessionID{Account: juliet, ID: "laptop"}
)

// connectPhone begins the session of Juliet's phone by hand.
func (p *process) connectPhone() {
	p.raise(push.SessionOpen{Session: phoneSession, JID: juliet + "/phone"},
		push.PushEnable{Session: phoneSession, Key: phoneKey})
}

// withQueue gives Juliet's laptop a hibernated session, so that p stores her
// account at its stop even if nothing is unsent. It returns p.
func (p *process) withQueue() *process {
	p.raise(push.SessionOpen{Session: laptopSession, JID: juliet + "/laptop"},
		push.HibernationStart{Session: laptopSession})
	return p
}

// ownSeed is a Leaser whose Leases have another seed than all others.
type ownSeed struct{ push.Leaser }

func (l ownSeed) Lease(host string) push.Lease { return ownSeedLease{l.Leaser.Lease(host)} }

type ownSeedLease struct{ push.Lease }

func (l ownSeedLease) Renew(ctx context.Context) (push.LeaseStatus, error) {
	status, err := l.Lease.Renew(ctx)
	status.Seed += " of its own"
	return status, err
}

// Hashes with another key never match, so they would only displace useful ones.
func TestMemoryWithAnotherKeyIsNotMerged(t *testing.T) {
	play(t, func(s *site) {
		old := s.start().withQueue()
		s.leaser = ownSeed{s.db}
		next := s.start()
		old.raise(s.archived(romeo, "1"))
		next.raise(s.archived(tybalt, "2"))
		require.Len(s, s.published(time.Minute), 2)
		old.stop()
		time.Sleep(time.Minute)
		next.raise(s.archived(tybalt, "3"))
		rings := s.published(time.Minute)
		require.Len(s, rings, 1)
		assert.Equal(s, 2, rings[0].Unread, "no marker could take the first message back")
	})
}

func TestUnreadCountsAreAdded(t *testing.T) {
	play(t, func(s *site) {
		old, next := s.start().withQueue(), s.start()
		old.raise(s.archived(romeo, "1"), s.archived(romeo, "both"))
		next.raise(s.archived(tybalt, "2"))
		s.published(time.Minute)
		old.stop()
		time.Sleep(time.Minute)
		next.raise(s.archived(romeo, "both"), s.archived(tybalt, "3"))
		rings := s.published(time.Minute)
		require.Len(s, rings, 1)
		assert.Equal(s, 4, rings[0].Unread)
	})
}

// Only the old process knows of the bot's draft. A correction without one would
// not alert.
func TestAnswerOfABotAlertsAfterAMerge(t *testing.T) {
	const (
		correction = text + `<replace xmlns="urn:xmpp:message-correct:0" id="1"/>`
		draft      = correction + `<no-store xmlns="urn:xmpp:hints"/>`
	)
	for _, other := range []string{text, call} { // a call is remembered like a draft
		play(t, func(s *site) {
			old, next := s.start(), s.start()
			next.raise(s.archivedWith(tybalt, "other", other))
			old.raise(s.archived(romeo, "1"), s.archivedWith(romeo, "2", draft))
			old.stop()
			s.published(5 * time.Second)
			next.raise(s.archivedWith(romeo, "3", correction))
			rings := s.published(time.Minute)
			require.Len(s, rings, 1, other)
			assert.Equal(s, push.ClassImportant, rings[0].Class, other)
		})
	}
}

func TestRetractionCancelsAMergedAlert(t *testing.T) {
	play(t, func(s *site) {
		old, next := s.start(), s.start()
		next.raise(s.archived(tybalt, "1"))
		time.Sleep(time.Minute)
		s.fail()
		old.raise(s.archived(romeo, "2"))
		old.stop()
		time.Sleep(5 * time.Second)
		next.raise(s.archivedWith(romeo, "3", `<retract xmlns="urn:xmpp:message-retract:1" id="2"/>`))
		s.repair()
		for _, n := range s.published(time.Hour) {
			assert.Less(s, n.Class, push.ClassImportant)
		}
	})
}

func TestMessageThatWasReadStaysSilentAfterAMerge(t *testing.T) {
	play(t, func(s *site) {
		old, next := s.start().withQueue(), s.start()
		next.raise(s.archived(tybalt, "1"))
		old.connectPhone()
		old.raise(s.archived(romeo, "2"), push.Displayed{Account: juliet, Chat: romeo, UpTo: "2"})
		old.stop()
		s.published(5 * time.Second)
		next.raise(push.Offline{Account: juliet, Stanza: s.stanza(romeo, juliet, "2", text)})
		assert.Empty(s, s.published(time.Minute))
	})
}

// The phone has rung at the old process, and is connected to the new one when
// that takes over. It loses its connection without having acknowledged anything.
func TestOnlyARealReturnLetsAMessageRingAgain(t *testing.T) {
	restored := push.SessionRestored{
		Session: phoneSession, JID: juliet + "/phone", Bound: phoneKey, IsBound: true,
	}
	for _, hasReturned := range []bool{false, true} {
		play(t, func(s *site) {
			old, next := s.start().withQueue(), s.start()
			old.raise(s.archived(romeo, "1"))
			next.raise(s.archived(tybalt, "2"), restored)
			if hasReturned {
				next.raise(push.HibernationStart{Session: phoneSession},
					push.HibernationEnd{Session: phoneSession})
			}
			old.stop()
			s.published(time.Minute)
			queue := []push.Stanza{s.stanza(romeo, juliet, "1", text)}
			next.raise(push.HibernationStart{Session: phoneSession, Stanzas: queue})
			assert.Equal(s, hasReturned, len(s.published(time.Minute)) > 0)
		})
	}
}

func TestConnectedPhoneHasNoUnreadMessagesAfterAMerge(t *testing.T) {
	play(t, func(s *site) {
		old, next := s.start().withQueue(), s.start()
		old.raise(s.archived(romeo, "1"))
		next.connectPhone()
		old.stop()
		s.published(time.Minute)
		next.raise(push.SessionClose{Session: phoneSession}, s.archived(romeo, "2"))
		rings := s.published(time.Minute)
		require.Len(s, rings, 1)
		assert.Equal(s, 1, rings[0].Unread)
	})
}

// kill ends p without a further publish or write, but its Lease shows the end.
func (p *process) kill() {
	ctx, cancel := context.WithCancel(p.site.Context())
	cancel()
	_ = p.Close(ctx)
}

// The old process dies before the message has reached the sleeping phone's queue.
func TestMessageThatWasNotQueuedYetRings(t *testing.T) {
	play(t, func(s *site) {
		s.config.Keep = push.KeepAll
		old, next := s.start(), s.start()
		next.raise(s.archived(tybalt, "1"))
		old.connectPhone()
		old.raise(push.HibernationStart{Session: phoneSession})
		s.published(time.Minute)
		old.raise(s.archived(romeo, "2"))
		require.Empty(s, s.published(1500*time.Millisecond))
		old.kill()
		assert.Len(s, s.published(10*time.Minute), 1)
	})
}

// hang lets the publishes from now on wait for their end.
func (s *site) hang() {
	s.service.SetReply(func(ctx context.Context, _ *push.Notification) error {
		<-ctx.Done()
		return ctx.Err()
	})
}

func TestPublishInFlightIsRepeatedAfterAMerge(t *testing.T) {
	play(t, func(s *site) {
		s.config.Keep = push.KeepAll
		old, next := s.start(), s.start()
		next.raise(s.archived(tybalt, "1"))
		s.published(time.Minute)
		s.hang()
		old.raise(s.archived(romeo, "2"))
		require.Len(s, s.published(2*time.Second), 1)
		old.kill()
		s.repair()
		assert.Len(s, s.published(15*time.Second), 1)
	})
}

func TestMergeInterruptsNoOwnPublish(t *testing.T) {
	play(t, func(s *site) {
		old, next := s.start().withQueue(), s.start()
		old.raise(s.archived(romeo, "1"))
		s.published(time.Minute)
		s.service.SetReply(func(context.Context, *push.Notification) error {
			time.Sleep(5 * time.Second)
			return nil
		})
		next.raise(s.archived(tybalt, "2"))
		old.stop()
		assert.Len(s, s.published(10*time.Minute), 1)
	})
}

// The old process spares the phone, because Juliet has just used her laptop.
func TestConnectedPhoneFetchesADelayedMessage(t *testing.T) {
	play(t, func(s *site) {
		s.config.Policy.Grace = 10 * time.Minute
		old, next := s.start(), s.start()
		old.raise(push.SessionOpen{Session: laptopSession, JID: juliet + "/laptop"},
			push.SessionActive{Session: laptopSession},
			push.ArchiveAdded{Account: juliet, Stanza: s.stanza(juliet, tybalt, "own", text)},
			s.archived(romeo, "1"))
		require.Empty(s, s.published(time.Second))
		next.connectPhone()
		old.stop()
		assert.Empty(s, s.published(time.Hour))
	})
}

// The takeover goes on for a second after Juliet's state.
func TestDeviceThatTheOldProcessHasRemovedStaysSilent(t *testing.T) {
	play(t, func(s *site) {
		old := s.start()
		s.keptLingers = time.Second
		next := s.start()
		next.raise(s.archived(tybalt, "1"))
		s.published(time.Minute)
		s.fail()
		old.raise(s.archived(romeo, "2"))
		_, err := s.db.Remove(s.Context(), juliet, phoneKey)
		require.NoError(s, err)
		old.stop()
		s.repair()
		assert.Empty(s, s.published(time.Hour))
	})
}

// The new process remembers only some thousand answers.
func TestOtherMessagesDisplaceNoAnswer(t *testing.T) {
	play(t, func(s *site) {
		old, next := s.start(), s.start()
		s.fail()
		old.raise(s.archived(romeo, "1"))
		time.Sleep(5 * time.Second)
		next.raise(push.ArchiveAdded{Account: juliet, Stanza: s.stanza(juliet, romeo, "2", text)})
		const stranger = "stranger@example.com" // has no phone
		other := push.ArchiveAdded{Account: stranger, Stanza: s.stanza(romeo, stranger, "3", text)}
		for range 17_000 {
			next.raise(other)
		}
		old.stop()
		s.repair()
		assert.Empty(s, s.published(time.Hour))
	})
}

// Her laptop is at the new process already, when her tablet enables push.
func TestDeviceOfTheOldProcessRings(t *testing.T) {
	play(t, func(s *site) {
		old, next := s.start(), s.start()
		next.raise(push.SessionOpen{Session: laptopSession, JID: juliet + "/laptop"},
			s.archived(romeo, "1"))
		tablet := push.SessionID{Account: juliet, ID: "tablet"}
		old.raise(push.SessionOpen{Session: tablet, JID: juliet + "/tablet"},
			push.PushEnable{Session: tablet, Service: phoneKey.Service, Node: "tablet"})
		old.stop()
		s.published(time.Minute)
		next.raise(s.archived(romeo, "2"))
		assert.Len(s, s.published(time.Second), 2)
	})
}

// Juliet uses her phone at the new process, before that takes over.
func TestUsedPhoneGetsNoChatIntervalByAMerge(t *testing.T) {
	for _, leavesFirst := range []bool{false, true} {
		play(t, func(s *site) {
			s.config.Policy.ChatInterval = time.Hour
			old, next := s.start().withQueue(), s.start()
			old.raise(s.archived(romeo, "1"))
			next.connectPhone()
			next.raise(push.SessionActive{Session: phoneSession})
			if leavesFirst {
				next.raise(push.SessionClose{Session: phoneSession})
			}
			old.stop()
			s.published(time.Minute)
			next.raise(push.SessionClose{Session: phoneSession}, s.archived(romeo, "2"))
			rings := s.published(time.Minute)
			require.Len(s, rings, 1)
			assert.Equal(s, push.ClassImportant, rings[0].Class, leavesFirst)
		})
	}
}

// The phone has logged out at the old process, so its badge goes on counting.
func TestBadgeOfALoggedOutPhoneOutlastsAMerge(t *testing.T) {
	play(t, func(s *site) {
		old, next := s.start().withQueue(), s.start()
		old.connectPhone()
		old.raise(push.SessionClose{Session: phoneSession})
		time.Sleep(time.Minute)
		old.raise(s.archived(romeo, "1"))
		next.raise(s.archived(tybalt, "2"))
		old.stop()
		s.published(12 * time.Hour)
		next.raise(s.archived(romeo, "3"))
		rings := s.published(time.Minute)
		require.Len(s, rings, 1)
		assert.Equal(s, 3, rings[0].Unread)
	})
}

// The new process has not heard of the tablet, and has nothing else to send.
func TestAlertForAnUnknownDeviceIsSent(t *testing.T) {
	play(t, func(s *site) {
		old, next := s.start(), s.start()
		next.raise(s.archived(tybalt, "1"))
		s.published(time.Minute)
		_, err := s.db.Remove(s.Context(), juliet, phoneKey)
		require.NoError(s, err)
		tablet := push.Key{Service: phoneKey.Service, Node: "tablet"}
		old.raise(push.PushEnable{Session: push.SessionID{Account: juliet}, Key: tablet})
		s.fail()
		old.raise(s.archived(romeo, "2"))
		old.stop()
		s.repair()
		assert.Len(s, s.published(time.Minute), 1)
	})
}

// The phone has rung at both processes, and has come back to the new one without
// acknowledging anything. So it rings once more, which the old one cannot know.
func TestRepeatOutlastsAMerge(t *testing.T) {
	play(t, func(s *site) {
		old, next := s.start().withQueue(), s.start()
		old.raise(s.archived(romeo, "1"))
		queue := []push.Stanza{s.stanza(romeo, juliet, "1", text)}
		next.connectPhone()
		next.raise(push.HibernationStart{Session: phoneSession, Stanzas: queue})
		require.Len(s, s.published(time.Minute), 2)
		s.fail()
		next.raise(push.HibernationEnd{Session: phoneSession},
			push.HibernationStart{Session: phoneSession, Stanzas: queue})
		old.stop()
		time.Sleep(time.Second)
		s.repair()
		assert.Len(s, s.published(time.Hour), 1)
	})
}
