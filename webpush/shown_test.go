package webpush_test

import (
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// This file checks what a summary says has come, and when.

const (
	photoURL = "https://upload.verona.example/x7/balcony.jpg"
	photoOOB = `<x xmlns="jabber:x:oob"><url>` + photoURL + `</url></x>`
	photo    = `<body>` + photoURL + `</body>` + photoOOB
	fallback = `<fallback xmlns="urn:xmpp:fallback:0" for="jabber:x:oob"/>`
	invite   = `<x xmlns="jabber:x:conference" jid="feast@rooms.example"/>`
)

// lastAfter waits, and returns the last summary.
func (c *webClient) lastAfter(d time.Duration) map[string]any {
	all := c.acceptedAfter(d)
	require.NotEmpty(c.t, all)
	return summaryOf(c.t, c.device, all[len(all)-1])
}

// restart replaces the Engine by a new one with the settings cfg.
func (c *webClient) restart(cfg push.Config) {
	_ = c.engine.Close(c.t.Context()) // the error lists what is unsent
	time.Sleep(time.Minute)
	cfg.Host = "capulet.example"
	cfg.Publisher = c.publisher
	engine, err := push.New(cfg)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = engine.Close(c.t.Context()) })
	c.engine = engine
}

// described returns the kind, the action and the body of a summary. A text of
// the server stands in brackets.
func described(s map[string]any) string {
	text := fmt.Sprint(s["kind"])
	if action, ok := s["action"]; ok {
		text += fmt.Sprint("/", action)
	}
	if s["stock"] == true {
		return fmt.Sprintf("%s [%s]", text, s["body"])
	}
	return fmt.Sprintf("%s %s", text, s["body"])
}

func TestKinds(t *testing.T) {
	const (
		file = "file [Sent a file]"
		link = "text " + photoURL
		body = `<body>` + photoURL + `</body>`
		sfs  = `<file-sharing xmlns="urn:xmpp:sfs:0"><sources><url-data ` +
			`xmlns="http://jabber.org/protocol/url-data" target="` + photoURL + `"/>` +
			`</sources></file-sharing>`
		reference = `<reference xmlns="urn:xmpp:reference:0" type="data"`
		sims      = reference + `><media-sharing xmlns="urn:xmpp:sims:1"><sources>` +
			reference + ` uri="` + photoURL + `"/></sources></media-sharing></reference>`
		spoiler = `<spoiler xmlns="urn:xmpp:spoiler:0">The end</spoiler>`
	)
	for _, c := range []struct{ name, content, want string }{
		{"an upload", photo, file},
		{"its body comes last", photoOOB + "<body>\n" + photoURL + " </body>", file},
		{"XEP-0447", body + sfs, file},
		{"XEP-0385", body + sims, file},
		{"a fallback", `<body>Get ` + photoURL + `</body>` + photoOOB + fallback, file},
		{"a fallback without the address", `<body>A photo</body>` + photoOOB + fallback, file},
		{"an upload with a subject", photo + `<subject>Look</subject>`, file},
		{"a pasted link", body, link},
		{"a link beside another file", body + strings.Replace(photoOOB, "x7", "x8", 1), link},
		{"a caption", `<body>Look</body>` + photoOOB, "text Look"},
		{"a caption with the address", `<body>` + photoURL + ` ok</body>` + photoOOB, link + " ok"},
		{"a caption of one word", `<body>看` + photoURL + `</body>` + sfs, "text 看" + photoURL},
		{"a link beside XEP-0447", body + strings.Replace(sfs, "x7", "x8", 1), link},
		{"a link beside XEP-0385", body + strings.Replace(sims, "x7", "x8", 1), link},
		{"a link beside no source", body + `<file-sharing xmlns="urn:xmpp:sfs:0"/>`, link},
		{"a link with a preview", body + reference + ` uri="` + photoURL + `"/>`, link},
		{"a location", strings.ReplaceAll(photo, photoURL, "geo:45,11"), "text geo:45,11"},
		{"a spoiler", photo + spoiler, "text The end"},
		{"a spoiler with a fallback", photo + fallback + spoiler, "file The end"},
		{"an answer", "<body>&gt; Where?\nHere</body>", "text Here"},
		{"a text like ours", `<body>Sent a file</body>`, "text Sent a file"},
		{"OMEMO", omemo, "encrypted [New Message!]"},
		{"an invitation", invite, "invitation [Invites you to a room]"},
		{"an invitation with a text", invite + `<body>Come</body>`, "invitation Come"},
		{"a call", propose, "call [Incoming call]"},
	} {
		t.Run(c.name, func(t *testing.T) {
			withWebClient(t, push.Policy{IncludeBody: true}, func(t *testing.T, w *webClient) {
				w.hears("paris", c.content)
				assert.Equal(t, c.want, described(w.lastAfter(time.Minute)))
			})
		})
	}
}

