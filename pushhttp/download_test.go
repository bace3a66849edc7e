package pushhttp

import (
	"context"
	"fmt"
	"io"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
	"github.com/xmpp-push/push/wishes"
)

// This file tests the download of a history.

// TestDownload checks that the replay of a downloaded history makes the same
// Decisions and sends the same notifications. In one case, the beginning of the
// history is missing. The history contains the events of two Engines, one after
// the other.
func TestDownload(t *testing.T) {
	for name, bound := range map[string]HistoryConfig{
		"whole": {}, "evicted": {Lines: 2000, PerAccount: 40},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := NewHistory(bound)
				for round := range 2 {
					tries := 0
					var live []string
					watch := &push.Observer{
						Decided: func(number uint64, _ time.Time, ev push.Event, d *push.Decision,
							_ time.Duration) {
							if d.Account == juliet && len(d.Verdicts) > 0 {
								live = append(live, fmt.Sprint(ev.Name(), d.Verdicts))
							}
						},
						Sent: func(_ time.Time, n *push.Notification) {
							if n.Account == juliet {
								live = append(live,
									fmt.Sprint("publish ", n.Key, n.Class, n.Count, n.Try))
							}
						},
					}
					e, err := push.New(push.Config{
						Host: "example.com", Store: push.NewMemoryStore(),
						Observer: push.Observers(h.Observer(), watch),
						Veto:     no{},
						Policy: push.Policy{
							Delay: 300 * time.Millisecond, RetryMin: 500 * time.Millisecond,
							MinInterval: -1 + time.Duration(round)*2, Expire: 30 * time.Second,
							MaxErrors: 4,
						},
						Publisher: push.PublisherFunc(func(_ context.Context,
							n *push.Notification) error {
							time.Sleep(50 * time.Millisecond)
							if tries++; tries%5 == 2 {
								return &push.ReplyError{
									Type: "wait", Condition: "resource-constraint",
								}
							} else if tries%7 == 3 {
								return &push.ReplyError{Type: "cancel", Condition: "bad-request"}
							}
							return nil
						}),
					})
					require.NoError(t, err)
					p, err := New(Config{Engine: e, History: h, Authorize: anybody})
					require.NoError(t, err)
					s := &scene{t, e, h, p}
					for i := range 20 {
						id := push.SessionID{Account: juliet, ID: fmt.Sprint("s", round, i)}
						m := func(j int) push.Stanza {
							return chat(fmt.Sprintf("m%d-%d-%d", round, i, j), juliet)
						}
						s.raise(push.SessionOpen{
							Session: id, JID: juliet + "/phone",
						}, push.PushEnable{
							Session: id, Key: phone,
							Options: []push.Field{{Var: "secret", Values: []string{secret}}},
						},
							push.ArchiveAdded{Account: juliet, Stanza: m(1)}, push.AckDelayed{
								Session: id, Stanzas: []push.Stanza{m(1), m(2)},
							}, push.HibernationStart{
								Session: id, Stanzas: []push.Stanza{m(2), m(3)},
							})
						time.Sleep(time.Duration(i) * 170 * time.Millisecond)
						s.raise(push.StanzaQueued{Session: id, Stanza: m(4)},
							push.Ping{Account: juliet})
						if i%3 == 0 {
							s.raise(push.HibernationEnd{Session: id})
						}
						s.raise(push.SessionClose{Session: id},
							push.Offline{Account: juliet, Stanza: m(5)})
					}
					time.Sleep(time.Minute)
					require.NoError(t, e.Close(t.Context()))
					w := s.get("trace?jid=" + juliet)
					assert.Contains(t, w.Header().Get("Content-Disposition"), "attachment")
					assert.NotContains(t, w.Body.String(), text)
					assert.NotContains(t, w.Body.String(), secret)
					var again, differs []string
					r := trace.NewReplay(func(l *trace.Line) {
						if l.Kind == "difference" {
							differs = append(differs, l.Text)
						}
					})
					r.Observe(&push.Observer{
						Decided: func(_ uint64, _ time.Time, ev push.Event, d *push.Decision,
							_ time.Duration) {
							if len(d.Verdicts) > 0 {
								again = append(again, fmt.Sprint(ev.Name(), d.Verdicts))
							}
						},
						Sent: func(_ time.Time, n *push.Notification) {
							again = append(again,
								fmt.Sprint("publish ", n.Key, n.Class, n.Count, n.Try))
						},
					})
					require.ErrorIs(t, r.Run(trace.NewReader(w.Body)), io.EOF)
					for _, d := range differs {
						assert.Contains(t, d, "before the recording began",
							"the only differences may be those due to missing events")
					}
					require.Greater(t, len(live), 100)
					if name == "whole" {
						assert.Empty(t, differs)
						assert.Equal(t, live, again[len(again)-len(live):])
					} else {
						require.Greater(t, len(again), 10)
						assert.Equal(t, live[len(live)-5:], again[len(again)-5:])
					}
				}
			})
		})
	}
}

