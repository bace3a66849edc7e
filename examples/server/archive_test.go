package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/wire/element"
)

// This file tests the message archive and its limits.

// TestArchive reads the pages of an archive in both directions.
func TestArchive(t *testing.T) {
	bubble(t, func(w *world) {
		romeo, nurse := w.connect("romeo", "balcony"), w.connect("nurse", "n")
		for i := range 5 {
			romeo.Chat("juliet@localhost", fmt.Sprint("r", i))
			time.Sleep(time.Second)
		}
		nurse.Chat("juliet@localhost", "n0")
		romeo.Send(xmlf(`
			<message type="chat" to="juliet@localhost">
				<body>secret</body>
				<no-store xmlns="urn:xmpp:hints"/>
			</message>`))
		time.Sleep(time.Second)
		juliet := w.connect("juliet", "phone")
		query := func(form *element.Element, rsm ...any) (bodies []string, fin *element.Element) {
			t.Helper()
			reply, err := juliet.Request(w.ctx(), "set", "",
				element.New(nsMAM, "query", "queryid", "q").Add(form,
					element.New(nsRSM, "set").Add(rsm...)))
			w.ok(err)
			for {
				ctx, cancel := context.WithTimeout(w.ctx(), time.Millisecond)
				e, err := juliet.Receive(ctx, func(e *element.Element) bool {
					return e.Child(nsMAM, "result") != nil
				})
				cancel()
				if err != nil {
					return bodies, reply.First()
				}
				bodies = append(bodies, peer.BodyOf(e))
			}
		}
		maximum := func(n string) *element.Element { return element.New(nsRSM, "max").Add(n) }
		check := func(bodies []string, fin *element.Element, complete bool,
			want ...string) *element.Element {
			t.Helper()
			if !slices.Equal(bodies, want) || (fin.Get("complete") == "true") != complete {
				t.Errorf("%q, %s; want %q", bodies, fin, want)
			}
			return fin.Child(nsRSM, "set")
		}
		bodies, fin := query(nil)
		check(bodies, fin, true, "r0", "r1", "r2", "r3", "r4", "n0")
		bodies, fin = query(nil, maximum("4"))
		set := check(bodies, fin, false, "r0", "r1", "r2", "r3")
		bodies, fin = query(nil, maximum("4"),
			element.New(nsRSM, "after").Add(set.Child(nsRSM, "last").Text()))
		check(bodies, fin, true, "r4", "n0")
		bodies, fin = query(nil, maximum("2"), element.New(nsRSM, "before"))
		set = check(bodies, fin, false, "r4", "n0")
		bodies, fin = query(nil, maximum("9"),
			element.New(nsRSM, "before").Add(set.Child(nsRSM, "first").Text()))
		check(bodies, fin, true, "r0", "r1", "r2", "r3")
		bodies, fin = query(element.Form("submit", nsMAM, "with", "nurse@localhost"))
		check(bodies, fin, true, "n0")
		for with, want := range map[string][]string{
			"nurse@localhost/n": {"n0"}, "nurse@localhost/other": nil, "juliet@localhost": nil,
		} {
			bodies, fin = query(element.Form("submit", nsMAM, "with", with))
			check(bodies, fin, true, want...)
		}
		bodies, fin = query(element.Form("submit", nsMAM, "start",
			time.Now().Add(-2500*time.Millisecond).UTC().Format(time.RFC3339Nano)))
		check(bodies, fin, true, "r4", "n0")
		juliet.Chat("NURSE@localhost/it's", "j0")
		for _, with := range []string{"nurse@localhost/it's", juliet.JID} {
			bodies, fin = query(element.Form("submit", nsMAM, "with", with))
			check(bodies, fin, true, "j0")
		}
		_, err := juliet.Request(w.ctx(), "set", "", xmlf(`
			<query xmlns="urn:xmpp:mam:2">
				<set xmlns="http://jabber.org/protocol/rsm"><after>?</after></set>
			</query>`))
		assert.Error(t, err, "a query after an unknown message returned no error")
		for _, c := range []*peer.Client{romeo, nurse, juliet} {
			c.Close()
		}
	})
}

