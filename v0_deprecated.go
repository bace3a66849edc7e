package push

import "mellium.im/xmpp/disco/info"

// This file contains the deprecated names. It sorts last, so that they come
// last in the documentation.

// These are the former names of constants.
//
// Deprecated: Use the names with a prefix, such as ClassPlain, CarbonNone,
// ChangeAdded and OutcomeAccepted.
const (
	Plain     = ClassPlain
	Important = ClassImportant
	Urgent    = ClassUrgent

	NotCarbon      = CarbonNone
	ReceivedCarbon = CarbonReceived
	SentCarbon     = CarbonSent

	Added    = ChangeAdded
	Updated  = ChangeUpdated
	Bound    = ChangeBound
	Removed  = ChangeRemoved
	Disabled = ChangeDisabled
	Enabled  = ChangeEnabled

	Accepted  = OutcomeAccepted
	Transient = OutcomeTransient
	Fatal     = OutcomeFatal
	Refused   = OutcomeRefused
	Failed    = OutcomeFailed
	TooBig    = OutcomeTooBig
	Dropped   = OutcomeDropped
)

// Feature is the feature urn:xmpp:push:0. An account announces it if its
// clients can enable push.
//
// Deprecated: Use [Offer.Features], which includes the other features.
var Feature = info.Feature{Var: NS}

// Groupchat is a RoomMessage without the field Joined. It notifies every device
// of the account, even one that receives the message in its session.
//
// Deprecated: Raise [RoomMessage].
type Groupchat struct {
	Account string
	Stanza  Stanza
}

func (Groupchat) Name() string { return "groupchat" }

func (e Groupchat) Subject() SessionID { return SessionID{Account: e.Account} }

func (Groupchat) event() {}

// upToDate returns the event that has replaced ev, or ev itself if it is not
// deprecated. It is inlined, so the new event is not allocated.
func upToDate(ev Event) Event {
	if e, ok := ev.(Groupchat); ok {
		return RoomMessage{Account: e.Account, Stanza: e.Stanza}
	}
	return ev
}

// AppendIQ does the same as AppendStanza.
//
// Deprecated: Use [Notification.AppendStanza]. Not every result is an IQ.
func (n *Notification) AppendIQ(dst []byte, from, id string) []byte {
	return n.AppendStanza(dst, from, id)
}