// TestDownloadOfEchoes sends a text after each of six logins. The replay must
// see the same echoes as the Engine, although it does not get the texts.
func TestDownloadOfEchoes(t *testing.T) {
	different := func(i int) string { return fmt.Sprint(text, i) }
	equal := func(int) string { return text }
	unknown := func(int) string { return "" }
	for _, c := range []struct {
		name, from string
		text       func(login int) string
		hidden     bool
		isEcho     bool
	}{
		{name: "different", from: "sms.example.net", text: different},
		{name: "equal", from: "sms.example.net", text: equal, isEcho: true},
		{name: "different spoilers", from: "sms.example.net", text: different, hidden: true},
		{name: "unknown", from: "sms.example.net", text: unknown},
		{name: "unknown of the user's server", from: "example.com", text: unknown, isEcho: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startWith(t, push.Config{})
				defer s.stop()
				id := s.asleep(juliet, phone)
				for i := range 6 {
					st := chat(fmt.Sprint("code", i), juliet)
					st.From = c.from
					st.Content = push.ContentText
					st.Body = c.text(i)
					if c.hidden {
						st.Details = &push.Details{Hidden: st.Body}
						st.Body = ""
					}
					s.raise(push.HibernationEnd{Session: id})
					s.raise(push.HibernationStart{Session: id, Stanzas: []push.Stanza{st}})
					time.Sleep(time.Minute)
				}
				file := s.get("trace?jid=" + juliet).Body
				assert.NotContains(t, file.String(), text)
				assert.Equal(t, c.isEcho, strings.Contains(file.String(), "login-echo"))
				assertReplays(t, file.String())

				// Older versions wrote one token for all texts of the same length.
				token := regexp.MustCompile(`~[0-9a-f]{16}`)
				assertReplays(t, token.ReplaceAllString(file.String(), "~0123456789abcdef"))
			})
		})
	}
}

// no is a Vetoer that mutes some messages.
type no struct{}

func (no) VetoStanza(_ *push.Registration, st push.Stanza) string {
	if strings.HasSuffix(st.ID, "7-3") {
		return "muted"
	}
	return ""
}
func (no) VetoPublish(context.Context, *push.Notification) string { return "" }

// TestDownloadWithoutLogin sends a message that is only for a desktop, whose
// login has left the history.
func TestDownloadWithoutLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWith(t, push.Config{})
		defer s.stop()
		desktop := push.SessionID{Account: juliet, ID: "desktop"}
		other := push.SessionID{Account: juliet, ID: "another"}
		s.raise(push.SessionOpen{Session: desktop, JID: juliet + "/desk", Client: "1"})
		s.raise(push.SessionOpen{Session: other, JID: juliet + "/other", Client: "2"})
		for range 10_000 { // the default of HistoryConfig.PerAccount
			s.raise(push.SessionActive{Session: desktop})
		}
		s.asleep(juliet, phone)
		st := chat("m2", juliet+"/desk")
		st.NoCopy = true
		s.raise(push.ArchiveAdded{Account: juliet, Stanza: st})
		s.raise(push.SessionClose{Session: other})
		st.ID = "m3"
		s.raise(push.ArchiveAdded{Account: juliet, Stanza: st})
		time.Sleep(time.Minute)
		assertReplays(t, s.get("trace?jid="+juliet).Body.String())
	})
}

