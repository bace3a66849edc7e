package apps

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"regexp"
	"strconv"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/device"
	"github.com/xmpp-push/push/internal/wire/addr"
)

// A kind is the app on Juliet's phone.
type kind struct {
	name    string
	request string // enables push; it is empty for the server's own app
	read    func(*world, packet) notice

	showsMissed bool // a notification can say that the caller has given up
	// usesMartin is set for the apps with Tigase's library. They look for no
	// call in a carbon copy (Martin 95b99af, JingleModule.criteria), and take a
	// pushed end as if she had pressed "decline" (CallManager.endCall).
	usesMartin bool
	// matchesCaller is set if a pushed end must name the caller. It then also
	// ends a call that she has answered on the phone.
	matchesCaller bool
}

var (
	// Siskin d77818f: didReceiveRemoteNotification and CallManager.endCall.
	siskinPhone = &kind{name: "Siskin", request: enableTigase, read: readTigase,
		usesMartin: true, matchesCaller: true}
	// Snikket for iOS a939ea4, in the same places.
	snikketPhone = &kind{name: "Snikket", request: enableTigase, read: readTigase,
		usesMartin: true}
	// Borogove: Push.hx and Message.hx.
	push2Phone = &kind{name: "Push 2.0", request: enablePush2, read: readPush2}

	kinds = []*kind{
		siskinPhone, snikketPhone, push2Phone,
		// "What arrives" in docs/clients.md. Monal's service has a longer pause.
		{name: "plain", request: enable("push.example.net", ""), read: readForm},
		{name: "Monal", request: enable("eu.prod.push.monal-im.org", ""), read: readForm},
		// The service worker in examples/server/webpage.
		{name: "browser", request: enableBrowser, read: readSummary, showsMissed: true},
		// docs/own-app.md.
		{name: "apns", read: readAPNs, showsMissed: true},
		{name: "fcm", read: readFCM, showsMissed: true},
	}
)

var (
	keys      = device.New()
	tigaseKey = []byte("0123456789abcdef")

	enableTigase = enable("push.example.net", `<encrypt xmlns="tigase:push:encrypt:0" `+
		`alg="aes-128-gcm">`+base64.StdEncoding.EncodeToString(tigaseKey)+`</encrypt>`+
		`<jingle xmlns="tigase:push:jingle:0"/><priority xmlns="tigase:push:priority:0"/>`)
	enablePush2 = `<enable xmlns="urn:xmpp:push2:0"><service>push.example.net</service>` +
		`<client>t</client><match profile="urn:xmpp:push2:match:important">` +
		`<send xmlns="` + push.NSEncrypted + `"><ua-public>` + keys.Public() + `</ua-public>` +
		`<auth-secret>` + keys.Auth() + `</auth-secret></send></match></enable>`
	enableBrowser = `<push xmlns="p1:push"><notification><type>webpush</type>` +
		`<id>https://` + browserService + `/x#` + keys.Public() + `#` + keys.Auth() + `</id>` +
		`</notification></push>`
)

func enable(service, options string) string {
	return `<enable xmlns="urn:xmpp:push:0" jid="` + service + `" node="n">` + options + `</enable>`
}

// A packet is a stanza or an HTTP request for the phone's push service.
type packet struct {
	header http.Header
	body   string
}

// A notice is what an app finds in a packet.
type notice struct {
	effect effect
	sender string // a bare JID, only in Tigase's payload
	badge  int
}

type effect int

const (
	wakes effect = iota
	alerts
	rings
	ends
	endsMissed
)

// This part reads packets.

var (
	countField   = regexp.MustCompile(`"message-count"><value>(\d+)<`)
	tigaseSecret = regexp.MustCompile(`iv="([^"]*)"[^>]*>([^<]*)<`)
	push2Secret  = regexp.MustCompile(`<payload>([^<]*)<`)
	callStep     = regexp.MustCompile(`<(\w+) [^>]*urn:xmpp:jingle-message:0`)
)

// readForm reads plain XEP-0357. It names no call, so the app asks its server.
func readForm(w *world, p packet) (n notice) {
	if match := countField.FindStringSubmatch(p.body); match != nil {
		n.badge, _ = strconv.Atoi(match[1])
	}
	isAlert := strings.Contains(p.body, "last-message-body")
	switch {
	case isAlert && w.isCalling:
		n.effect = rings
	case isAlert:
		n.effect = alerts
	case !w.isCalling:
		n.effect = ends
	}
	return n
}

