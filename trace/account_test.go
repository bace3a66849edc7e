package trace_test

import (
	"context"
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/regtest"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/trace"
)

// records returns all lines of a trace.
func records(t *testing.T, in io.Reader) (all []*trace.Record) {
	for r := trace.NewReader(in); ; {
		rec, err := r.Next()
		if err == io.EOF {
			return all
		}
		require.NoError(t, err)
		all = append(all, rec)
	}
}

// TestAccountLines starts a new file for each event of a random load. Each
// account line must describe the account as the Engine had it before the event.
func TestAccountLines(t *testing.T) {
	testenv.Slow(t)
	describe := func(st *push.AccountStatus) (text []string) {
		for _, r := range st.Registrations {
			h := r.Health
			text = append(text, fmt.Sprint(r.Key, r.Client, r.Enabled.UnixMilli(), h.Errors,
				h.Refusals, h.Disabled.IsZero(), h.Cause))
		}
		for _, s := range st.Sessions {
			if s.Client != "" {
				s.Resource = "" // an Engine does not report it
			}
			text = append(text, fmt.Sprintf("%+v", s))
		}
		return text
	}
	forSeeds(t, seeds(15, 100), nil, func(t *testing.T, seed uint64) {
		synctest.Test(t, func(t *testing.T) {
			var files tape
			rec, err := trace.NewRecorder(trace.RecorderConfig{Create: files.create, MaxBytes: 1})
			require.NoError(t, err)
			e, err := push.New(push.Config{
				Host: "example.com", Observer: rec.Observer(),
				Publisher: &flaky{count: map[string]int{}},
			})
			require.NoError(t, err)
			want := make(map[int64][]string) // by the time of the event
			start := time.Now()
			for i, s := range randomLoad(seed, 300) {
				time.Sleep(time.Until(start.Add(s.at + time.Duration(i))))
				st, err := e.Inspect(t.Context(), s.ev.Subject().Account)
				require.NoError(t, err)
				synctest.Wait()
				want[time.Now().UnixNano()] = describe(&st)
				_, err = e.Handle(t.Context(), s.ev)
				require.NoError(t, err)
				synctest.Wait()
			}
			time.Sleep(time.Hour)
			require.NoError(t, e.Close(t.Context()))
			require.NoError(t, rec.Close())
			compared := 0
			for _, r := range records(t, files.joined()) {
				if text, ok := want[r.Time().UnixNano()]; ok && r.Account != nil {
					require.Equal(t, text, describe(r.Account), "seed %d, line %d", seed, r.Line)
					compared++
				}
				if r.Event != nil {
					delete(want, r.Time().UnixNano())
				}
			}
			require.Greater(t, compared, 200)
		})
	})
}

// recordedWith returns the lines that a Recorder writes for the calls of f.
func recordedWith(t *testing.T, f func(o *push.Observer)) []*trace.Record {
	var files tape
	rec, err := trace.NewRecorder(trace.RecorderConfig{Create: files.create, Options: true})
	require.NoError(t, err)
	f(rec.Observer())
	require.NoError(t, rec.Close())
	return records(t, files.joined())
}

// TestRecordsWholeRegistration checks that an account line contains every field
// of a Registration, including fields that are added later.
func TestRecordsWholeRegistration(t *testing.T) {
	for _, k := range []push.Key{
		{Service: "push.example.net", Node: "n"},
		{Service: "https://push.example.net:8443", Node: push.Push2Node + "phone"},
	} {
		want := regtest.Filled("juliet@example.com")
		want.Key = k
		lines := recordedWith(t, func(o *push.Observer) {
			o.Read(want.Account, time.Now(), []push.Registration{want})
			o.Decided(1, time.Now(), push.Ping{Account: want.Account},
				&push.Decision{Account: want.Account}, 0)
		})
		require.Len(t, lines[1].Account.Registrations, 1, k)
		got := lines[1].Account.Registrations[0].Registration
		want.Options[0].Type = "" // the format has only names and values
		require.True(t, regtest.Same(want, got), "want %+v\ngot  %+v", want, got)
	}
}

// TestRecordsResource checks that an account line contains the resource of a
// session with a client ID. A replay needs it to see which session has sent a
// message.
func TestRecordsResource(t *testing.T) {
	var files tape
	synctest.Test(t, func(t *testing.T) {
		id := push.SessionID{Account: "romeo@example.com", ID: "s1"}
		run(t, []step{
			{0, push.SessionOpen{Session: id, JID: id.Account + "/desk", Client: "c1"}},
			{0, push.SessionOpen{Session: push.SessionID{Account: id.Account, ID: "s2"}, JID: id.Account + "/phone", Client: "c2"}},
			{0, push.SessionActive{Session: id}},
		}, true, trace.RecorderConfig{Create: files.create, MaxBytes: 1})
	})
	sessions := records(t, files.files[2])[1].Account.Sessions
	require.Equal(t, []string{"desk", "phone"},
		[]string{sessions[0].Resource, sessions[1].Resource})
}

