// Package shapes has stanzas with which a sender could make a reader work too
// hard. Its tests check that no stanza costs more than its size.
package shapes

import (
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// A Shape is a pattern for stanzas of any size. "~" stands for a long text, and
// "^" for one that still fits into an address. A part in braces is repeated,
// and its texts are long only the first time. In it, "$" is a serial number.
type Shape string

// Account is the user in all shapes.
const Account Shape = "juliet^@example.com"

// Letter fills the long texts. Package addr has no fast path for it, so
// preparing an address allocates memory in proportion to the work.
const Letter = "ա"

// Shapes returns all known shapes. If a parser reads a new element or
// attribute, add it to one of the lists in this file.
func Shapes() []Shape {
	var all []Shape
	for _, child := range children {
		all = append(all, inChat(child), inRoom(child), inNotice(child))
	}
	return append(all, others...)
}

// Text returns the stanza with about size bytes. If it has long texts, they
// take half of that.
func (s Shape) Text(size int) string {
	text := string(s)
	texts := strings.Count(text, "~")
	share := size
	if texts > 0 {
		share /= 2
	}
	if before, rest, ok := strings.Cut(text, "{"); ok {
		part, after, _ := strings.Cut(rest, "}")
		short := strings.NewReplacer("~", "", "^", "").Replace(part)
		var copies strings.Builder
		for i := 0; copies.Len() < share; i++ {
			copies.WriteString(strings.ReplaceAll(short, "$", strconv.Itoa(i)))
		}
		text = before + part + copies.String() + after
	}
	long := strings.Repeat(Letter, share/len(Letter)/max(texts, 1))
	name := strings.Repeat(Letter, min(size/60, 500))
	return strings.NewReplacer("~", long, "^", name, "$", "").Replace(text)
}

// A Reader prepares a call that reads a stanza. Only that call is measured.
type Reader func(tb testing.TB, account string, stanza []byte) (call func())

func (r Reader) callFor(tb testing.TB, s Shape, size int) func() {
	return r(tb, Account.Text(size), []byte(s.Text(size)))
}

// CheckLinear makes each stanza ten times as large, and compares the allocated
// bytes. A product of two sizes would cost a hundred times as much. The limit
// leaves room for slices, which grow in steps.
//
// A valid address is so short that this room can hide its cost for each child.
// So CheckLinear also compares the stanza with one that has short addresses.
func (r Reader) CheckLinear(t *testing.T) {
	for _, s := range Shapes() {
		small := allocated(r.callFor(t, s, 3000))
		large := allocated(r.callFor(t, s, 30_000))
		assert.Less(t, large, 25*small+500_000, s)

		short := Shape(strings.ReplaceAll(string(s), "^", Letter))
		account := strings.ReplaceAll(string(Account), "^", Letter)
		withShort := allocated(r(t, account, []byte(short.Text(30_000))))
		assert.Less(t, large, 2*withShort+500_000, "long addresses in %s", s)
	}
}

func allocated(call func()) int {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	call()
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc)
}

// Benchmark reports the processor time of the slowest shape at 256 kB. Unlike
// CheckLinear, it also sees work that allocates nothing.
func (r Reader) Benchmark(b *testing.B) {
	var slowest Shape
	var longest time.Duration
	for _, s := range Shapes() {
		call := r.callFor(b, s, 256_000)
		began := testenv.ProcessorTime(b)
		for range b.N {
			call()
		}
		if took := testenv.ProcessorTime(b) - began; took > longest {
			slowest = s
			longest = took
		}
	}
	b.ReportMetric(longest.Seconds()*1000/float64(b.N), "ms/slowest")
	b.Log(slowest)
}

func inChat(child Shape) Shape {
	return `<message type="chat" from="r^@example.net/n^" to="` + Account + `">` +
		child + `</message>`
}

func inRoom(child Shape) Shape {
	return `<message type="groupchat" from="r^@example.net/n^" to="` + Account + `" id="1~">` +
		`<body>Hi ~</body>` + child + `</message>`
}

// inNotice returns a wrapped message, whose addresses no server checks.
func inNotice(child Shape) Shape {
	return `<message from="r@example.net" to="` + Account + `"><mentions xmlns="urn:xmpp:mmn:0">` +
		`<forwarded xmlns="urn:xmpp:forward:0"><message type="groupchat" from="r~@example.net" ` +
		`to="j~@~example.com">` + child + `</message></forwarded></mentions></message>`
}

const (
	roomUser = `<x xmlns="http://jabber.org/protocol/muc#user">`
	pubsub   = `<pubsub xmlns="http://jabber.org/protocol/pubsub" node="n^">`
	event    = `<event xmlns="http://jabber.org/protocol/pubsub#event">`
	fallback = `<fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:reply:0">`
	set      = `<iq type="set" id="1~" from="` + Account + `/r^">`
	enable   = set + `<enable xmlns="urn:xmpp:push:0" jid="p^.example.net" node="n^">`
	enable2  = set + `<enable xmlns="urn:xmpp:push2:0">`
	matchAll = `<match profile="urn:xmpp:push2:match:all">`
)

