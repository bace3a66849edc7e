package apps

import (
	"fmt"
	"strings"
)

// A sender says what an app sends. Each step of a sequence is an element and
// its recipient: the sender's own account, or the other party's bare or full
// JID.
type sender struct {
	name      string
	storeHint bool // its messages ask to be archived
	ids       bool // all its messages have the attribute id
	hasPush   bool

	giveUp, ring, answer, decline, finish, read string
}

// propose is the sequence with which all apps begin a call.
const propose = "propose>bare"

var (
	// Conversations 2.19.5 (snikket-android 4b329a260): sessionProposal,
	// sessionRetract, acceptCallFromProposed, ringingTimeout,
	// sendSessionTerminate and DisplayedManager.displayed.
	conversations = sender{
		name: "Conversations", storeHint: true, hasPush: true,
		giveUp:  "retract>bare",
		ring:    "ringing>full receipt>full",
		answer:  "accept>own proceed>full",
		decline: "reject>full",
		finish:  "terminate>full finish>full",
		read:    "mds>own displayed>full",
	}
	// Monal 133bfd394: the methods sendJmi… of MLCall, and
	// sendDisplayMarkerForMessages.
	monal = sender{
		name: "Monal", storeHint: true, ids: true, hasPush: true,
		giveUp:  "retract>bare",
		ring:    "ringing>full",
		answer:  "proceed>full",
		decline: "reject>full",
		finish:  "terminate>full finish>full",
		read:    "displayed>bare mds>own",
	}
	// Siskin d77818f with Martin 95b99af: sendMessageInitiation,
	// JingleSession.terminate and sendChatMarker. Snikket for iOS a939ea4 sends
	// the same for calls (Session.terminate).
	siskin = sender{
		name: "Siskin", hasPush: true,
		giveUp:  "reject>own reject>bare",
		answer:  "accept>own proceed>full",
		decline: "reject>own reject>full",
		finish:  "terminate>full",
		read:    "displayed+received+store>bare",
	}
	// Dino 45723ac2: accept, reject and end of PeerState, and send_marker.
	dino = sender{
		name: "Dino", ids: true,
		giveUp:  "retract>bare",
		answer:  "accept>own proceed>full",
		decline: "reject>full reject>own",
		finish:  "terminate>full",
		read:    "displayed>full",
	}

	callers = []sender{conversations, monal, siskin, dino}

	// readers contains further ways to read a chat.
	readers = []sender{
		// Gajim 67350349e: send_displayed_marker. Its calls are switched off.
		{name: "Gajim", ids: true, read: "displayed>bare mds>own"},
		// XEP-0490, with and without the server's assistance.
		{name: "assisted", storeHint: true, read: "displayed+synced>bare"},
		{name: "without markers", read: "mds>own"},
	}
)

const (
	callID    = "c"
	storeHint = `<store xmlns="urn:xmpp:hints"/>`
	audio     = `<description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/>`
	synced    = `<displayed xmlns="urn:xmpp:mds:displayed:0">` +
		`<stanza-id xmlns="urn:xmpp:sid:0" by="` + juliet + `" id="a1"/></displayed>`
	syncedItem = `<item id="` + romeo + `">` + synced + `</item>`
)

// payloads contains the elements of messages, except for the empty ones of
// XEP-0353. Markers refer to a story's first stanza.
var payloads = map[string]string{
	"text":      `<body>Hi</body><markable xmlns="urn:xmpp:chat-markers:0"/>`,
	"displayed": `<displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/>`,
	"received":  `<received xmlns="urn:xmpp:receipts" id="m1"/>`,
	"receipt":   `<received xmlns="urn:xmpp:receipts" id="jm-propose-c"/>`,
	"propose":   `<propose xmlns="urn:xmpp:jingle-message:0" id="c">` + audio + `</propose>`,
	"store":     storeHint,
	"synced":    synced,
}

// requests contains the elements of IQs.
var requests = map[string]string{
	"initiate": `<jingle xmlns="urn:xmpp:jingle:1" action="session-initiate" sid="c">` +
		`<content creator="initiator" name="0">` + audio + `</content></jingle>`,
	"terminate": `<jingle xmlns="urn:xmpp:jingle:1" action="session-terminate" sid="c"/>`,
	"mds": `<pubsub xmlns="http://jabber.org/protocol/pubsub">` +
		`<publish node="urn:xmpp:mds:displayed:0">` + syncedItem + `</publish></pubsub>`,
}

// stanza returns the XML of a step that is the story's nth stanza.
func (app sender) stanza(n int, from, to, step string) string {
	attrs := fmt.Sprintf(` xmlns="jabber:client" from=%q to=%q`, from, to)
	id := fmt.Sprintf(` id="m%d"`, n)
	if request, isIQ := requests[step]; isIQ {
		return `<iq type="set"` + attrs + id + `>` + request + `</iq>`
	}
	if app.ids {
		attrs += id
	} else if app.name == conversations.name && (step == "propose" || step == "proceed") {
		attrs += ` id="jm-` + step + `-c"`
	}
	var content string
	for name := range strings.SplitSeq(step, "+") {
		element, isListed := payloads[name]
		if !isListed {
			element = `<` + name + ` xmlns="urn:xmpp:jingle-message:0" id="c"/>`
		}
		content += element
	}
	if app.storeHint {
		content += storeHint
	}
	return `<message type="chat"` + attrs + `>` + content + `</message>`
}