// marked returns a fallback for a range of the body (XEP-0428).
func marked(space string, start, end int) string {
	return fmt.Sprintf(`<fallback xmlns="urn:xmpp:fallback:0" for=%q>`+
		`<body start="%d" end="%d"/></fallback>`, space, start, end)
}

// shared returns a text that is followed by the marked addresses of photos.
func shared(text, separator string, photos int) string {
	var marks string
	for i := range photos {
		address := strings.Replace(photoURL, "x7", fmt.Sprint("x", i), 1)
		text += separator
		start := utf8.RuneCountInString(text)
		text += address
		marks += strings.Replace(photoOOB, photoURL, address, 1) +
			marked("jabber:x:oob", start, start+len(address))
	}
	return `<body>` + text + `</body>` + marks
}

func TestMarkedAddresses(t *testing.T) {
	const file = "file [Sent a file]"
	// with returns a photo whose range is counted from the end of the text.
	with := func(text, space string, start, end int) string {
		n := utf8.RuneCountInString(text)
		return `<body>` + text + photoURL + `</body>` + photoOOB + marked(space, n+start, n+end)
	}
	const oob, size = "jabber:x:oob", len(photoURL)
	quotation := marked("urn:xmpp:reply:0", 0, 3)
	location := `<body>geo:45,11</body><x xmlns="jabber:x:oob"><url>geo:45,11</url></x>`
	for _, c := range []struct{ name, content, want string }{
		{"a caption", shared("Schön 😀", "\n", 1), "text Schön 😀"},
		{"a caption without a space", shared("Look", "", 1), "text Look"},
		{"a caption of three photos", shared("Look", "\n", 3), "text Look"},
		{"a caption in UTF-16", with("😀😀\n", oob, 2, size+2), "text 😀😀"},
		{"a caption for XEP-0447", with("Look ", "urn:xmpp:sfs:0", 0, size), "text Look"},
		{"a caption of a reply", shared("Hi\nLook", "\n", 1) + quotation, "text Look"},
		{"a caption with a link", shared("See "+photoURL, "\n", 1), "text See " + photoURL},
		{"two photos", shared("", "\n", 2), file},
		{"sixty photos", shared("", " ", 60), file},
		{"photos as a reply", shared("Hi", "\n", 2) + quotation, file},
		{"an empty range", with("See ", oob, 0, 0), "text See " + photoURL},
		{"a range beyond the text", with("See ", oob, 99, 999), "text See " + photoURL},
		{"no file", strings.Replace(with("See ", oob, 0, size), photoOOB, "", 1),
			"text See " + photoURL},
		{"a location", location + marked(oob, 0, 9), "text geo:45,11"},
	} {
		t.Run(c.name, func(t *testing.T) {
			withWebClient(t, push.Policy{}, func(t *testing.T, w *webClient) {
				w.hears("paris", c.content)
				assert.Equal(t, c.want, described(w.lastAfter(time.Minute)))
			})
		})
	}
}

func TestKindsOfCallEnds(t *testing.T) {
	for action, want := range map[string]string{
		"retract": "call-end/retract [Missed call]",
		"proceed": "call-end/proceed [Answered on another device]",
		"reject":  "call-end [The call is over]",
	} {
		withWebClient(t, push.Policy{}, func(t *testing.T, c *webClient) {
			c.hears("paris", propose)
			from := phone.Account + "/laptop"
			if action == "retract" {
				from = "paris@verona.example/home"
			}
			c.archive(messageFrom(from, "chat", strings.ReplaceAll(retract, "retract", action)))
			assert.Equal(t, want, described(c.lastAfter(time.Minute)))
		})
	}
	withWebClient(t, push.Policy{}, func(t *testing.T, c *webClient) {
		c.serviceFails()
		c.hears("paris", propose)
		time.Sleep(2 * time.Minute)
		c.serviceAnswers()
		assert.Equal(t, "missed-call [Missed call]", described(c.lastAfter(time.Hour)))
	})
}

func TestWaitingUploadIsCorrected(t *testing.T) {
	for correction, want := range map[string]string{
		`<body>Oops</body>`:                   "text Oops",
		strings.ReplaceAll(photo, "x7", "x8"): "file [Sent a file]",
	} {
		withWebClient(t, push.Policy{}, func(t *testing.T, c *webClient) {
			c.serviceFails()
			c.hears("paris", photo)
			c.hears("paris", correction+`<replace xmlns="urn:xmpp:message-correct:0" id="s1"/>`)
			c.serviceAnswers()
			assert.Equal(t, want, described(c.lastAfter(time.Hour)))
		})
	}
}