// TestPreferences checks the archive preferences of an account.
func TestPreferences(t *testing.T) {
	bubble(t, func(w *world) {
		juliet, romeo, nurse := w.connect("juliet", "phone"), w.connect("romeo", "balcony"),
			w.connect("nurse", "n")
		prefs := func(def, always, never string) *element.Element {
			p := element.New(nsMAM, "prefs", "default", def)
			for name, j := range map[string]string{"always": always, "never": never} {
				list := element.New(nsMAM, name)
				if j != "" {
					list.Add(element.New(nsMAM, "jid").Add(j))
				}
				p.Add(list)
			}
			return p
		}
		reply, err := juliet.Request(w.ctx(), "get", "", element.New(nsMAM, "prefs"))
		w.ok(err)
		if p := reply.First(); !p.Is(nsMAM, "prefs") || p.Get("default") != "always" {
			t.Errorf("default preferences: %s", p)
		}
		n := 0
		// kept sends a message from both contacts, and returns whose messages
		// are archived.
		kept := func(set *element.Element) (got string) {
			t.Helper()
			_, err := juliet.Request(w.ctx(), "set", "", set)
			w.ok(err)
			n++
			for _, c := range []*peer.Client{romeo, nurse} {
				body := fmt.Sprint(c.JID, n)
				_, err := c.Chat("juliet@localhost", body)
				w.ok(err)
				w.ok(juliet.Body(w.ctx(), body)) // it is delivered in any case
			}
			for _, text := range archive(w.t, juliet) {
				if strings.HasSuffix(text, fmt.Sprint(n)) {
					got += text[:1]
				}
			}
			return got
		}
		for _, c := range []struct {
			set  *element.Element
			want string
		}{
			{prefs("never", "", ""), ""},
			{prefs("never", "nurse@localhost/any", ""), "n"},
			{prefs("always", "", "nurse@localhost"), "r"},
			{prefs("roster", "", ""), ""},
			{prefs("always", "", ""), "rn"},
		} {
			if got := kept(c.set); got != c.want {
				t.Errorf("%s: archived from %q, want %q", c.set, got, c.want)
			}
		}
		_, err = juliet.Request(w.ctx(), "set", "", xmlf(`
			<query xmlns="jabber:iq:roster"><item jid="nurse@localhost"/></query>`))
		w.ok(err)
		if got := kept(prefs("roster", "", "")); got != "n" {
			t.Errorf("contacts only: archived from %q, want only the nurse", got)
		}
		_, err = juliet.Request(w.ctx(), "set", "", prefs("sometimes", "", ""))
		assert.Error(t, err, "an unknown default was accepted")
		for _, c := range []*peer.Client{juliet, romeo, nurse} {
			c.Close()
		}
	})
}

// FuzzParseFilter checks that the database accepts each filter, and that no
// filter selects a message of another account.
func FuzzParseFilter(f *testing.F) {
	f.Add("", "", "")
	f.Add("romeo@localhost/a'b", "2000-01-01T00:00:00Z", "9999-12-31T23:59:59.999-23:59")
	f.Add("juliet@localhost/' OR 1 --", "", "")
	f.Add("@", "yesterday", "0000-01-01T00:00:00Z")
	s, err := NewServer(Config{Domain: "localhost", Logger: slog.New(slog.DiscardHandler)})
	require.NoError(f, err)
	defer s.Close(f.Context())
	w := &world{t: f, srv: s}
	w.ok(s.AddAccount("juliet", "pw"))
	w.ok(s.AddAccount("romeo", "pw"))
	for _, resource := range []string{"a'b", "' OR 1 --"} {
		w.store("romeo", "romeo@localhost/"+resource, "juliet@localhost/"+resource, "secret")
	}
	w.ok(w.srv.db.Settle())
	juliet := w.srv.accountNamed("juliet")
	f.Fuzz(func(t *testing.T, with, start, end string) {
		form := element.New(element.NSForm, "x")
		for name, value := range map[string]string{"with": with, "start": start, "end": end} {
			field := element.New(element.NSForm, "field", "var", name)
			form.Add(field.Add(element.New(element.NSForm, "value").Add(value)))
		}
		filter, ok := juliet.parseFilter(form)
		if !ok {
			return
		}
		n, err := juliet.aggregate("count(*)", filter)
		assert.NoError(t, err, "the filter %v", filter)
		assert.Zero(t, n, "the filter %v", filter)
	})
}

// rows returns the number of stored messages that meet an SQL condition.
func (w *world) rows(where string, args ...any) (n int) {
	w.t.Helper()
	w.ok(w.srv.db.Settle())
	w.ok(w.srv.db.ReadValue(&n, "SELECT count(*) FROM message WHERE "+where, args...))
	return n
}

