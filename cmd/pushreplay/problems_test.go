package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhttp"
	"github.com/xmpp-push/push/trace"
	"github.com/xmpp-push/push/wishes"
)

// This file checks that the inspector and pushreplay name the same problem,
// whichever way an operator comes.

const (
	heroine   = "juliet@example.com"
	usersPage = "account?jid=" + heroine
)

var (
	herPhone  = push.Key{Service: "push.example.net", Node: "7c1d0f3a9be24468a1f05c7e93d2b641"}
	herTablet = push.Key{Service: "push.example.org", Node: "9d41c07be3f2486aa15c6e20d8b7f394"}
)

// A userStory happens to Juliet, who has a phone and a tablet. Its latest
// problem, if any, is that the tablet has not got the message of wrong in time.
type userStory struct {
	play   func(s *inspected)
	policy push.Policy
	rang   bool // the tablet has got that message at last
}

var userStories = map[string]userStory{
	"typing notice after a missed message": {play: func(s *inspected) {
		s.loseTablet()
		s.wrong()
		s.raise(push.Offline{Account: heroine, Stanza: s.stanza("nurse", push.ClassPlain)})
	}},
	"presence for the other phone": {play: func(s *inspected) {
		s.loseTablet()
		s.wrong()
		id := push.SessionID{Account: heroine, ID: "s1"}
		presence := push.Stanza{Kind: push.KindPresence, From: heroine + "/phone"}
		s.raise(push.SessionOpen{Session: id, JID: presence.From},
			push.HibernationStart{Session: id, Stanzas: []push.Stanza{presence}})
	}},
	"old line of a room": {play: func(s *inspected) {
		s.switchOff(herPhone)
		s.loseTablet()
		s.wrong()
		old := s.stanza("room", push.ClassImportant)
		old.History = true
		s.raise(push.RoomMessage{Account: heroine, Stanza: old})
	}},
	"last device switched off": {play: func(s *inspected) {
		s.write("nurse")
		s.switchOff(herPhone)
		s.switchOff(herTablet)
		s.wrong()
		s.raise(push.Offline{Account: heroine, Stanza: s.stanza("nurse", push.ClassPlain)})
	}},
	"disabled before a restart": {play: func(s *inspected) {
		s.loseTablet()
		s.restart()
		s.wrong()
	}},
	"other phone woken": {play: func(s *inspected) {
		s.loseTablet()
		s.restart()
		s.raise(push.Ping{Account: heroine, Registrations: []push.Key{herPhone}})
	}},
	"many newer messages": {play: func(s *inspected) {
		s.loseTablet()
		s.wrong()
		s.switchOff(herTablet)
		for range 51 {
			s.write("nurse")
		}
	}},
	"accepted at the second try": {rang: true, play: func(s *inspected) {
		s.replies <- &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
		s.wrong()
		s.write("nurse")
	}},
	"slow push service": {rang: true, play: func(s *inspected) {
		s.pauses <- 15 * time.Second
		s.wrong()
		s.write("nurse")
	}},
	"delayed on purpose": {
		policy: push.Policy{MinInterval: 90 * time.Second},
		play: func(s *inspected) {
			s.write("nurse")
			s.write("nurse")
		},
	},
	"muted chat": {play: func(s *inspected) {
		s.loseTablet()
		s.wrong()
		s.write("tybalt")
	}},
	"connected without a device": {play: func(s *inspected) {
		s.switchOff(herPhone)
		s.switchOff(herTablet)
		s.raise(push.SessionOpen{Session: push.SessionID{Account: heroine, ID: "s1"}})
		s.raise(push.ArchiveAdded{Account: heroine, Stanza: s.stanza("nurse", push.ClassImportant)})
	}},
}

func TestSameProblemByEachWayIn(t *testing.T) {
	for name, story := range userStories {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := inspect(t, story.policy)
				defer func() { require.NoError(t, s.engine.Close(t.Context())) }()
				story.play(s)
				time.Sleep(5 * time.Minute)
				s.checkUsersPages(story)
				s.checkLists()
				s.checkDownload()
			})
		})
	}
}

// namedProblem matches the sentence of a user's page that names a problem.
var namedProblem = regexp.MustCompile(`(?:problem is|problem|last one was) with the (.*? at \S+)`)