// TestRecordsClaimOrder checks that the replay of a single file binds the same
// session as the Engine when the bound session ends.
func TestRecordsClaimOrder(t *testing.T) {
	const account = "romeo@example.com"
	k := push.Key{Service: "push.example.net", Node: "n"}
	id := func(s string) push.SessionID { return push.SessionID{Account: account, ID: s} }
	open := func(s string) push.Event { return push.SessionOpen{Session: id(s)} }
	enable := func(s string) push.Event { return push.PushEnable{Session: id(s), Key: k} }
	restore := func(s string) push.Event {
		return push.SessionRestored{Session: id(s), Bound: k, IsBound: true, Superseded: true}
	}
	// In each case, the session "a" is bound when "c" ends.
	for name, c := range map[string]struct{ before, after []push.Event }{
		"older session has enabled later": {
			before: []push.Event{
				open("a"), open("b"), enable("b"), enable("a"), open("c"), enable("c"),
			},
		},
		"restored in the file": {
			before: []push.Event{open("a"), enable("a"), open("c"), enable("c")},
			after:  []push.Event{restore("b")},
		},
		"enabled in the file": {
			before: []push.Event{open("a"), open("b"), open("c"), enable("b"), enable("b")},
			after:  []push.Event{enable("a"), enable("c")},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var steps []step
			for _, ev := range append(c.before, push.SessionActive{Session: id("c")}) {
				steps = append(steps, step{0, ev})
			}
			var files tape
			synctest.Test(t, func(t *testing.T) {
				run(t, steps, true, trace.RecorderConfig{Create: files.create, MaxBytes: 1})
			})
			replay := trace.NewReplay(func(*trace.Line) {})
			last := files.files[len(files.files)-1]
			require.ErrorIs(t, replay.Run(trace.NewReader(last)), io.EOF)
			now := time.Now()
			for _, ev := range append(c.after, push.SessionClose{Session: id("c")}) {
				require.NoError(t, replay.Step(&trace.Record{At: now.UnixMilli(), Event: ev}))
			}
			first := replay.Inspect(account, now).Sessions[0]
			require.Equal(t, push.SessionStatus{ID: "a", Bound: k, IsBound: true}, first)
		})
	}
}

// TestRecordsInOrder checks that times do not decrease if the line of one
// account overtakes that of another.
func TestRecordsInOrder(t *testing.T) {
	now := time.Unix(1000, 1234567)
	lines := recordedWith(t, func(o *push.Observer) {
		for i, account := range []string{"juliet@example.com", "romeo@example.com"} {
			o.Decided(1, now.Add(-time.Duration(i)*time.Second), push.Ping{Account: account},
				&push.Decision{Account: account}, 0)
		}
	})
	require.Equal(t, push.Ping{Account: "romeo@example.com"}, lines[2].Event)
	require.True(t, lines[2].Time().Equal(now))
}

// TestRecordsChatInfo checks that a replay knows all that the host has said
// about a chat, such as the user's further nicknames.
func TestRecordsChatInfo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var files tape
		rec, err := trace.NewRecorder(trace.RecorderConfig{Create: files.create})
		require.NoError(t, err)
		e, err := push.New(push.Config{Host: "example.com", Observer: rec.Observer(),
			Publisher: push.PublisherFunc(func(context.Context, *push.Notification) error {
				return nil
			})})
		require.NoError(t, err)
		const account = "juliet@example.com"
		_, err = e.Handle(t.Context(), push.PushEnable{
			Session: push.SessionID{Account: account}, Key: push.Key{Service: "push.example.net"},
		})
		require.NoError(t, err)
		info := push.ChatInfo{Public: push.FactYes, Nick: "Juliet", Nicks: []string{"Jules"}}
		for i, m := range []struct {
			nick, text string
			notify     bool
		}{{"Jules", "Juliet is my name", false}, {"Romeo", "Jules, wake up", true},
			{"Romeo", "Good morning", false}} {
			st, err := push.ParseStanza(fmt.Sprint(i), fmt.Appendf(nil,
				`<message type="groupchat" from="garden@rooms.example.com/%s"><body>%s</body></message>`,
				m.nick, m.text))
			require.NoError(t, err)
			st.Info = &info
			d, err := e.Handle(t.Context(), push.RoomMessage{Account: account, Stanza: st})
			require.NoError(t, err)
			require.Equal(t, m.notify, d.Verdicts[0].Notify, m.text)
			time.Sleep(time.Minute)
		}
		require.NoError(t, e.Close(t.Context()))
		require.NoError(t, rec.Close())
		require.Contains(t, files.String(), `"nicks":["Jules"]`)
		replay := trace.NewReplay(func(*trace.Line) {})
		require.ErrorIs(t, replay.Run(trace.NewReader(files.joined())), io.EOF)
		require.Zero(t, replay.Differences())
	})
}

// TestRecordsSessionBeforeRead checks a session that an Engine binds before it
// has read the Store, because a snapshot contains the registration's key.
func TestRecordsSessionBeforeRead(t *testing.T) {
	id, k := push.SessionID{Account: "juliet@example.com", ID: "s1"},
		push.Key{Service: "push.example.net"}
	lines := recordedWith(t, func(o *push.Observer) {
		d := push.Decision{Account: id.Account}
		d.Changes = []push.Change{
			{Key: k, Kind: push.ChangeBound, Session: id.ID, Reason: push.ReasonRestored},
		}
		o.Decided(1, time.Now(), push.SessionRestored{Session: id, Bound: k, IsBound: true}, &d, 0)
		o.Read(id.Account, time.Now(), []push.Registration{{Account: id.Account, Key: k}})
		o.Decided(2, time.Now(), push.Ping{Account: id.Account},
			&push.Decision{Account: id.Account}, 0)
	})
	require.True(t, lines[2].Account.Sessions[0].IsBound)
}