// store puts a message into the archive of one of its two parties.
func (w *world) store(owner, from, to, body string) {
	a := w.srv.accountNamed(owner)
	defer a.lockTransaction()()
	a.archive(&message{id: newID(), at: time.Now(),
		el: element.New("", "message", "from", from, "to", to).Add(
			element.New("", "body").Add(body))}, false)
}

// restart stops the world's server, if there is one, and starts a server with
// the data in dir. users contains NAME:PASSWORD. The caller must call stop.
func (w *world) restart(dir string, users ...string) {
	w.t.Helper()
	if w.stop != nil {
		w.stop()
	}
	o, err := parse(append([]string{"-data", dir, "-component-secret", "secret"},
		strings.Fields(strings.Join(append([]string{""}, users...), " -user "))...), io.Discard)
	w.ok(err)
	db, err := openStore(w.ctx(), o)
	w.ok(err)
	w.srv, err = NewServer(o.Config)
	w.ok(err)
	w.stop = func() {
		w.stop = nil
		w.ok(w.srv.Close(w.ctx()))
		w.ok(db.Close())
		time.Sleep(time.Second) // until the clients have noticed
	}
	for _, u := range o.users {
		w.ok(w.srv.AddAccount(u.name, u.password))
	}
	w.ok(w.srv.restore())
}

// onDisk runs a test in virtual time. The test starts servers with restart.
func onDisk(t *testing.T, test func(w *world, dir string)) {
	t.Helper()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t}
		defer func() {
			if w.stop != nil {
				w.stop()
			}
		}()
		test(w, dir)
	})
}

// TestArchiveLimit fills an archive with a stranger's messages, with a restart
// in between. Only the stranger's oldest messages may leave it, and those that
// are stored offline must still be delivered.
func TestArchiveLimit(t *testing.T) {
	skipHeavy(t, "stores ten thousand messages")
	t.Parallel()
	onDisk(t, func(w *world, dir string) {
		users := []string{"juliet:pw", "romeo:pw", "nurse:pw"}
		w.restart(dir, users...)
		nurse := w.connect("nurse", "n")
		nurse.Chat("juliet@localhost", "waits")
		w.ok(nurse.Settle(w.ctx()))
		w.store("juliet", "romeo@localhost/r", "juliet@localhost", "from a friend")
		w.store("juliet", "juliet@localhost/j", "nurse@localhost", "to the stranger")
		for i := range 11_500 {
			if i == 6000 {
				w.restart(dir, users...)
			}
			w.store("juliet", "nurse@localhost/n", "juliet@localhost", "x")
		}
		for _, text := range []string{"from a friend", "to the stranger"} {
			if w.rows("archived AND instr(xml, CAST(? AS BLOB))", text) != 1 {
				t.Errorf("the message %q has left the archive", text)
			}
		}
		if n := w.rows("account = 'juliet@localhost'"); n < 10_000 || n > 10_500 {
			t.Errorf("%d messages are stored, want about 10,000", n)
		}
		phone := w.connect("juliet", "phone")
		w.ok(phone.Body(w.ctx(), "waits"))
		w.ok(phone.Settle(w.ctx()))
		if n := w.rows("NOT archived"); n != 0 {
			t.Errorf("%d messages outside the archive are stored after their delivery", n)
		}
	})
}

// TestArchiveQuota writes large messages to many chats, as one user and as the
// invented users of a component. The archives must keep a limited size, and the
// user's small chat must stay.
func TestArchiveQuota(t *testing.T) {
	skipHeavy(t, "stores megabytes")
	t.Parallel()
	bubble(t, func(w *world) {
		w.store("juliet", "romeo@localhost/r", "juliet@localhost", "Hi")
		large := strings.Repeat("x", 200_000)
		for i := range 80 {
			w.store("romeo", "romeo@localhost/r", fmt.Sprint("u", i%30, "@localhost"), large)
			w.store("nurse", fmt.Sprint("u", i, "@", pushDomain), "nurse@localhost", large)
		}
		for _, account := range []string{"romeo@localhost", "nurse@localhost"} {
			if n := w.rows("account = ?", account); n < 50 || n*len(large) > 13<<20 {
				t.Errorf("the archive of %s has %d large messages", account, n)
			}
		}
		if w.rows("account = 'juliet@localhost'") != 1 {
			t.Error("the small chat has left the archive")
		}
	})
}