// countedProblems matches the headline that counts the problems of a minute.
var countedProblems = regexp.MustCompile(`^(\d+) messages? had a problem`)

// problemIn returns the words with which a page's summary names a problem.
func problemIn(summary string) string {
	if m := namedProblem.FindStringSubmatch(summary); m != nil {
		return m[1]
	}
	return ""
}

// want returns the expected result of problemIn.
func (s *inspected) want() string {
	if s.wrongAt.IsZero() {
		return ""
	}
	return "message from romeo@example.net at " + s.wrongAt.Format(time.TimeOnly)
}

// minute returns the minute of the problem, or else that of the last event.
func (s *inspected) minute() string {
	if s.wrongAt.IsZero() {
		return s.lastAt.Format("15:04")
	}
	return s.wrongAt.Format("15:04")
}

func (s *inspected) checkUsersPages(story userStory) {
	lookUp := func(words ...string) string {
		return "find?q=" + url.QueryEscape(strings.Join(words, " "))
	}
	// Each way says whether its list has the message, if there is a problem.
	ways := map[string]bool{
		lookUp("juliet", s.minute()):       true,
		lookUp(herTablet.Node, s.minute()): true,
		lookUp(herTablet.Node):             true,
		usersPage + "&only=trouble":        true,
		usersPage + "&only=untold":         !story.rang,
		usersPage + "&view=events":         false,
	}
	for _, way := range []string{lookUp("juliet"), usersPage + "&only=silent"} {
		older := s.page(way).Older
		ways[way] = older == ""
		if older != "" {
			ways[older] = true
		}
	}
	for way, isListed := range ways {
		page := s.page(way)
		assert.Equal(s.t, s.want(), problemIn(page.Summary), way)
		var latest time.Time
		marked := 0 // in the minute that was looked up
		for _, m := range slices.Backward(page.Messages) {
			if m.Trouble {
				latest = m.At
			}
			if m.Trouble && m.At.Format("15:04") == s.minute() {
				marked++
			}
		}
		if isListed {
			assert.Equal(s.t, s.wrongAt, latest, "the latest marked row of %s", way)
		}
		if strings.HasSuffix(way, url.QueryEscape(s.minute())) {
			counted := "0"
			if m := countedProblems.FindStringSubmatch(page.Summary); m != nil {
				counted = m[1]
			}
			assert.Equal(s.t, fmt.Sprint(marked), counted, way)
		}
	}
}

func (s *inspected) checkLists() {
	for _, way := range []string{"accounts", "find?q=" + s.minute()} {
		users := s.page(way).Accounts
		require.Len(s.t, users, 1, way)
		assert.WithinDuration(s.t, s.wrongAt, users[0].TroubleAt, 30*time.Second, way)
	}
	var latest time.Time
	if events := s.page(usersPage + "&view=events&only=trouble").Events; events != nil {
		latest = events[0].At
	}
	assert.WithinDuration(s.t, s.wrongAt, latest, 30*time.Second, "the events with trouble")
}

func (s *inspected) checkDownload() {
	file := s.get("trace?jid=" + heroine).Body.String()
	for _, question := range []string{"juliet", herTablet.Node, "juliet " + s.minute()} {
		_, out, _ := command(s.t, file, "-why", question)
		assert.Equal(s.t, s.want(), problemIn(out), "-why %s", question)
	}
	status, out, stderr := command(s.t, file, "-trouble", "-format", "json")
	require.Zero(s.t, status, out+stderr)
	var latest time.Time
	for text := range strings.Lines(out) {
		var l trace.Line
		require.NoError(s.t, json.Unmarshal([]byte(text), &l))
		latest = time.UnixMilli(l.At).UTC()
	}
	assert.WithinDuration(s.t, s.wrongAt, latest, 30*time.Second, "-trouble:\n%s", out)
}

func TestDownloadDoesNotDenyOperatorsAction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := inspect(t, push.Policy{})
		defer s.engine.Close(t.Context())
		s.loseTablet()
		_, err := s.engine.Revive(t.Context(), push.Revival{Service: herTablet.Service})
		require.NoError(t, err)
		s.write("nurse")
		_, out, _ := command(t, s.get("trace?jid="+heroine).Body.String())
		assert.Regexp(t, "enabled .*operator", out)
	})
}