// TestDownloadWithoutEnable begins with a device that has enabled push before
// the server's start. After a message, its app may enable push again.
func TestDownloadWithoutEnable(t *testing.T) {
	st := chat("m1", juliet)
	contact, _, _ := strings.Cut(st.From, "/")
	muted := &wishes.Wishes{Muted: []string{contact}}
	for name, c := range map[string]struct{ before, after *wishes.Wishes }{
		"muted before": {before: muted},
		"muted again":  {before: muted, after: muted},
		"muted later":  {after: muted},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := push.NewMemoryStore()
				enable := push.PushEnable{Session: push.SessionID{Account: juliet}, Key: phone}
				s := startWith(t, push.Config{Store: store})
				enable.Wishes = c.before
				s.raise(enable)
				s.stop()

				s = startWith(t, push.Config{Store: store})
				defer s.stop()
				s.raise(push.ArchiveAdded{Account: juliet, Stanza: st})
				time.Sleep(time.Minute)
				if c.after != nil {
					enable.Wishes = c.after
					s.raise(enable)
				}
				assertReplays(t, s.get("trace?jid="+juliet).Body.String())
			})
		})
	}
}

// A setting that silences other stanzas must not turn an echo into a new text.
func TestDownloadWithOtherSettings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startWith(t, push.Config{Policy: push.Policy{WakeForAll: true}})
		defer s.stop()
		id := s.asleep(juliet, phone)
		for i := range 8 {
			st := chat(fmt.Sprint("motd", i), juliet)
			st.From = "example.com"
			st.Content = push.ContentText
			p := push.Stanza{ID: fmt.Sprint("p", i), Kind: push.KindPresence, From: "a@b/c"}
			s.raise(push.HibernationEnd{Session: id})
			s.raise(push.HibernationStart{Session: id, Stanzas: []push.Stanza{st, p}})
			time.Sleep(time.Minute)
		}
		file := s.get("trace?jid=" + juliet).Body.String()
		alerts := func(change func(*push.Policy)) (n int) {
			r := trace.NewReplay(func(l *trace.Line) {
				if l.Kind == "publish" && fmt.Sprint(l.Class) == "important" {
					n++
				}
			})
			r.Try(change)
			require.ErrorIs(t, r.Run(trace.NewReader(strings.NewReader(file))), io.EOF)
			return n
		}
		want := alerts(func(*push.Policy) {})
		require.NotZero(t, want)
		assert.Equal(t, want, alerts(func(p *push.Policy) { p.WakeForAll = false }))
	})
}

// The policy changes while a publish awaits its reply. The pages and the
// download must use the policy that each message had.
func TestPolicyChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := func(context.Context, *push.Notification) error {
			time.Sleep(10 * time.Second)
			return nil
		}
		s := startWith(t, push.Config{Publisher: push.PublisherFunc(slow)})
		defer s.stop()
		session := s.asleep(juliet, phone)
		write := func(id string, wait time.Duration) {
			s.raise(push.StanzaQueued{Session: session, Stanza: chat(id, juliet)})
			time.Sleep(wait)
		}
		write("m1", time.Second)
		require.NoError(t, s.SetPolicy(push.Policy{IncludeBody: true, ChatInterval: time.Hour}))
		write("m2", time.Minute)
		write("m3", time.Minute)

		assert.Contains(t, s.says("/"), "The settings were changed: IncludeBody, ChatInterval.")
		const hadText = "contained the text of the message"
		assert.NotContains(t, s.says("/story?stanza=m1&jid="+juliet), hadText)
		assert.Contains(t, s.says("/story?stanza=m2&jid="+juliet), hadText)
		assertReplays(t, s.get("/trace?jid="+juliet).Body.String())
	})
}

// assertReplays checks that the replay of a download finds no difference.
func assertReplays(t *testing.T, file string) {
	t.Helper()
	r := trace.NewReplay(func(l *trace.Line) {
		assert.NotEqual(t, "difference", l.Kind, l.Text)
	})
	require.ErrorIs(t, r.Run(trace.NewReader(strings.NewReader(file))), io.EOF)
	assert.Zero(t, r.Incomparable(), "such an account would show no difference")
}

func TestDownloadControlsNoTerminal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		defer s.Close(t.Context())
		id := s.asleep(juliet, phone)
		s.raise(push.StanzaQueued{Session: id, Stanza: chat("a\u009b2J\u202eb", juliet)})
		text := s.get("trace?jid=" + juliet).Body.String()
		assert.Contains(t, text, `a\u009b2J\u202eb`)
		assert.False(t, strings.ContainsAny(text, "\u009b\u202e"))
	})
}