func TestFileByHand(t *testing.T) {
	const caption = "See " + photoURL
	for want, st := range map[string]push.Stanza{
		"file [Sent a file]": {Body: photoURL, Upload: true},
		"file " + caption:    {Body: caption, Content: push.ContentFile},
	} {
		withWebClient(t, push.Policy{}, func(t *testing.T, c *webClient) {
			st.From = romeo
			st.Class = push.ClassImportant
			_, err := c.engine.Handle(t.Context(), push.Offline{Account: phone.Account, Stanza: st})
			require.NoError(t, err)
			assert.Equal(t, want, described(c.lastAfter(time.Minute)))
		})
	}
}

// A worker must not replace the text of a host's own call.
func TestOwnTextOfCallIsNotStock(t *testing.T) {
	withWebClient(t, push.Policy{}, func(t *testing.T, c *webClient) {
		call := push.Stanza{From: romeo, Class: push.ClassUrgent, Body: "Front door"}
		_, err := c.engine.Handle(t.Context(), push.Offline{Account: phone.Account, Stanza: call})
		require.NoError(t, err)
		assert.Equal(t, "call Front door", described(c.lastAfter(time.Minute)))
	})
}

// TestHiddenMessagesLookAlike checks that the kind does not tell what the text
// would have told, also after a restart that keeps no texts.
func TestHiddenMessagesLookAlike(t *testing.T) {
	const text = `<body>Come</body>`
	for _, content := range []string{text, omemo, photo, photo + fallback, invite + text} {
		withRequest(t, push.Config{}, hidingText, func(t *testing.T, c *webClient) {
			c.hears("paris", content)
			assert.Equal(t, "unknown [New Message!]", described(c.lastAfter(time.Minute)))
		})
	}
	for _, content := range []string{text, omemo, photo} {
		cfg := push.Config{Store: push.NewMemoryStore()}
		withRequest(t, cfg, hidingText, func(t *testing.T, c *webClient) {
			c.serviceFails()
			c.hears("paris", content)
			c.restart(cfg)
			c.serviceAnswers()
			assert.Equal(t, "unknown [New Message!]", described(c.lastAfter(time.Hour)))
		})
	}
}

// TestEachSummaryHasItsTime lets three messages of two chats wait for hours.
func TestEachSummaryHasItsTime(t *testing.T) {
	for _, c := range []struct{ restarts, keepsTexts bool }{{}, {true, false}, {true, true}} {
		cfg := push.Config{Store: push.NewMemoryStore()}
		cfg.Policy.IncludeBody = c.keepsTexts
		withWebClientOf(t, cfg, func(t *testing.T, w *webClient) {
			start := time.Now()
			w.serviceFails()
			for _, name := range []string{"paris", "friar", "paris"} {
				w.hears(name, photo)
				time.Sleep(time.Hour)
			}
			if c.restarts {
				w.restart(cfg)
			}
			w.serviceAnswers()
			var got []string
			for _, m := range w.acceptedAfter(6 * time.Hour) {
				s := summaryOf(t, w.device, m)
				at := time.UnixMilli(int64(s["timestamp"].(float64)))
				got = append(got, fmt.Sprint(s["from"], " ", described(s), " ", at.Sub(start)))
			}
			assert.Equal(t, []string{
				"friar@verona.example file [Sent a file] 1h0m0s",
				"paris@verona.example file [Sent a file] 2h0m0s",
			}, got, "%+v", c)
		})
	}
}

// A notification that has lost its stanzas has the time of its first event.
func TestSummaryWithoutStanzaHasTime(t *testing.T) {
	erase := editor(func(n *push.Notification) { n.Carried = nil })
	withWebClientOf(t, push.Config{Veto: erase}, func(t *testing.T, c *webClient) {
		start := time.Now()
		c.serviceFails()
		c.hears("paris", photo)
		time.Sleep(time.Hour)
		c.serviceAnswers()
		s := c.lastAfter(6 * time.Hour)
		assert.Equal(t, "unknown [New Message!]", described(s))
		assert.EqualValues(t, start.UnixMilli(), s["timestamp"])
	})
}

// A summary that fits only without its kind and its time is sent without them.
func TestKindAndTimeGiveWay(t *testing.T) {
	withWebClient(t, push.Policy{}, func(t *testing.T, c *webClient) {
		from := strings.Repeat("a", 975) + "@verona.example/" + strings.Repeat("b", 1000)
		call := push.Stanza{From: from, Class: push.ClassUrgent}
		n := c.notificationWith(phone.Account, register(atMozilla, c.device), call)
		n.Carried[0].Time = time.Now()
		c.serviceAnswers(413, 413)
		require.NoError(t, c.publisher.Publish(t.Context(), n))
		s := c.lastAfter(0)
		assert.Equal(t, from, s["from"])
		assert.NotContains(t, s, "timestamp")
	})
}