// A full History has lost the start of the connection that gets the message.
func TestConnectedUserOfFullHistoryHasNoProblem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &inspected{t: t, kept: pushhttp.HistoryConfig{Lines: 16}}
		s.cfg = push.Config{Host: "example.com", Store: push.NewMemoryStore()}
		s.cfg.Publisher = push.PublisherFunc(s.publish)
		s.restart()
		defer s.engine.Close(t.Context())
		s.raise(push.SessionOpen{Session: push.SessionID{Account: heroine, ID: "s1"}})
		for range 20 {
			st := s.stanza("nurse", push.ClassImportant)
			s.raise(push.ArchiveAdded{Account: heroine, Stanza: st})
		}
		assert.Empty(t, problemIn(s.page(usersPage).Summary))
		s.checkLists()
		s.wrong()
		s.checkLists()
	})
}

// Each recording has a problem that is shown by another kind of line.
func TestTroubleSelectsProblems(t *testing.T) {
	const (
		user    = `"user":"juliet@example.com"`
		enable  = `{"at":0,"type":"push-enable",` + user + "," + phoneKey + "}"
		message = `{"at":1000,"type":"offline",` + user + `,"stanza":{"id":"m1",` +
			`"xml":"<message from='romeo@example.net'><body>x</body></message>"}`
		config = `{"type":"config","host":"example.com"`
	)
	for want, lines := range map[push.Reason][]string{
		push.ReasonNoRegistration: {message + "}"},
		push.ReasonStore: {
			config + `,"replies":"recorded"}`, message + `,"decided":[{"reason":"store-failed"}]}`,
		},
		push.ReasonLimit: {
			config + `,"policy":{"max_registrations":1}}`,
			enable, strings.Replace(enable, `"n"`, `"o"`, 1),
		},
		push.ReasonServiceNotAllowed: {
			config + `,"policy":{"allowed_services":"a.example"}}`, enable,
		},
		push.ReasonTooOld: {
			config + `,"replies":"trace","policy":{"expire_ms":60000}}`, enable, message + "}",
		},
	} {
		_, out, stderr := command(t, strings.Join(lines, "\n"), "-trouble", "-format", "json")
		assert.Contains(t, out, fmt.Sprintf(`"reason":%q`, want), stderr)
	}
}

// Each Engine numbers its events anew, and the recording needs several batches.
func TestTroubleInLongRecording(t *testing.T) {
	testenv.Slow(t)
	const (
		config = `{"type":"config","host":"example.com","replies":"recorded","started":%d}` + "\n"
		event  = `{"at":%d,"number":%d,"type":"offline","user":"u%d@example.com",` +
			`"stanza":{"id":"m%[1]d","xml":"<message from='a@example.net'>%[4]s</message>"}}` + "\n"
		events = batchSize / 2
	)
	var b strings.Builder
	for i := range events {
		if i%(events/2) == 0 {
			fmt.Fprintf(&b, config, i+1)
		}
		content := []string{"<body>x</body>", "<received xmlns='urn:xmpp:receipts' id='a'/>"}[i%2]
		fmt.Fprintf(&b, event, i+1, i%(events/2)+1, i%7, content)
	}
	_, out, stderr := command(t, b.String(), "-trouble", "-format", "json")
	assert.Equal(t, events/2, strings.Count(out, "\n"), stderr)
}

// inspected is a server with an inspector.
type inspected struct {
	t      *testing.T
	cfg    push.Config
	kept   pushhttp.HistoryConfig
	engine *push.Engine
	pages  *pushhttp.Handler
	// replies and pauses change the next answer of the tablet's push service.
	replies chan error
	pauses  chan time.Duration

	stanzas         int
	wrongAt, lastAt time.Time // of the call of wrong, and of the last event
}

// mutedTybalt says that Juliet has muted her chat with Tybalt.
type mutedTybalt struct{}