// TestNamespaceBomb sends a message of 62 KiB that has 36 MB when it is
// written. The server must refuse it. If an earlier version has stored such a
// message, its recipient must be able to log in and to read the archive.
func TestNamespaceBomb(t *testing.T) {
	skipHeavy(t, "stores megabytes")
	t.Parallel()
	onDisk(t, func(w *world, dir string) {
		w.restart(dir, "juliet:pw", "romeo:pw")
		bomb := "<message type='chat' from='romeo@localhost/r' to='juliet@localhost' xmlns:p='urn:" +
			strings.Repeat("n", 4000) + "'><body>bomb</body>" + strings.Repeat("<p:a/>", 9000) +
			"</message>"
		romeo := w.connect("romeo", "r")
		romeo.Chat("juliet@localhost", "before")
		go romeo.Raw([]byte(bomb))
		_, err := romeo.Receive(w.ctx(), withID("never"))
		assert.Error(t, err, "the message was accepted")
		assert.Equal(t, 2, w.rows("1"), "the message was accepted")

		// Half as many elements still exceed what a stream can hold.
		el, err := element.Parse([]byte(strings.Replace(bomb, "<p:a/>", "", 4500)))
		w.ok(err)
		w.srv.db.Do("INSERT INTO message VALUES (100, 'juliet@localhost', 'b', 'romeo@localhost', 0, ?, 1, 1, 0)",
			el.AppendAlone(nil))
		w.restart(dir, "juliet:pw", "romeo:pw")
		phone := w.connect("juliet", "phone")
		w.ok(phone.Body(w.ctx(), "bomb"))
		if got := archive(w.t, phone); !slices.Equal(got, []string{"before", "bomb"}) {
			t.Errorf("the archive contains %q", got)
		}
	})
}

// bindCounting logs Juliet's phone in without presence, and counts its texts.
func (w *world) bindCounting() (*peer.Client, *bodies) {
	w.t.Helper()
	got := &bodies{seen: make(map[string]int)}
	login := w.login("juliet", "phone")
	login.Got = got.got
	phone, err := peer.Connect(pipe(w.srv.ServeClient), login)
	w.ok(err)
	return phone, got
}

// A message arrives between a client's query and its presence.
func TestMessageAfterQuery(t *testing.T) {
	for name, prepare := range map[string]func(w *world, phone *peer.Client){
		"offline":     func(*world, *peer.Client) {},
		"carbon copy": func(w *world, phone *peer.Client) { w.ok(phone.EnableCarbons(w.ctx())) },
		"negative priority": func(w *world, phone *peer.Client) {
			w.ok(phone.Raw([]byte(`<presence><priority>-1</priority></presence>`)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(w *world) { w.writeAroundQuery(prepare) })
		})
	}
	t.Run("queue of an older session", func(t *testing.T) {
		bubble(t, func(w *world) {
			w.drop(w.connect("juliet", "old"))
			w.writeAroundQuery(func(*world, *peer.Client) {})
		})
	})
}

// writeAroundQuery lets Romeo write before and after the phone's query, and
// checks that the phone gets each text once.
func (w *world) writeAroundQuery(prepare func(w *world, phone *peer.Client)) {
	romeo := w.connect("romeo", "balcony")
	romeo.Chat("juliet@localhost", "first")
	settle()
	phone, got := w.bindCounting()
	prepare(w, phone)
	archive(w.t, phone)
	romeo.Chat("juliet@localhost", "second")
	settle()
	w.ok(phone.Available())
	settle()
	assert.Equal(w.t, map[string]int{"first": 1, "second": 1}, got.seen)
}

// After the first page of a query, the client sends its presence, perhaps to a
// restarted server. Then it reads on.
func TestPresenceBetweenPages(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		onDisk(t, func(w *world, dir string) {
			w.restart(dir, "juliet:pw", "romeo:pw")
			romeo := w.connect("romeo", "balcony")
			romeo.Chat("juliet@localhost", "first")
			romeo.Chat("juliet@localhost", "second")
			settle()
			phone, got := w.bindCounting()
			set := element.New(nsRSM, "set").Add(element.New(nsRSM, "max").Add("1"))
			fin, err := phone.Request(w.ctx(), "set", "", element.New(nsMAM, "query").Add(set))
			w.ok(err)
			settle()
			if restarts {
				w.restart(dir, "juliet:pw", "romeo:pw")
				phone = w.resume(phone)
			}
			w.ok(phone.Available())
			set = set.Copy().Add(element.New(nsRSM, "after").Add(fin.Find("last").Text()))
			_, err = phone.Request(w.ctx(), "set", "", element.New(nsMAM, "query").Add(set))
			w.ok(err)
			settle()
			want := map[string]int{"first": 1, "second": 1}
			assert.Equal(w.t, want, got.seen, "restarts: %v", restarts)
		})
	}
}
