package api

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
)

// This file tests the unread counts that an Engine keeps for logged-out phones.

// A countsWorld is an Engine whose users have one phone each. Its methods are
// the steps of a story.
type countsWorld struct {
	*Engine
	t      *testing.T
	store  Store
	users  []string
	phones double.Publisher

	storeIsDown, serviceIsDown atomic.Bool
	hadSession, laptopIsOn     bool
	stanzas                    int
	lastText, lastCall         string // the IDs of Romeo's latest ones
	// ownLine is the ID of the user's latest line that the counts must keep, or
	// empty. They keep none once the phone is deleted.
	ownLine        string
	phoneIsDeleted bool
}

// countsSetups contains the Stores and modes of the stories.
var countsSetups = []struct {
	store func(double.Hook) Store
	keep  KeepMode
}{
	{func(h double.Hook) Store { return double.NewStore(h) }, KeepLate},
	{func(h double.Hook) Store { return double.NewStore(h).Full() }, KeepAll},
	{func(h double.Hook) Store { return double.NewFeedStore(h) }, KeepLate},
}

// byOtherProgram marks the calls of the Store that take no time, and never fail.
type byOtherProgram struct{ context.Context }

// newCountsWorld returns a world in which a read takes 0.7 seconds, so the reads
// of a crowd take longer than an alert waits. The Engine keeps counts only if
// the phones had a session.
func newCountsWorld(t *testing.T, setup, accounts int, hadSession bool) *countsWorld {
	w := &countsWorld{t: t, users: users(accounts), hadSession: hadSession}
	w.store = countsSetups[setup].store(func(ctx context.Context, method, account string) error {
		if _, isOther := ctx.(byOtherProgram); isOther {
			return nil
		}
		_ = double.Slow(700*time.Millisecond, "List")(ctx, method, account)
		return double.Failing(&w.storeIsDown)(ctx, method, account)
	})
	w.phones.SetReply(func(context.Context, *Notification) error {
		if w.serviceIsDown.Load() {
			return ErrNotReached
		}
		return nil
	})
	w.Engine = newEngine(t, Config{
		Store: w.store, Keep: countsSetups[setup].keep, Publisher: &w.phones,
		Policy: Policy{Expire: 24 * time.Hour, RetryMax: time.Minute, AlertReactions: true},
		Logger: slog.New(slog.DiscardHandler),
	})
	t.Cleanup(func() {
		w.storeIsDown.Store(false)
		_ = closeWithin(t, w.Engine, time.Minute)
		synctest.Sleep(time.Hour)
	})
	w.add(phone)
	if hadSession {
		w.visit("phone")
	}
	synctest.Sleep(time.Hour)
	return w
}

// each raises an event for all users at once, always in the same order.
func (w *countsWorld) each(event func(account string) Event) {
	var all sync.WaitGroup
	for _, account := range w.users {
		all.Go(func() { _, _ = w.Handle(w.t.Context(), event(account)) }) // the Store can be down
		synctest.Wait()
	}
	all.Wait()
}

func (w *countsWorld) open(device string) {
	w.each(func(account string) Event {
		id := SessionID{Account: account, ID: device}
		return SessionOpen{Session: id, JID: account + "/" + device}
	})
}

func (w *countsWorld) close(device string) {
	w.each(func(account string) Event {
		return SessionClose{Session: SessionID{Account: account, ID: device}}
	})
}

// visit lets a device log in and out, without enabling push.
func (w *countsWorld) visit(device string) {
	w.open(device)
	w.close(device)
}

// add and remove change the Store behind the Engine's back.
func (w *countsWorld) add(k Key) {
	for _, account := range w.users {
		r := Registration{Account: account, Key: k, Client: "/" + k.Node, Enabled: time.Now()}
		_, err := w.store.Enable(byOtherProgram{w.t.Context()}, r, 0)
		require.NoError(w.t, err)
	}
}

func (w *countsWorld) remove(k Key) {
	w.phoneIsDeleted = true
	w.ownLine = ""
	for _, account := range w.users {
		_, err := w.store.Remove(byOtherProgram{w.t.Context()}, account, k)
		require.NoError(w.t, err)
	}
}

// send archives a message from Romeo, and returns its ID.
func (w *countsWorld) send(format string, args ...any) string {
	w.stanzas++
	id := fmt.Sprint("m", w.stanzas)
	st, err := ParseStanza(id, fmt.Appendf(nil,
		`<message type="chat" from="romeo@example.net/a" id=%q>%s</message>`,
		id, fmt.Sprintf(format, args...)))
	require.NoError(w.t, err)
	w.each(func(account string) Event { return ArchiveAdded{Account: account, Stanza: st} })
	return id
}

