package pushhttp

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file tests the search field.

// TestFindAddress checks that a search for an address does not lead to another
// account that has this address as a message ID or node. Strangers can choose
// both.
func TestFindAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		s.enable(juliet, push.Key{Service: appServer, Node: "nurse@example.com"})
		s.raise(push.Offline{Account: juliet, Stanza: chat("tybalt@example.com", juliet)})
		for _, account := range []string{"tybalt@example.com", "nurse@example.com"} {
			w := s.get(pageURL("find", "q", account))
			assert.NotContains(t, w.Header().Get("Location"), "juliet", account)
			assert.NotContains(t, plain(w.Body.String()), "alert accepted", account)
			s.enable(account, phone)
			assert.Equal(t, pageURL("account", "jid", account),
				s.get(pageURL("find", "q", account)).Header().Get("Location"))
		}
	})
}

// TestFindAddressInAnySpelling checks that an account is found in any spelling,
// even if the host does not bring its addresses into prepared form.
func TestFindAddressInAnySpelling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		s.enable("Anna@Example.com", phone)
		for _, asked := range []string{
			"Anna@Example.com", "anna@example.com", "ANNA@example.com/phone",
			"xmpp:anna@example.com",
		} {
			w := s.get(pageURL("find", "q", asked))
			assert.Equal(t, pageURL("account", "jid", "Anna@Example.com"),
				w.Header().Get("Location"), asked)
		}
		o := &operator{t: t, s: s}
		o.open(pageURL("account", "jid", "anna@example.com"))
		assert.Contains(t, plain(o.body), "phone")
	})
}

// TestLinksToSenders follows the overview's link to each kind of sender.
func TestLinksToSenders(t *testing.T) {
	link := regexp.MustCompile(`(?s)<h3>Senders</h3>.*?href="(.*?)"`)
	for _, st := range []push.Stanza{
		{ID: "m1", From: "romeo@example.net/orchard"},
		{ID: "m1", From: "sms.example.net"},
		{ID: "m1", From: "example.com"},
		{From: "sms.example.net", Kind: push.KindPresence},
	} {
		for _, pseudonyms := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				s := newScene(t, Config{Pseudonyms: pseudonyms}, nil)
				defer s.stop()
				s.enable(juliet, phone)
				s.raise(push.Offline{Account: juliet, Stanza: st})
				match := link.FindStringSubmatch(s.get("").Body.String())
				require.NotNil(t, match)
				w := s.get(match[1])
				if w.Code == http.StatusSeeOther {
					w = s.get(w.Header().Get("Location"))
				}
				assert.Equal(t, http.StatusOK, w.Code, "%s of %s", st.Kind, st.From)
			})
		}
	}
}

// After a restart, the link to a sender finds nothing. The search field must
// then have the sender, as it has any other text that was not found.
func TestStaleLinkFillsSearchField(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		page := s.get(pageURL("find", "sender", "romeo@example.net")).Body.String()
		assert.Contains(t, page, `value="romeo@example.net"`)
	})
}

// A message between two local users has the sender's ID in both archives.
func TestFindRecipientsCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const nurse = "nurse@example.com"
		s := newScene(t, Config{}, nil)
		s.enable(juliet, phone)
		archive := func(account, id, from, to, messageID string) {
			st := chat(id, to)
			st.From = from + "/desk"
			st.MessageID = messageID
			s.raise(push.ArchiveAdded{Account: account, Stanza: st})
		}
		archive(juliet, "in-1", nurse, juliet, "local")
		archive(nurse, "out-1", nurse, juliet, "local")
		// Some clients number their messages, so two senders can use one ID.
		archive(juliet, "in-2", "paris@example.org", juliet, "seventh")
		archive(nurse, "out-2", nurse, "romeo@example.net", "seventh")
		// They also use an ID again, for another recipient.
		archive(juliet, "in-3", nurse, juliet, "eighth")
		archive(nurse, "out-3", nurse, "romeo@example.net", "eighth")
		// Juliet takes a call at her desk. Her own copy stops her phone.
		for _, account := range []string{nurse, juliet} {
			s.raise(push.ArchiveAdded{Account: account, Stanza: push.Stanza{
				ID: "end-" + account[:1], MessageID: "taken", From: juliet + "/desk", To: nurse,
				Content: push.ContentCallEnd,
			}})
		}
		for asked, want := range map[string]string{
			"taken":   pageURL("story", "jid", juliet, "stanza", "end-j"),
			"eighth":  pageURL("story", "jid", nurse, "stanza", "out-3"),
			"local":   pageURL("story", "jid", juliet, "stanza", "in-1"),
			"out-1":   pageURL("story", "jid", nurse, "stanza", "out-1"),
			"seventh": pageURL("story", "jid", nurse, "stanza", "out-2"),
		} {
			assert.Equal(t, want, s.get(pageURL("find", "q", asked)).Header().Get("Location"), asked)
		}
	})
}

