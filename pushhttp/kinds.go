package pushhttp

import (
	"strings"

	"github.com/xmpp-push/push"
)

// These are the values of message.kind that need special treatment.
const (
	kindCall   = "call"
	kindWakeUp = "wake-up"
	// kindEarlier stands for messages whose events are not in the history.
	kindEarlier = "earlier message"
)

// kindOf returns a word for a stanza, and whether it is silent. Users do not
// see silent stanzas.
func kindOf(st *push.Stanza) (kind string, silent bool) {
	switch {
	case st.Content == push.ContentCall || st.Class >= push.ClassUrgent:
		return kindCall, false
	case st.Content == push.ContentCallEnd:
		return "end of a call", true
	case contentNames[st.Content] != "":
		return contentNames[st.Content], st.Class < push.ClassImportant
	case st.Class >= push.ClassImportant:
		return "message", false
	case st.Kind == push.KindPresence:
		return "presence", true
	case st.Kind == push.KindIQ:
		return "request", true
	case st.Kind == push.KindNonza:
		return "stream element", true
	}
	return "silent update", true
}

// kindLabel returns the text that the pages show for a result of kindOf. The
// results themselves are values in JSON, and do not change.
func kindLabel(kind string) string {
	return strings.Replace(kind, "silent update", "background message", 1)
}

// label returns the text that the pages show for the kind of m.
func (m *message) label() string {
	if m.count > 1 {
		return plural(m.count, m.kind)
	}
	return kindLabel(m.kind)
}

// contentNames contains the result of kindOf for each Content that has its own.
var contentNames = map[push.Content]string{
	push.ContentEncrypted:       "encrypted message",
	push.ContentInvitation:      "invitation",
	push.ContentFile:            "file",
	push.ContentSubscription:    "contact request",
	push.ContentCorrection:      "correction",
	push.ContentRetraction:      "retraction",
	push.ContentModeration:      "moderation",
	push.ContentReaction:        "reaction",
	push.ContentKeyTransport:    "key exchange",
	push.ContentSubject:         "room subject",
	push.ContentDisplayed:       "read marker",
	push.ContentReceipt:         "receipt",
	push.ContentSent:            "sent by the user",
	push.ContentHeadline:        "headline",
	push.ContentError:           "bounced message",
	push.ContentReactionRemoval: "reaction taken back",
	push.ContentAttention:       "call for attention",
	push.ContentConfirmation:    "request to confirm a login",
	push.ContentRelayed:         "another app's notification",
	push.ContentEvent:           "published item",
	push.ContentPush:            "push for a push service",
	push.ContentRoutine:         "reply or ping",
	push.ContentStanding:        "change of membership or contact",
}
