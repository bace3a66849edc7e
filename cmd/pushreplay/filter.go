package main

import (
	"cmp"
	"strings"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// filter selects the lines to show.
type filter struct {
	*options
	started bool // the first event was read
	// ownMessage is set if the current event is about an archived message whose
	// sender is the account. Nobody needs to be notified of such a message.
	ownMessage bool
}

// startRecord must be called with each record, before wantLine is called with
// the lines of the record.
func (f *filter) startRecord(rec *trace.Record) {
	if rec.Config == nil && !f.started {
		f.started = true
		f.since.resolve(rec.At, f.zone)
		f.until.resolve(rec.At, f.zone)
	}
	if e, ok := rec.Event.(push.ArchiveAdded); ok {
		to, _, _ := strings.Cut(cmp.Or(e.Stanza.To, e.Stanza.From), "/")
		f.ownMessage = to != "" && to != e.Account
	} else if rec.Event != nil {
		f.ownMessage = false
	}
}

// inRange reports whether a time of the trace is between -since and -until.
func (f *filter) inRange(ms int64) bool {
	return (!f.since.isSet || ms >= f.since.ms) && (!f.until.isSet || ms < f.until.ms)
}

// wantRecord reports whether a record can be shown.
func (f *filter) wantRecord(rec *trace.Record) bool {
	if rec.Config != nil {
		return true
	}
	return f.inRange(rec.At) && (rec.Event == nil || f.wantUser(rec.Event.Subject().Account))
}

func (f *filter) wantUser(account string) bool { return f.user == "" || account == f.user }

// wantLine reports whether to show a line.
func (f *filter) wantLine(l *trace.Line) bool {
	if !f.inRange(l.At) || !f.wantUser(l.User) {
		return false
	}
	if f.device != "" && !isAbout(l, f.device) {
		return false
	}
	if !f.trouble {
		return true
	}
	if f.ownMessage && l.Kind == "decision" && l.Reason == push.ReasonNoRegistration.String() {
		return false
	}
	return isProblem(l)
}

// isAbout reports whether a line is about the device that -device names.
func isAbout(l *trace.Line, device string) bool {
	if l.Node == nil {
		return false
	}
	return device == *l.Node || device == l.Service || device == l.Service+"/"+*l.Node
}

// isProblem reports whether a line describes a problem.
func isProblem(l *trace.Line) bool {
	switch l.Kind {
	case "difference", "reply":
		return true
	case "drop":
		return l.Reason != push.ReasonResumed.String() &&
			l.Reason != push.ReasonAcknowledged.String()
	case "registration":
		return l.Change == push.ChangeDisabled.String() || l.Reason == push.ReasonLimit.String()
	case "decision":
		switch l.Reason {
		case push.ReasonNoRegistration.String(), push.ReasonDisabled.String(),
			push.ReasonStore.String():
			return true
		}
	}
	return false
}