// say lets Romeo mention the user in a room, and returns the ID of that line.
func (w *countsWorld) say(more string) string {
	w.stanzas++
	id := fmt.Sprint("m", w.stanzas)
	st, err := ParseStanza(id, fmt.Appendf(nil, `<message type="groupchat" id=%q `+
		`from="ball@rooms.example.net/romeo"><body>Jule!</body>%s</message>`, id, more))
	require.NoError(w.t, err)
	st.Info = &ChatInfo{Nick: "Jule"}
	w.each(func(account string) Event { return RoomMessage{Account: account, Stanza: st} })
	return id
}

// sayInChannel sends a line of a room that alerts only for mentions, and
// returns the room's ID for it.
func (w *countsWorld) sayInChannel(nick, children string, mentioned Fact) string {
	w.stanzas++
	id := fmt.Sprint("m", w.stanzas)
	st, err := ParseStanza(id, fmt.Appendf(nil, `<message type="groupchat" id=%[1]q `+
		`from="town@rooms.example.net/%[2]s">%[3]s<stanza-id xmlns="urn:xmpp:sid:0" `+
		`by="town@rooms.example.net" id=%[1]q/></message>`, id, nick, children))
	require.NoError(w.t, err)
	st.Info = &ChatInfo{Nick: "Jule", Public: FactYes, Mentioned: mentioned}
	w.each(func(account string) Event { return RoomMessage{Account: account, Stanza: st} })
	return id
}

// ask lets the user write a line, which also shows that she has read the room.
func (w *countsWorld) ask() {
	id := w.sayInChannel("Jule", `<body>Who has the key?</body>`, FactUnknown)
	if !w.phoneIsDeleted && !w.storeIsDown.Load() {
		w.ownLine = id
	}
	w.send(receipt) // as in the step "read"
}

// answer lets somebody answer the user's line, or else an unknown one. An
// Engine without counts forgets her line, so its host says that the answer is
// for her.
func (w *countsWorld) answer(format string) {
	mentioned := FactUnknown
	if w.ownLine != "" && !w.hadSession {
		mentioned = FactYes
	}
	nick := fmt.Sprint("guest", w.stanzas) // a changed reaction would not alert again
	w.sayInChannel(nick, fmt.Sprintf(format, cmp.Or(w.ownLine, "unknown")), mentioned)
}

const requester = "tybalt@example.net"

// request returns a subscription request with a new ID.
func (w *countsWorld) request() Stanza {
	w.stanzas++
	st, err := ParseStanza(fmt.Sprint("r", w.stanzas),
		[]byte(`<presence type="subscribe" from="`+requester+`"/>`))
	require.NoError(w.t, err)
	return st
}

func (w *countsWorld) write() { w.lastText = w.send(`<body>Hi</body>`) }

// badge sends a message, and returns the unread count of its only alert.
func (w *countsWorld) badge() int {
	w.write()
	synctest.Sleep(time.Hour)
	alerts := w.phones.Take()
	require.Len(w.t, alerts, 1)
	return alerts[0].Unread
}

// observe returns what the phones have got since its last call, and what an
// operator sees of one user. The sum of the unread counts is a separate result.
func (w *countsWorld) observe() (seen string, unread int) {
	var lines []string
	for _, n := range w.phones.Take() {
		unread += n.Unread
		if !w.serviceIsDown.Load() { // the times of retries are random
			lines = append(lines, fmt.Sprint(n.Account, n.Key, n.Class, n.Count, n.CallEnd))
		}
	}
	slices.Sort(lines)
	// The reads for a crowd's random retries could make Inspect give up its own.
	if w.serviceIsDown.Load() && len(w.users) > 1 {
		return "", unread
	}
	st, err := w.Inspect(w.t.Context(), w.users[0])
	lines = append(lines, fmt.Sprint("Inspect: ", err, st.Deferred))
	for _, r := range st.Registrations {
		lines = append(lines, fmt.Sprint(r.Key, r.Waiting))
	}
	return strings.Join(lines, "\n"), unread
}

const (
	correction = `<replace xmlns="urn:xmpp:message-correct:0" id=%q/>`
	receipt    = `<received xmlns="urn:xmpp:receipts" id="x"/>`

	replyToLine    = `<body>I have</body><reply xmlns="urn:xmpp:reply:0" id=%q/>`
	reactionToLine = `<reactions xmlns="urn:xmpp:reactions:0" id=%q>` +
		`<reaction>👍</reaction></reactions>`
)