func (mutedTybalt) Chat(_ context.Context, _, chat string) (info push.ChatInfo, err error) {
	if chat == "tybalt@example.net" {
		info.Settings = []wishes.ChatSetting{{Notify: wishes.NotifyNever}}
	}
	return info, nil
}

// inspect starts a server at which Juliet has both devices.
func inspect(t *testing.T, p push.Policy) *inspected {
	s := &inspected{t: t, replies: make(chan error, 1), pauses: make(chan time.Duration, 1)}
	s.cfg = push.Config{Host: "example.com", Store: push.NewMemoryStore(), Policy: p}
	s.cfg.Chats = mutedTybalt{}
	s.cfg.Publisher = push.PublisherFunc(s.publish)
	s.restart()
	for _, k := range []push.Key{herPhone, herTablet} {
		s.raise(push.PushEnable{Session: push.SessionID{Account: heroine}, Key: k})
	}
	return s
}

func (s *inspected) publish(_ context.Context, n *push.Notification) error {
	if n.Key != herTablet {
		return nil
	}
	select {
	case err := <-s.replies:
		return err
	case d := <-s.pauses:
		time.Sleep(d)
	default:
	}
	return nil
}

// restart replaces the Engine, if there is one, and the History.
func (s *inspected) restart() {
	if s.engine != nil {
		require.NoError(s.t, s.engine.Close(s.t.Context()))
	}
	history := pushhttp.NewHistory(s.kept)
	s.cfg.Observer = history.Observer()
	var err error
	s.engine, err = push.New(s.cfg)
	require.NoError(s.t, err)
	s.pages, err = pushhttp.New(pushhttp.Config{
		Engine: s.engine, History: history, LoopbackDevelopment: true,
	})
	require.NoError(s.t, err)
}

// raise raises some events, and waits for a minute.
func (s *inspected) raise(events ...push.Event) {
	s.lastAt = time.Now().UTC()
	for _, ev := range events {
		_, err := s.engine.Handle(s.t.Context(), ev)
		require.NoError(s.t, err)
	}
	time.Sleep(time.Minute)
}

// stanza returns a message with a text, or a typing notice if class is plain.
func (s *inspected) stanza(sender string, class push.Class) push.Stanza {
	s.stanzas++
	content := "<body>Hi</body>"
	if class == push.ClassPlain {
		content = "<composing xmlns='http://jabber.org/protocol/chatstates'/>"
	}
	st, err := push.ParseStanza(fmt.Sprint("m", s.stanzas), fmt.Appendf(nil,
		"<message from='%s@example.net' to='%s'>%s</message>", sender, heroine, content))
	require.NoError(s.t, err)
	return st
}

func (s *inspected) write(sender string) {
	s.raise(push.Offline{Account: heroine, Stanza: s.stanza(sender, push.ClassImportant)})
}

// wrong writes the message that has the story's latest problem.
func (s *inspected) wrong() {
	s.wrongAt = time.Now().UTC()
	s.write("romeo")
}

// loseTablet lets the tablet's push service disable it.
func (s *inspected) loseTablet() {
	s.replies <- &push.ReplyError{Type: "cancel", Condition: "item-not-found"}
	s.write("nurse")
}

func (s *inspected) switchOff(k push.Key) {
	s.raise(push.PushDisable{Session: push.SessionID{Account: heroine}, Key: k})
}

// get requests a page as data, and follows its redirects.
func (s *inspected) get(path string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(http.MethodGet, "http://localhost/"+path, nil)
	r.RemoteAddr = "127.0.0.1:1"
	r.Header.Set("Accept", "application/json")
	w := httptest.NewRecorder()
	s.pages.ServeHTTP(w, r)
	if w.Code == http.StatusSeeOther {
		return s.get(w.Header().Get("Location"))
	}
	require.Equal(s.t, http.StatusOK, w.Code, path)
	return w
}

// pageData has the fields of the pages that say what is a problem.
type pageData struct {
	Summary, Older   string
	Messages, Events []struct {
		At      time.Time
		Trouble bool
	}
	Accounts []struct {
		TroubleAt time.Time `json:"trouble_at"`
	}
}

func (s *inspected) page(path string) (p pageData) {
	require.NoError(s.t, json.Unmarshal(s.get(path).Body.Bytes(), &p))
	return p
}