// These children can cause work that allocates nothing.
const (
	manyAttributes       = `<a{ a$="" b$=""}/>`
	manyDelays           = `{<delay xmlns="urn:xmpp:delay" from="a~" stamp="~"/>}`
	overlappingFallbacks = `<body>~</body>` + fallback + `{<body/>}</fallback>`
	similarNamespaces    = `<a xmlns:p="~a" xmlns:q="~b">` +
		`{<b p:a="" q:a="" p:b="" q:b="" p:c="" q:c="" p:d=""/>}</a>`
)

var children = []Shape{
	`{<body>~</body><subject>~</subject><thread/><spoiler xmlns="urn:xmpp:spoiler:0">~</spoiler>}`,
	`<body>{&gt;'&#10;<![CDATA[~]]>}</body>`,
	manyDelays,
	`{<stanza-id xmlns="urn:xmpp:sid:0" by="a~" id="1~"/>}`,
	`<stanza-id xmlns="urn:xmpp:sid:0" by="` + Account + `" id="1~"/>` +
		`{<stanza-id xmlns="urn:xmpp:sid:0" by="a"/>}`,
	`<stanza-id xmlns="urn:xmpp:sid:0" by="r^@example.net" id="1~"{ p$:by="a"}/>`,
	`{<stanza-id xmlns="urn:xmpp:sid:0" by="r^@example.net" id="1~"/>}`,
	`{<origin-id xmlns="urn:xmpp:sid:0" id="~"/>}`,
	`{<occupant-id xmlns="urn:xmpp:occupant-id:0" id="~"/>}`,
	roomUser + `{<item jid="a~" affiliation="~"/>}</x>`,
	roomUser + `{<status code="100"/><status code="~"/><invite from="a~"/><destroy/>}</x>`,
	`{<x xmlns="urn:xmpp:muclight:0#affiliations"><user affiliation="~">a~</user></x>}`,
	`{<x xmlns="jabber:x:conference" jid="a~"/><x xmlns="jabber:x:oob"><url>~</url></x>}`,
	`<x xmlns="jabber:x:data" type="form">{<title>~</title>}</x>`,
	`<mix xmlns="urn:xmpp:mix:core:1">{<jid>a~</jid>}</mix>`,
	`{<reference xmlns="urn:xmpp:reference:0" type="mention" uri="xmpp:a~"/>}`,
	`{<mention xmlns="urn:xmpp:mentions:0" jid="a~" uri="xmpp:a~" occupantid="~" mentions="~">` +
		`<active/><noping/></mention><mention-all xmlns="urn:fluux:mentions:0"/>}`,
	`<markup xmlns="urn:xmpp:markup:0">{<span><mention xmlns="urn:xmpp:mentions:0" ` +
		`type="a~" target="~" active="~"/></span>}</markup>`,
	`{<reply xmlns="urn:xmpp:reply:0" to="a~" id="~"/>}`,
	overlappingFallbacks,
	`{` + fallback + `<body start="1~" end="2~"/></fallback>}`,
	`<body>~</body><x xmlns="jabber:x:oob"><url>~</url></x><fallback xmlns="urn:xmpp:fallback:0" ` +
		`for="jabber:x:oob">{<body start="$" end="9$"/>}</fallback>`,
	`<reactions xmlns="urn:xmpp:reactions:0" id="~">{<reaction>~</reaction>}</reactions>`,
	`{<replace xmlns="urn:xmpp:message-correct:0" id="~"/>}`,
	`{<retract xmlns="urn:xmpp:message-retract:1" id="~"><moderated/></retract>}`,
	`<apply-to xmlns="urn:xmpp:fasten:0" id="~">` +
		`{<retract xmlns="urn:xmpp:message-retract:0"/>}</apply-to>`,
	`{<displayed xmlns="urn:xmpp:chat-markers:0" id="1~"/><received xmlns="urn:xmpp:receipts"/>}`,
	`<propose xmlns="urn:xmpp:jingle-message:0" id="~">{<description media="~"/>}</propose>`,
	`{<finish xmlns="urn:xmpp:jingle-message:0" id="~"/>}`,
	`<invite xmlns="urn:xmpp:call-invites:0" id="~" audio="~" video="~">` +
		`{<jingle sid="~"/>}</invite>`,
	`<encrypted xmlns="urn:xmpp:omemo:2">{<payload>~</payload>}</encrypted>`,
	`{<openpgp xmlns="urn:xmpp:openpgp:0"/><encryption xmlns="urn:xmpp:eme:0" namespace="~"/>}`,
	`{<file-sharing xmlns="urn:xmpp:sfs:0"><desc>~</desc></file-sharing>}`,
	`{<sources xmlns="urn:xmpp:sfs:0"/><attach-to xmlns="urn:xmpp:message-attaching:1" id="~"/>}`,
	`{<store xmlns="urn:xmpp:hints"/><no-store xmlns="urn:xmpp:hints"/>` +
		`<no-copy xmlns="urn:xmpp:hints"/><private xmlns="urn:xmpp:carbons:2"/>}`,
	`{<composing xmlns="http://jabber.org/protocol/chatstates"/>` +
		`<attention xmlns="urn:xmpp:attention:0"/><notification xmlns="urn:xmpp:push2:0"/>` +
		`<confirm xmlns="http://jabber.org/protocol/http-auth"/>}`,
	event + `<items node="urn:xmpp:mds:displayed:0">` +
		`{<item id="a~"><displayed><stanza-id id="1~"/></displayed></item>}</items></event>`,
	event + `<items node="urn:xmpp:mucsub:nodes:messages">` +
		`{<item><message from="a~"/></item>}</items></event>`,
	`<sent xmlns="urn:xmpp:carbons:2">{<forwarded xmlns="urn:xmpp:forward:0">` +
		`<message xmlns="jabber:client" from="a~" to="b~"/></forwarded>}</sent>`,
	pubsub + `{<affiliation affiliation="none" jid="a"/>}</pubsub>`,
	`<a xmlns="a~" xmlns:p="b~">{<b/><p:c p:d=""/>}</a>`,
	`<a xmlns="a~" xmlns:p="a~">{<p:b/>}</a>`,
	similarNamespaces,
	`<a xmlns:p="a~"{ p:a$=""}/>`,
	`{<a/>}`,
	manyAttributes,
	`<a{ xmlns:p$="a$" p$:a=""}/>`,
	`{<` + Letter + `~/>}`,
}