// countsSteps contains the steps of the random stories. No step would let a
// message alert a second time; see TestCountedMessageAlertsOnce.
var countsSteps = []struct {
	name string
	do   func(w *countsWorld)
}{
	{"text", (*countsWorld).write},
	{"text", (*countsWorld).write},
	{"typo", func(w *countsWorld) { w.send(`<body>Ho</body>`+correction, w.lastText) }},
	{"retraction", func(w *countsWorld) {
		w.send(`<retract xmlns="urn:xmpp:message-retract:1" id=%q/>`, w.lastText)
	}},
	{"receipt", func(w *countsWorld) { w.send(receipt) }},
	{"mention", func(w *countsWorld) { w.say("") }},
	{"her line", (*countsWorld).ask},
	{"reply", func(w *countsWorld) { w.answer(replyToLine) }},
	{"reaction", func(w *countsWorld) { w.answer(reactionToLine) }},
	{"call", func(w *countsWorld) {
		w.lastCall = fmt.Sprint("c", w.stanzas)
		w.send(`<propose xmlns="urn:xmpp:jingle-message:0" id=%q/>`, w.lastCall)
	}},
	{"hang-up", func(w *countsWorld) {
		w.send(`<retract xmlns="urn:xmpp:jingle-message:0" id=%q/>`, w.lastCall)
	}},
	{"read", func(w *countsWorld) {
		w.each(func(a string) Event { return Displayed{Account: a, Chat: "romeo@example.net"} })
		// The next plain stanza wakes the phone, so that it removes its alerts. The
		// end of a counted call would not, because the account knows that call.
		w.send(receipt)
	}},
	{"ping", func(w *countsWorld) { w.each(func(a string) Event { return Ping{Account: a} }) }},
	{"laptop on or off", func(w *countsWorld) {
		if w.laptopIsOn {
			w.close("laptop")
		} else {
			w.open("laptop")
		}
		w.laptopIsOn = !w.laptopIsOn
	}},
	{"add a tablet", func(w *countsWorld) { w.add(Key{Service: phone.Service, Node: "tablet"}) }},
	{"delete the phone", func(w *countsWorld) { w.remove(phone) }},
	{"erase the account", func(w *countsWorld) { w.remove(Key{}) }},
	{"Store down or up", func(w *countsWorld) { w.storeIsDown.Store(!w.storeIsDown.Load()) }},
	{"service down or up", func(w *countsWorld) { w.serviceIsDown.Store(!w.serviceIsDown.Load()) }},
}

// playCounts plays the story of a seed. It returns its steps, what was observed
// after each, and the sum of the unread counts. The story ends within three days.
func playCounts(t *testing.T, seed int, hadSession bool) (steps, seen []string, unread int) {
	// No sum of these pauses is close to the time at which an account leaves.
	pauses := []time.Duration{4 * time.Minute, 32 * time.Minute, 3 * time.Hour}
	synctest.Test(t, func(t *testing.T) {
		r := rand.New(rand.NewPCG(uint64(seed), 0))
		accounts := 1
		if seed%25 == 0 {
			accounts = 140
		}
		w := newCountsWorld(t, seed%len(countsSetups), accounts, hadSession)
		for range 19 {
			step := countsSteps[r.IntN(len(countsSteps))]
			pause := pauses[r.IntN(len(pauses))]
			step.do(w)
			if w.storeIsDown.Load() || w.serviceIsDown.Load() { // retries cost time
				pause = pauses[0]
			}
			synctest.Sleep(pause)
			text, n := w.observe()
			steps = append(steps, fmt.Sprint(step.name, ", ", pause))
			seen = append(seen, text)
			unread += n
		}
	})
	return steps, seen, unread
}

func TestCountsChangeOnlyTheBadge(t *testing.T) {
	seeds := 150
	if os.Getenv("PUSH_TEST_FULL") == "1" {
		seeds = 2000
	}
	var kept, notKept int
	for seed := range seeds {
		steps, want, low := playCounts(t, seed, false)
		_, got, high := playCounts(t, seed, true)
		for i := range steps {
			if !assert.Equal(t, want[i], got[i], "seed %d: %q", seed, steps[:i+1]) {
				break
			}
		}
		notKept += low
		kept += high
	}
	assert.Greater(t, kept, notKept, "the sums of all badges")
}

// Other messages keep the account in memory for an hour.
func TestLateTypoWakesNoBusyAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCountsWorld(t, 0, 1, true)
		w.write()
		first := w.lastText
		for range 15 {
			synctest.Sleep(4 * time.Minute)
			w.say("")
		}
		synctest.Sleep(time.Minute)
		require.Len(t, w.phones.Take(), 16)
		w.send(`<body>Ho</body>`+correction, first)
		synctest.Sleep(time.Minute)
		assert.Empty(t, w.phones.Take())
		assert.Equal(t, 17, w.badge())
	})
}

