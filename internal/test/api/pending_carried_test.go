package api

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// The scenarios carry-*.txt show what Policy.CarryStanzas lists.

func TestListLeavesSnapshotWithItsSetting(t *testing.T) {
	a := inside.NewAccount(juliet, &Policy{CarryStanzas: true}, registered("n1"))
	a.Handle(offline("1"), Facts{Now: newYear}, new(Decision))
	state, err := a.MarshalBinary()
	require.NoError(t, err)
	require.Contains(t, string(state), "romeo")

	a, err = inside.RestoreAccount(juliet, nil, state)
	require.NoError(t, err)
	state, err = a.MarshalBinary()
	require.NoError(t, err)
	require.NotContains(t, string(state), "romeo")
}

func TestListedInviterStaysOutOfLog(t *testing.T) {
	quoting := PublisherFunc(func(_ context.Context, n *Notification) error {
		return errors.New("cannot show " + n.Carried[0].Stanza.Chat(n.Account))
	})
	synctest.Test(t, func(t *testing.T) {
		log := new(lines)
		e := newEngine(t, Config{
			Publisher: quoting, Logger: slog.New(log), Policy: Policy{CarryStanzas: true},
		})
		st := message("1")
		st.Content = ContentInvitation
		st.Details = &Details{Inviter: "tybalt@example.org/a"}
		raise(t, e, st, juliet)
		_ = closeWithin(t, e, time.Minute)
		require.Contains(t, log.String(), "cannot show")
		require.NotContains(t, log.String(), "tybalt")
	})
}

// heldBurst lets stanzas wait together for one device.
type heldBurst struct {
	t       *testing.T
	account inside.Account
	now     time.Time
	story   []string
}

func newHeldBurst(t *testing.T, rs []Registration) *heldBurst {
	policy := &Policy{CarryStanzas: true, IncludeBody: true}
	return &heldBurst{t: t, account: inside.NewAccount(juliet, policy, rs), now: newYear}
}

// hear reports a message, and returns its ID. The sender is "name" in a direct
// chat, "room/name" in a private chat, and "room:name" in public.
func (b *heldBurst) hear(sender, content string) string {
	typ := "chat"
	if strings.Contains(sender, ":") {
		typ = "groupchat"
	} else if strings.Contains(sender, "/") {
		content += `<x xmlns="http://jabber.org/protocol/muc#user"/>`
	}
	name, nick, _ := strings.Cut(strings.Replace(sender, ":", "/", 1), "/")
	id := fmt.Sprint(sender, "#", len(b.story))
	xml := fmt.Sprintf(`<message from="%s@example.net/x%s" to="%s" type="%s" id="%s">%s</message>`,
		name, nick, juliet, typ, id, content)
	b.story = append(b.story, xml)
	st, err := ParseStanza(id, []byte(xml))
	require.NoError(b.t, err)
	b.now = b.now.Add(time.Second)
	b.account.Handle(ArchiveAdded{Account: juliet, Stanza: st}, Facts{Now: b.now}, nil)
	return id
}

func (b *heldBurst) text(sender string) string { return b.hear(sender, "<body>Hi</body>") }

func (b *heldBurst) missedCall(sender string) string {
	call := fmt.Sprintf(` xmlns="urn:xmpp:jingle-message:0" id="c%d"/>`, len(b.story))
	id := b.hear(sender, "<propose"+call)
	b.hear(sender, "<retract"+call)
	return id
}

// carried begins the publish, and returns the IDs of its messages.
func (b *heldBurst) carried() (ids []string) {
	now := b.now.Add(time.Minute)
	due := b.account.Due(now, nil, nil)
	require.Len(b.t, due, 1)
	n, _ := b.account.Begin(due[0], now, nil)
	for _, c := range n.Carried {
		ids = append(ids, c.Stanza.MessageID)
	}
	return ids
}

// randomChats returns as many chats as the eight places allow, and those of them
// that call. Each chat needs a place, and so does a call while it rings. If a
// room has more than two private chats, a missed call keeps its place.
func randomChats(r *rand.Rand) (chats, callers []string) {
	chats = strings.Fields("a b c d e f hall: yard: hall/0 hall/1 hall/2 hall/3 yard/0 yard/1")
	r.Shuffle(len(chats), func(i, j int) { chats[i], chats[j] = chats[j], chats[i] })
	switch {
	case r.IntN(2) == 0:
		return chats[:8], nil
	case strings.Count(fmt.Sprint(chats[:7]), "hall/") > 2:
		return chats[:6], chats[:1]
	}
	return chats[:7], chats[:7]
}

// TestEachChatKeepsItsLastText plays random bursts of texts, calls and private
// messages, in as many chats as the eight places allow.
func TestEachChatKeepsItsLastText(t *testing.T) {
	testenv.Slow(t)
	tigase := registered("n1")
	tigase[0].Wishes = sealing().Wishes
	devices := [][]Registration{registered("n1"), wantingContent(t), tigase}
	for seed := range uint64(300) {
		r := rand.New(rand.NewPCG(seed, 0))
		b := newHeldBurst(t, devices[seed%3])
		chats, callers := randomChats(r)
		last := make(map[string]string)
		for range 9 + r.IntN(80) {
			chat := chats[r.IntN(1+r.IntN(len(chats)))] // some chats are rare
			switch {
			case strings.HasSuffix(chat, ":"):
				last[chat] = b.text(fmt.Sprint(chat, r.IntN(4)))
			case slices.Contains(callers, chat) && r.IntN(3) == 0:
				b.missedCall(chat)
			default:
				last[chat] = b.text(chat)
			}
		}
		carried := b.carried()
		for _, id := range last {
			require.Contains(t, carried, id, "seed %d:\n%s", seed, strings.Join(b.story, "\n"))
		}
	}
}

func TestRepeatedCallsLeaveBeforeOtherMissedCall(t *testing.T) {
	b := newHeldBurst(t, registered("n1"))
	want := []string{b.missedCall("paris"), b.text("paris")}
	for range 9 {
		b.missedCall("tybalt")
	}
	require.Subset(t, b.carried(), want)
}

func TestManyNicknamesDisplaceNoOtherChat(t *testing.T) {
	b := newHeldBurst(t, registered("n1"))
	want := []string{b.text("paris"), b.text("yard/nurse"), b.text("hall:romeo")}
	want = append(want, b.missedCall("paris"))
	for i := range 9 {
		b.text(fmt.Sprint("hall/tybalt", i))
		b.missedCall(fmt.Sprint("hall/tybalt", i))
	}
	require.Subset(t, b.carried(), want)
}

// Four rooms leave enough places for a caller who has also written.
func TestBusyRoomsDisplaceNoMissedCall(t *testing.T) {
	b := newHeldBurst(t, registered("n1"))
	b.text("paris")
	call := b.missedCall("paris")
	for i := range 4 {
		b.text(fmt.Sprint("hall", i, ":romeo"))
		b.text(fmt.Sprint("hall", i, ":nurse"))
	}
	require.Contains(t, b.carried(), call)
}