var others = []Shape{
	// The slowest known stanza to parse. This letter is expensive in a domain,
	// and many addresses of a valid length cost more than one that is too long.
	`<message type="groupchat" from="r@example.net/n" to="` + Account + `">` +
		`{<delay xmlns="urn:xmpp:delay" from="` + Shape(strings.Repeat("İ", 150)) + `"/>}` +
		`</message>`,
	set + `{<query xmlns="jabber:iq:roster"/>}</iq>`,
	set + `<jingle xmlns="urn:xmpp:jingle:1" action="session-initiate" sid="~">{<content>` +
		`<description xmlns="urn:xmpp:jingle:apps:rtp:1" media="~"/></content>}</jingle></iq>`,
	set + pubsub + `<publish node="urn:xmpp:mds:displayed:0">` +
		`<item id="a~"><displayed xmlns="urn:xmpp:mds:displayed:0">` +
		`{<stanza-id xmlns="urn:xmpp:sid:0" id="1~"/>}</displayed></item></publish></pubsub></iq>`,
	set + `<enable xmlns="urn:xmpp:push:0" jid="p~" node="~" name="~" away="~">` +
		`{<encrypt xmlns="tigase:push:encrypt:0" alg="~" max-size="~">~</encrypt>}</enable></iq>`,
	enable + `<x xmlns="jabber:x:data"><field var="a^">{<value>^</value>}</field></x>` +
		`</enable></iq>`,
	enable + `<muted xmlns="tigase:push:filter:muted:0">{<item jid="a~"/>}</muted></enable></iq>`,
	enable + `<groupchat xmlns="tigase:push:filter:groupchat:0">` +
		`{<room jid="a^" nick="~" allow="always"/>}</groupchat></enable></iq>`,
	enable2 + `<service>a^</service><client>c^</client>` +
		matchAll + `{<filter jid="a~"/><grace>1~</grace>}</match></enable></iq>`,
	enable2 + `<service>https://example.net/~</service>{` + matchAll + `</match>}</enable></iq>`,
	set + `<push xmlns="p1:push"><notification><id>{~#}</id></notification></push></iq>`,
	`<iq type="error" id="~" from="a~"><error type="cancel~">` +
		`{<text xmlns="urn:ietf:params:xml:ns:xmpp-stanzas">~</text>}</error></iq>`,
	`<presence from="r^@example.net/n^" to="` + Account + `/r">` + roomUser +
		`{<item jid="a~" nick="~"/><status code="110"/>}</x>` +
		`<occupant-id xmlns="urn:xmpp:occupant-id:0" id="~"/></presence>`,
	`<presence type="subscribe" from="r~@example.net" id="~">{<show>~</show>}</presence>`,
	`<presence type="subscribed" to="r~@example.net">{<status/>}</presence>`,
	`<message from="r^@example.net">{<result xmlns="urn:xmpp:mam:2" id="1~"/>}</message>`,
	`<message to="` + Account + `/r">{<result xmlns="urn:xmpp:mam:2" id="1~"/>}</message>`,
	// The sender's name begins like the IDs that Session.State contains.
	`<message from="&#126;#@example.net">{<result xmlns="urn:xmpp:mam:2" id="1~"/>}</message>`,
	// XMPP forbids comments, so this message is unreadable.
	`<message from="r~@example.net/n~" to="` + Account + `/r~" id="1~" type="chat~">` +
		`{<!-- -->}</message>`,
}
