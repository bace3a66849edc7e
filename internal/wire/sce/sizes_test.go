package sce

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const rose = "https://files.example/rose.jpg"

func sims(url, more string) string {
	return `<reference xmlns="urn:xmpp:reference:0" type="data">` +
		`<media-sharing xmlns="urn:xmpp:sims:1">` +
		`<file xmlns="urn:xmpp:jingle:apps:file-transfer:5"><size>9</size>` + more +
		`</file><sources>` +
		`<reference xmlns="urn:xmpp:reference:0" type="data" uri="` + url + `"/>` +
		`</sources></media-sharing></reference>`
}

func sfs(url, more string) string {
	return `<file-sharing xmlns="urn:xmpp:sfs:0"><file xmlns="urn:xmpp:file:metadata:0">` +
		`<size>9</size>` + more +
		`</file><sources><url-data xmlns="http://jabber.org/protocol/url-data" target="` + url +
		`"/></sources></file-sharing>`
}

func oob(url string) string { return `<x xmlns="jabber:x:oob"><url>` + url + `</url></x>` }

func body(text string) string { return "<body>" + text + "</body>" }

func fallback(space string, start, end int) string {
	return fmt.Sprintf(`<fallback xmlns="urn:xmpp:fallback:0" for="%s">`+
		`<body start="%d" end="%d"/></fallback>`, space, start, end)
}

// reply returns a reply whose quotation begins with its author's name.
func reply(quoted, answer string) string {
	quotation := "Rómeo 🌹 wrote:\n> " + quoted + "\n"
	return body(quotation+answer) + `<reply xmlns="urn:xmpp:reply:0" id="m"/>` +
		fallback(nsReply, 0, len([]rune(quotation)))
}

// photos returns n photos with their links in the body, as Borogove sends them.
func photos(text string, n int) (elements string) {
	for i := range n {
		url := rose + strings.Repeat("x", i)
		start := len(text)
		text += "\n" + url
		elements += sims(url, "") + oob(url) + fallback(nsOOB, start, len(text))
	}
	return elements + body(text)
}

// TestEverySize grows each kind of message past the limit in small steps.
func TestEverySize(t *testing.T) {
	const limit = 2847
	const delay = `<delay xmlns="urn:xmpp:delay" stamp="2026-01-01T00:00:00Z"/>`
	const preview = `<thumbnail xmlns="urn:xmpp:thumbs:1" uri="data:,%s"/>`
	for _, c := range []struct {
		name    string
		payload func(filler string) string
		keeps   string
		shows   string // a pattern for the body, if it has no fallbacks
	}{
		{"text", body, "", "^x+…?$"},
		{"long quotation", func(x string) string { return reply(x, "Yes") }, "", "^Yes$"},
		{"long answer", func(x string) string { return reply("Why?", x) }, "", "^x+…?$"},
		{"caption", func(x string) string { return photos(x, 1) }, sims(rose, ""), "^x+…?$"},
		{"several photos", func(x string) string {
			return photos("Look", len(x)/100-17)
		}, sims(rose, ""), "^Look$"},
		{"link with a caption", func(x string) string {
			return oob(rose) + body(x)
		}, oob(rose), "^x+…?$"},
		{"several links", func(x string) string { return oob(rose) + oob(x) }, oob(rose), "^$"},
		{"photo with a preview", func(x string) string {
			return sims(rose, fmt.Sprintf(preview, x))
		}, rose, "^$"},
		{"file with a description", func(x string) string {
			return sfs(rose, "<desc>"+x+"</desc>")
		}, rose, "^$"},
		{"file with a subject", func(x string) string {
			return sfs(rose, "") + "<subject>" + x + "</subject>"
		}, sfs(rose, ""), "^$"},
		{"only the link fits", func(x string) string {
			return sims(rose, "<name>"+x+"</name>") + oob(rose)
		}, rose, "^$"},
		{"impossible positions", func(x string) string {
			return body(x) + fallback(nsReply, 9, 2) + fallback(nsReply, -1, 1<<30)
		}, "", "^x+…?$"},
	} {
		t.Run(c.name, func(t *testing.T) {
			for n := limit - 1000; n < limit+300; n += 11 {
				stanza := "<message>" + c.payload(strings.Repeat("x", n)) + delay + "</message>"
				b, err := parsed(t, stanza).Envelope(limit)
				require.NoError(t, err)
				require.LessOrEqual(t, len(b), limit)
				require.Contains(t, string(b), delay)
				require.Contains(t, string(b), c.keeps)
				text := strings.Join(open(t, b).Content.Forwarded.Message.Body, "")
				if strings.Contains(string(b), "<fallback") {
					require.Contains(t, stanza, body(text), "the positions are wrong")
				} else {
					require.Regexp(t, c.shows, text)
				}
			}
		})
	}
}