func readTigase(w *world, p packet) notice {
	match := tigaseSecret.FindStringSubmatch(p.body)
	if match == nil {
		return notice{} // it only clears the badge
	}
	block, err := aes.NewCipher(tigaseKey)
	require.NoError(w, err)
	gcm, err := cipher.NewGCM(block)
	require.NoError(w, err)
	plain, err := gcm.Open(nil, w.decode(match[1]), w.decode(match[2]), nil)
	require.NoError(w, err)
	var v struct {
		Sender, SID string
		Media       []string
		Unread      int
	}
	require.NoError(w, json.Unmarshal(plain, &v))

	n := notice{sender: addr.Bare(v.Sender), badge: v.Unread}
	switch {
	case strings.Contains(p.body, `type="voip"`):
		require.NotNil(w, v.Media)
		n.effect = rings
	case strings.Contains(p.body, ">high</priority>"):
		n.effect = alerts
	case v.SID == callID && v.Media == nil:
		n.effect = ends
	}
	return n
}

func readPush2(w *world, p packet) notice {
	match := push2Secret.FindStringSubmatch(p.body)
	if match == nil {
		return notice{}
	}
	plain, err := keys.Read(w.decode(match[1]))
	require.NoError(w, err)
	var step string
	if match := callStep.FindStringSubmatch(plain); match != nil {
		step = match[1]
	}
	require.Equal(w, step == "propose", strings.Contains(p.body, "<voip/>"), step)
	switch step {
	case "propose":
		return notice{effect: rings}
	case "proceed", "reject", "retract", "finish":
		return notice{effect: ends}
	}
	return notice{effect: alerts} // Borogove shows everything else
}

// effectOf returns the effect of a summary's type or an item's kind.
func effectOf(word string, isMissed bool) effect {
	switch {
	case isMissed:
		return endsMissed
	case word == "call":
		return rings
	case word == "call-end":
		return ends
	case word == "wake":
		return wakes
	}
	return alerts
}

func readSummary(w *world, p packet) notice {
	plain, err := keys.Read([]byte(p.body))
	require.NoError(w, err)
	var v struct {
		Type, Body string
		Count      int
	}
	require.NoError(w, json.Unmarshal([]byte(plain), &v))
	isMissed := v.Body == "Missed call"
	if isMissed {
		require.NotEqual(w, "60", p.header.Get("TTL"), "an offline browser must get it")
	}
	return notice{effect: effectOf(v.Type, isMissed), badge: v.Count}
}

type item struct {
	Kind, Action string
	Badge        int `json:",string"`
}

func readAPNs(w *world, p packet) notice {
	var v struct{ Data item }
	require.NoError(w, json.Unmarshal([]byte(p.body), &v))
	require.Equal(w, v.Data.Kind == "call", p.header.Get("apns-push-type") == "voip")
	isMissed := strings.Contains(p.body, `"loc-key":"missed-call"`)
	return notice{effect: effectOf(v.Data.Kind, isMissed), badge: v.Data.Badge}
}

func readFCM(w *world, p packet) notice {
	var v struct{ Message struct{ Data item } }
	require.NoError(w, json.Unmarshal([]byte(p.body), &v))
	it := v.Message.Data
	return notice{effect: effectOf(it.Kind, it.Action == "retract"), badge: it.Badge}
}

func (w *world) decode(text string) []byte {
	data, err := base64.StdEncoding.DecodeString(text)
	require.NoError(w, err)
	return data
}

// This part says what the phone does.

// react lets the app act on a push.
func (w *world) react(n notice) {
	w.badge = n.badge
	switch n.effect {
	case wakes:
	case alerts:
		w.outcome.alerts++
	case rings:
		w.outcome.rings++
		w.phoneRings = true
		if w.state.connects() {
			w.connect()
		}
	case endsMissed:
		w.outcome.missed++
		w.phoneRings = false
	case ends:
		w.endCall(n)
	}
}

func (w *world) endCall(n notice) {
	if w.kind.matchesCaller && n.sender != romeo {
		return
	}
	isOnline := w.phone != nil && w.phone.connected
	declines := w.kind.usesMartin && w.phoneRings && isOnline
	w.phoneRings = false
	// Dino, Siskin and Snikket end even an answered call for a <reject/>.
	if w.kind.matchesCaller && w.phoneTalks || declines && w.isAnswered {
		w.outcome.hangsUp = true
	}
	if declines {
		w.send(siskin, w.phone.jid, romeoFull, siskin.decline)
	}
}

// receive lets the app read a stanza in its session.
func (w *world) receive(q queued) {
	if endsRinging(q.step) && !(q.isCopy && w.kind.usesMartin) {
		w.phoneRings = false
	}
}

func endsRinging(step string) bool {
	return step == "retract" || step == "reject" || step == "accept" || step == "proceed"
}

// answerOnPhone lets her answer with Siskin.
func (w *world) answerOnPhone() {
	w.phoneRings = false
	w.phoneTalks = true
	w.send(siskin, w.phone.jid, romeoFull, siskin.answer)
}