// TestFindTime checks that the search accepts a time in common notations, and
// marks the entry of that time.
func TestFindTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(11*time.Hour + 25*time.Minute)
		s := newScene(t, Config{}, nil)
		s.asleep(juliet, phone)
		for i := range 5 {
			time.Sleep(time.Minute)
			s.raise(push.StanzaQueued{
				Session: push.SessionID{Account: juliet, ID: "session of " + juliet},
				Stanza:  chat(fmt.Sprint("n", i), juliet),
			})
		}
		for _, asked := range []string{
			"juliet@example.com 11:27", "juliet@example.com, 11:27", "juliet 11:27",
			"juliet at 11:27 am",
		} {
			w := s.get(pageURL("find", "q", asked))
			require.Equal(t, 303, w.Code, asked)
			o := &operator{t: t, s: s}
			o.open(w.Header().Get("Location"))
			assert.Equal(t, 1, strings.Count(o.body, `aria-current="true"`), asked)
			assert.Contains(t, plain(o.row("11:27").body),
				"The push service accepted the notification for phone at 11:27:0", asked)
		}
	})
}

// TestFindTimeBeforeStart checks that a search for a time before the start of
// the server says that the history does not go back that far.
func TestFindTimeBeforeStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(15 * time.Hour)
		s := newScene(t, Config{}, nil)
		s.enable(juliet, phone)
		time.Sleep(time.Hour)
		const unkept = "These pages show nothing from before 15:00, when this server was started."
		o := &operator{t: t, s: s}
		for _, asked := range []string{
			"juliet@example.com 14:03", "14:03", "nobody@example.com 14:03", "a-message-id",
		} {
			assert.Contains(t, plain(o.lookUp(asked).body), unkept, asked)
		}
		assert.NotContains(t, plain(o.lookUp("juliet@example.com 15:30").body), unkept)
	})
}

