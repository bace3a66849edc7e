package push

import (
	"strings"
	"unicode"

	"github.com/xmpp-push/push/internal/addr"
)

// This file finds slips in an event that can keep a device silent. They become
// Decision.Detail. Unlike the checks of Config.Strict, these checks remember
// nothing, and cost so little that they always run. A correct host can cause
// some of them, such as an empty AckDelayed. So a slip alone is never an error.

const (
	slipAccount = "the account is not a bare JID in lower case; a device is only found " +
		"if every event spells its account in the same way"
	slipSession = "no open session has this Account and ID; use those of SessionOpen, " +
		"and raise nothing after SessionClose or after HibernationStart.Until"
	slipNoStanzas = "AckDelayed has no Stanzas, so it notifies nobody; " +
		"set them to the unacknowledged stanzas"
	slipClass = "a stanza has no Class, so it does not alert; set Class to ClassImportant " +
		"for an alert, or NoContent for a chat state, or use ParseStanza"
	slipAddresses = "neither From nor To is the account, so the message counts as one " +
		"that the user has sent; set both to JIDs"
	slipID = "the ID of a stanza is its id attribute, which is not unique; " +
		"use the archive's stanza-id or an ID of your own"
)

var slips = [...]string{slipAccount, slipSession, slipNoStanzas, slipClass, slipAddresses, slipID}

// slipOf returns the slip that ev and its Decision show, or "".
func slipOf(ev Event, d *Decision) string {
	var needsSession, enables bool
	switch ev.(type) {
	case AckDelayed, HibernationStart, StanzaQueued, HibernationEnd:
		needsSession = true
	case PushEnable:
		enables = true
	default:
	}
	isUnknown := d.Reason == ReasonNoRegistration || d.Reason == ReasonUnknownSession
	switch {
	case (isUnknown || enables) && isMisspelled(d.Account):
		return slipAccount
	case needsSession && (d.Reason == ReasonUnknownSession || lacksSession(ev)):
		return slipSession
	}
	return ""
}

func lacksSession(ev Event) bool {
	subject, _ := subjectAndNeeds(ev)
	return subject.ID == ""
}

// isMisspelled reports whether the name of an account is clearly not a bare JID
// in prepared form. It allocates nothing.
func isMisspelled(account string) bool {
	hasDomain := false
	for _, r := range account {
		switch {
		case 'a' <= r && r <= 'z':
		case r == '@':
			hasDomain = true
		case r == '/', r <= ' ', unicode.IsUpper(r):
			return true
		}
	}
	return !hasDomain || strings.HasSuffix(account, ".")
}

// noteSlip sets d.Detail if the ruling n on the stanza st shows a slip.
func (j *judgement) noteSlip(st *Stanza, n *ruling, d *Decision) {
	switch {
	case j.sentByUser && addr.Bare(st.From) != j.account:
		d.Detail = slipAddresses
	case n.reason == ReasonSeen && st.ID != "" && st.ID == st.MessageID:
		d.Detail = slipID
	case !j.sentByUser && st.lacksClass():
		d.Detail = slipClass
	}
}

// explainPlain says in the Verdicts what to set for an alert, if a stanza has
// no Class.
func (d *Decision) explainPlain() {
	if d.Detail != slipClass {
		return
	}
	for i := range d.Verdicts {
		v := &d.Verdicts[i]
		classMatters := v.Notify || v.Reason.isPlain() || v.Reason == ReasonNoMatch
		if classMatters && v.Class == ClassPlain && v.Detail == "" {
			v.Detail = slipClass
		}
	}
}