func TestCountsOutlastTheAccount(t *testing.T) {
	for name, c := range map[string]struct {
		step func(w *countsWorld)
		want int
	}{
		"nothing happens":   {func(*countsWorld) {}, 3},
		"the laptop is on":  {func(w *countsWorld) { w.open("laptop") }, 3},
		"the laptop was on": {func(w *countsWorld) { w.visit("laptop") }, 1},
		"the phone was on":  {func(w *countsWorld) { w.visit("phone") }, 1},
		"the phone is on": {func(w *countsWorld) {
			w.open("phone")
			w.write()
			w.close("phone")
		}, 1},
		"three days pass": {func(*countsWorld) { synctest.Sleep(72 * time.Hour) }, 1},
		"one message is read": {func(w *countsWorld) {
			handle(w.t, w.Engine, Displayed{Account: w.users[0], Chat: "romeo@example.net", UpTo: "m1"})
		}, 2},
		"the sender is blocked": {func(w *countsWorld) {
			blocked := ChatChanged{Account: w.users[0], Chat: "romeo@example.net", Blocked: true}
			handle(w.t, w.Engine, blocked)
		}, 1},
		"a request is answered": {func(w *countsWorld) {
			handle(w.t, w.Engine, Offline{Account: w.users[0], Stanza: w.request()})
			synctest.Sleep(time.Hour)
			require.Len(w.t, w.phones.Take(), 1)
			w.open("laptop")
			handle(w.t, w.Engine, ChatChanged{Account: w.users[0], Chat: requester, Answered: true})
		}, 3},
		"the account is new": {func(w *countsWorld) {
			handle(w.t, w.Engine, AccountRemoved{Account: w.users[0]})
			w.add(phone)
		}, 1},
	} {
		for setup := range countsSetups {
			synctest.Test(t, func(t *testing.T) {
				w := newCountsWorld(t, setup, 1, true)
				require.Equal(t, 1, w.badge())
				require.Equal(t, 2, w.badge())
				c.step(w)
				synctest.Sleep(time.Hour)
				st, err := w.Inspect(t.Context(), w.users[0])
				require.NoError(t, err)
				assert.Equal(t, c.want-1, st.Registrations[0].Unread, name)
				assert.Equal(t, c.want, w.badge(), name)
			})
		}
	}
}

// The user blocks a sender on her laptop, an hour after his message.
func TestBlockTellsALoggedOutPhone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCountsWorld(t, 0, 1, true)
		p := w.Policy()
		require.NoError(t, p.Set("TellRead=true"))
		require.NoError(t, w.SetPolicy(p))
		require.Equal(t, 1, w.badge())
		w.open("laptop")
		blocked := ChatChanged{Account: w.users[0], Chat: "romeo@example.net", Blocked: true}
		handle(t, w.Engine, blocked)
		synctest.Sleep(time.Minute)
		updates := w.phones.Take()
		require.Len(t, updates, 1)
		assert.Equal(t, ClassPlain, updates[0].Class)
		assert.Zero(t, updates[0].Unread)
	})
}

// The user reads the only message elsewhere, an hour after it has rung.
func TestLoggedOutPhoneLearnsOfEmptyBadge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCountsWorld(t, 0, 1, true)
		require.Equal(t, 1, w.badge())
		handle(t, w.Engine, Displayed{Account: w.users[0], Chat: "romeo@example.net"},
			Ping{Account: w.users[0]})
		synctest.Sleep(time.Minute)
		updates := w.phones.Take()
		require.Len(t, updates, 1)
		assert.Zero(t, updates[0].Unread)
		assert.True(t, updates[0].TellZero)
	})
}

// A long fault of its push service has disabled the phone. A try has failed a
// quarter of an hour ago, so the next alert waits, and rings after the repair.
func TestLoggedOutPhoneKeepsItsLastTry(t *testing.T) {
	for setup := range countsSetups {
		synctest.Test(t, func(t *testing.T) {
			w := newCountsWorld(t, setup, 1, true)
			w.phones.SetReply(refusing("cancel", "internal-server-error"))
			for _, pause := range []time.Duration{20 * time.Hour, 15 * time.Minute, time.Minute} {
				w.write()
				synctest.Sleep(pause)
			}
			w.phones.Take()
			w.phones.SetReply(accept)
			synctest.Sleep(6 * time.Hour)
			assert.Len(t, w.phones.Take(), 1)
		})
	}
}