// TestFind checks where the search leads for addresses, IDs and times in
// different notations.
func TestFind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		id := s.asleep(juliet, phone)
		named := chat("archive-7", juliet)
		named.MessageID = "client's own"
		s.raise(push.Offline{Account: juliet, Stanza: named})
		account := "account?jid=juliet%40example.com"
		for what, want := range map[string]string{
			juliet: account, "JULIET@Example.COM": account, " juliet@example.com/phone ": account,
			"xmpp:juliet@example.com":                      account,
			"xmpp:juliet@example.com/phone?message;body=x": account,
			"m1": "story?jid=juliet%40example.com&stanza=m1", id.ID: "account?jid=juliet%40example.com&session=session+of+juliet%40example.com#connection",
			"client's own":                        "story?jid=juliet%40example.com&stanza=archive-7",
			"phone":                               "account?device=push.example.net+phone&jid=juliet%40example.com",
			appServer:                             "service?name=push.example.net",
			"00:00":                               "accounts?at=2000-01-01T00%3A00%3A00",
			"juliet@example.com 2000-01-01 00:00": "account?at=2000-01-01T00%3A00%3A00&from=1999-12-31T23%3A50%3A00&jid=juliet%40example.com&to=2000-01-01T00%3A10%3A00",
			"juliet@example.com 00:00 UTC":        "account?at=2000-01-01T00%3A00%3A00&from=1999-12-31T23%3A50%3A00&jid=juliet%40example.com&to=2000-01-01T00%3A10%3A00",
			"23:59":                               "accounts?at=1999-12-31T23%3A59%3A00", // yesterday, because this time is still to come today
			"":                                    "./",
		} {
			w := s.get(pageURL("find", "q", what))
			assert.Equal(t, 303, w.Code, what)
			assert.Equal(t, want, w.Header().Get("Location"), what)
		}
		// Messages are also found by the address of a sender at another server.
		from := func(id, sender string) push.Stanza {
			st, err := push.ParseStanza(id,
				[]byte("<message type='chat' to='"+juliet+"' from='"+sender+
					"'><body>x</body></message>"))
			require.NoError(t, err)
			return st
		}
		mercutio, room := from("w1", "mercutio@example.net/x"),
			from("w2", "verona@rooms.example.net/tybalt")
		s.raise(push.Offline{Account: juliet, Stanza: mercutio})
		time.Sleep(time.Hour)
		s.raise(push.Offline{Account: juliet, Stanza: from("w3", "mercutio@example.net/x")},
			push.RoomMessage{Account: juliet, Stanza: room})
		for what, want := range map[string]string{
			"mercutio@example.net": "w3", "Mercutio@example.net/y": "w3",
			"mercutio@example.net 00:04": "w1", "mercutio@example.net 00:58": "w3",
			"verona@rooms.example.net": "w2",
		} {
			assert.Equal(t, "story?jid=juliet%40example.com&stanza="+want,
				s.get(pageURL("find", "q", what)).Header().Get("Location"), what)
		}
		assert.Equal(t, 404, s.get(pageURL("find", "q", "mercutio@example.net 00:30")).Code)
		// The time is in the viewer's zone.
		assert.Equal(t, "accounts?at=1999-12-31T23%3A30%3A00",
			s.get(pageURL("find", "q", "00:30", "tz", "60")).Header().Get("Location"))
		// The browser's offset counts only if the server does not know the zone.
		for zone, want := range map[string]string{
			"Unknown/Zone": "accounts?at=1999-12-31T23%3A30%3A00",
			"UTC":          "accounts?at=2000-01-01T00%3A30%3A00",
		} {
			answer := s.get(pageURL("find", "q", "00:30", "tz", zone, "offset", "60"))
			assert.Equal(t, want, answer.Header().Get("Location"), zone)
		}
		for _, what := range []string{
			"julet@example.com", "nobody", "xmpp:", "@", "\x00", strings.Repeat("x", 5000), "99:99",
		} {
			assert.Equal(t, 404, s.get(pageURL("find", "q", what)).Code, what)
		}
		assert.Contains(t, s.get("account?jid=juliett@example.com").Body.String(),
			"<bdi>juliet@example.com</bdi>")
		assert.Equal(t, 404, s.get("account?jid=juliett@example.com").Code)
	})
}

// TestClockSet checks the pages after the system clock was set while the server
// runs. This happens if the clock is right only once there is a network, or
// after the machine slept. Pages must report the change, and the search must
// convert times of the new clock.
func TestClockSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		s.asleep(juliet, phone)
		time.Sleep(time.Hour)
		s.raise(push.Offline{Account: juliet, Stanza: chat("m7", juliet)})
		assert.NotContains(t, s.get("").Body.String(), "clock was set")
		set := time.Duration(0)
		s.pages.wall = func() time.Time { return time.Now().Add(set) }
		set = 8 * time.Hour
		overview := s.get("", func(r *http.Request) {
			r.Header.Set("Accept", "application/json")
		}).Body.String()
		assert.Contains(t, overview, "set forward by 8h0m0s")
		assert.Contains(t, overview, `"at": "2000-01-01T01:00:02Z"`,
			"times on pages must not follow the new clock")
		assert.Contains(t, overview, `"used_at": "2000-01-01T01:00:02Z"`)
		assert.Contains(t, s.get("account?jid="+juliet).Body.String(), "set forward by 8h0m0s")
		find := func(what string) string {
			return s.get(pageURL("find", "q", what)).Header().Get("Location")
		}
		assert.Equal(t, "accounts?at=2000-01-01T00%3A55%3A00", find("08:55"))
		assert.Equal(t, "accounts?at=1999-12-31T01%3A05%3A00", find("09:05"),
			"this time is still to come today, so it must mean yesterday")
		set = -time.Minute
		assert.Contains(t, s.get("").Body.String(), "set back by 1m0s")
		assert.Equal(t, "accounts?at=2000-01-01T00%3A59%3A00", find("00:58"))
		set = time.Second
		assert.NotContains(t, s.get("").Body.String(), "clock was set")
	})
}