// Her laptop is late to acknowledge a channel's line. No queue has a message
// that has rung, so a stop has nothing to store.
func TestCountsAloneAreNotStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCountsWorld(t, 1, 1, true)
		require.Equal(t, 1, w.badge())
		w.open("laptop")
		line := message("line")
		line.From = "town@rooms.example.net/romeo"
		line.Type = MessageGroupchat
		line.Info = &ChatInfo{Nick: "Jule", Public: FactYes}
		laptop := SessionID{Account: w.users[0], ID: "laptop"}
		handle(t, w.Engine, AckDelayed{Session: laptop, Stanzas: []Stanza{line}})
		w.close("laptop")
		require.NoError(t, w.Close(t.Context()))
		assert.Empty(t, snapshots(t, w.store.(Keeper)))
	})
}

func TestCountsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCountsWorld(t, 0, 1, true)
		w.badge()
		assert.Equal(t, 1, parts(w.Engine)["counts"])
		synctest.Sleep(72 * time.Hour)
		assert.Empty(t, parts(w.Engine))
	})
}

// An account without counts has forgotten these messages, and alerts again.
func TestCountedMessageAlertsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCountsWorld(t, 0, 1, true)
		line := w.say("")
		w.write()
		synctest.Sleep(time.Hour)
		require.NotEmpty(t, w.phones.Take())
		handle(t, w.Engine, Offline{Account: w.users[0], Stanza: message(w.lastText)})
		w.say(fmt.Sprintf(correction, line))
		synctest.Sleep(time.Hour)
		assert.Equal(t, 3, w.badge())
	})
}

// The server delivers an open request at each login, and the phone falls asleep
// before it has acknowledged that copy.
func TestCountedRequestAlertsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCountsWorld(t, 0, 1, true)
		handle(t, w.Engine, Offline{Account: w.users[0], Stanza: w.request()})
		synctest.Sleep(time.Hour)
		require.Len(t, w.phones.Take(), 1)

		w.open("phone")
		session := SessionID{Account: w.users[0], ID: "phone"}
		handle(t, w.Engine, HibernationStart{Session: session, Stanzas: []Stanza{w.request()}})
		synctest.Sleep(time.Minute)
		assert.Empty(t, w.phones.Take())
	})
}

// No request was open at the login, so the second one is no copy of the first.
func TestNewRequestsAfterALoginAlert(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newCountsWorld(t, 0, 1, true)
		w.open("phone")
		session := SessionID{Account: w.users[0], ID: "phone"}
		for range 2 {
			handle(t, w.Engine, HibernationStart{Session: session, Stanzas: []Stanza{w.request()}})
			synctest.Sleep(20 * time.Second)
			assert.Len(t, w.phones.Take(), 1)
			handle(t, w.Engine, HibernationEnd{Session: session})
		}
	})
}

// A message rings a minute after the logout, and the server restarts. The phone
// then gets the message, but is slow to acknowledge it.
func TestRestartSoonAfterLogoutRepeatsNoAlert(t *testing.T) {
	for _, isReadAtLogout := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			w := newCountsWorld(t, 1, 1, true)
			w.storeIsDown.Store(!isReadAtLogout)
			w.visit("phone")
			synctest.Sleep(time.Second)
			w.storeIsDown.Store(false)
			synctest.Sleep(time.Minute)
			w.write()
			synctest.Sleep(5 * time.Second)
			require.NotEmpty(t, w.phones.Take())
			require.NoError(t, w.Close(t.Context()))

			w.Engine = newEngine(t, Config{Store: w.store, Publisher: &w.phones})
			w.open("phone")
			handle(t, w.Engine, AckDelayed{
				Session: SessionID{Account: w.users[0], ID: "phone"},
				Stanzas: []Stanza{message(w.lastText)},
			})
			synctest.Sleep(time.Minute)
			assert.Empty(t, w.phones.Take())
		})
	}
}

// The phone logs in, but its connection ends before it has got the message.
func TestCountedMessageAlertsAgainAfterAFailedLogin(t *testing.T) {
	for _, isRead := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			w := newCountsWorld(t, 0, 1, true)
			require.Equal(t, 1, w.badge())
			w.open("phone")
			if isRead {
				w.observe() // reads the registrations
			}
			w.close("phone")
			handle(t, w.Engine, Offline{Account: w.users[0], Stanza: message(w.lastText)})
			synctest.Sleep(time.Minute)
			assert.Len(t, w.phones.Take(), 1)
		})
	}
}