// TestLookUpSpellings looks up what people type, and what they copy from pages,
// logs and mails.
func TestLookUpSpellings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t, Config{}, nil)
		tablet := push.Key{Service: appServer, Node: "f81d4fae-7dec-11d0-a765-00a0c91e6bf6"}
		s.enable(juliet, phone)
		s.enable(juliet, tablet)
		time.Sleep(15*time.Hour + 30*time.Minute)
		s.raise(push.Offline{Account: juliet, Stanza: chat("m1", juliet)})
		time.Sleep(time.Minute)
		at := func(day, minute string) string {
			from, _ := time.Parse("2006-01-02 15:04", day+" "+minute)
			return accountAt(juliet, from)
		}
		const today, yesterday, lastYear = "2000-01-01", "1999-12-31", "1999-12-23"
		for what, want := range map[string]string{
			"14:02 juliet":                          at(today, "14:02"),
			"juliet@example.com 1 Jan 14:02":        at(today, "14:02"),
			"juliet@example.com 1 Jan 14:02:00":     at(today, "14:02"),
			"juliet@example.com 23 Dec 14:02":       at(lastYear, "14:02"),
			"juliet yesterday 14:02":                at(yesterday, "14:02"),
			"juliet 23:50":                          at(yesterday, "23:50"),
			"<juliet@example.com>":                  pageURL("account", "jid", juliet),
			strings.ToUpper(appServer):              pageURL("service", "name", appServer),
			bareName(tablet):                        pageURL("account", "jid", juliet, "device", deviceKey(tablet)),
			"…":                                     "",
			"yesterday":                             "",
			"juliet@example.com a quarter past two": "",
		} {
			assert.Equal(t, want, s.get(pageURL("find", "q", what)).Header().Get("Location"), what)
		}
		assert.Contains(t, s.says("find?q=juliet+at+14h02"),
			"Write a time like this")
		assert.Contains(t, s.says("find?q="+appServer[:6]), "Similar names"+appServer)
	})
}

// Five messages fail within a minute. The user remembers another time.
func TestHeadlineCountsWhatItsListShows(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		tablet := push.Key{Service: appServer, Node: "tablet"}
		s.enable(juliet, tablet)
		s.lose(appServer, phone.Node, errLost)
		time.Sleep(time.Until(time.Now().Truncate(time.Hour).Add(time.Hour + 30*time.Second)))
		first := time.Now().Truncate(time.Minute)
		for i := range 5 {
			s.storeOffline(fmt.Sprint("missed", i), juliet, 2*time.Second)
		}
		time.Sleep(time.Hour)
		count := func(address string) (inHeadline, inList int) {
			var page struct {
				Summary  string
				Messages []struct{}
			}
			s.data(address, &page)
			_, _ = fmt.Sscanf(page.Summary, "%d messages had a problem", &inHeadline) // or none had
			return inHeadline, len(page.Messages)
		}
		for off := -12 * time.Minute; off <= 12*time.Minute; off += time.Minute {
			address, _ := s.lookUp("juliet " + first.Add(off).Format("15:04"))
			inHeadline, inList := count(address)
			assert.Equal(s.t, inList, inHeadline, off)
			if off.Abs() < 10*time.Minute {
				assert.Equal(s.t, 5, inList, off)
			}
		}
		for device, want := range map[push.Key]int{phone: 5, tablet: 0} {
			inHeadline, _ := count(accountAt(juliet, first, "device", deviceKey(device)))
			assert.Equal(s.t, want, inHeadline, device)
		}
	})
}

func TestPastedAddressLeadsToItsUser(t *testing.T) {
	onStage(t, push.Config{}, func(s *stage) {
		const fromIRC = "JulietCapulet1597|away@example.com"
		s.enable(juliet, phone)
		s.enable(strings.ToLower(fromIRC), phone)
		for q, want := range map[string]string{
			"account=" + juliet:         juliet,
			`account="` + juliet + `",`: juliet,
			juliet + ",":                juliet,
			fromIRC:                     strings.ToLower(fromIRC),
		} {
			address, _ := s.lookUp(q)
			assert.Equal(s.t, pageURL("account", "jid", want), address, q)
		}
		for _, q := range []string{
			"user=" + juliet, juliet + ", please", juliet + "|" + appServer + "|phone", "juliet@",
		} {
			_, text := s.lookUp(q)
			assert.NotContains(s.t, text, "no device", q)
			assert.Contains(s.t, text, "Similar names"+juliet, q)
		}
	})
}
