// Package detail names the causes that the public types show as text, such as
// in Verdict.Detail, and has their words.
//
// The code that decides works with a Cause, and writes its words last. The code
// that gets a public type turns the text back with a function in read.go. No
// other code looks at these words.
//
// A Cause in the Verdict would not replace read.go, because recordings, Stores
// and older nodes of a cluster have only the texts. If you change a text,
// read.go must still recognise its old form.
package detail

import "fmt"

// A Cause explains a Verdict or a Decision beyond its Reason. Its number is
// never stored or sent.
type Cause uint8

const (
	None Cause = iota

	// These causes are remarks of the rules.
	NoCopy    // of ReasonOtherSession: only another client may get the message
	NotJoined // of ReasonNotMentioned: only other clients have joined the room
	PublicRoom
	Again
	MissedCall
	Quietly
	UnknownContact
	UnknownNick
	UnknownText
	UnknownSettings
	UnknownClient
	Encrypted

	// These causes leave a device to another node of a cluster.
	AwaitsNode
	OwnNode

	// These causes delay a notification. See IsDelay.
	Grace
	Interval
	NotBefore
	DoNotDisturb
	Repair

	// These causes are probable mistakes in an event. See IsSlip.
	SlipAccount
	SlipSession
	SlipNoStanzas
	SlipClass
	SlipAddresses
	SlipID
	SlipService

	// NumCauses is the number of causes, including None.
	NumCauses
)

var texts = [NumCauses]string{
	NoCopy:          "for another client, and must not be copied",
	NotJoined:       "nothing is set, and only other clients are in the room",
	PublicRoom:      "nothing is set, and the room is public",
	Again:           "told again: the device was back, and is gone without it",
	MissedCall:      "missed call: it can no longer ring",
	Quietly:         "updates quietly, for the chat has alerted a moment ago",
	UnknownContact:  "not known whether the sender is a contact",
	UnknownNick:     "own nickname in the room not known",
	UnknownText:     "text not known",
	UnknownSettings: "chat settings not known",
	UnknownClient:   "kind of client not known: settings for some kinds left out",
	Encrypted:       "encrypted: mention not known",

	AwaitsNode: "a client on another node may be in the room",
	OwnNode:    "the device is in the room on another node",

	Grace:        "waits, for the user is active in another session",
	Interval:     "waits, for the chat has alerted a moment ago",
	NotBefore:    "waits, for the host said not now",
	DoNotDisturb: "waits, for the user does not want to be disturbed",
	Repair:       "waits, for the next try of a disabled device",

	SlipAccount: "the account is not a bare JID in lower case; a device is only found " +
		"if every event spells its account in the same way",
	SlipSession: "no open session has this Account and ID; use those of SessionOpen, " +
		"and raise nothing after SessionClose or after HibernationStart.Until",
	SlipNoStanzas: "AckDelayed has no Stanzas, so it notifies nobody; " +
		"set them to the unacknowledged stanzas",
	SlipClass: "a stanza has no Class, so it does not alert; set Class to ClassImportant " +
		"for an alert, or NoContent for a chat state, or use ParseStanza",
	SlipAddresses: "neither From nor To is the account, so the message counts as one " +
		"that the user has sent; set both to JIDs",
	SlipID: "the ID of a stanza is its id attribute, which is not unique; " +
		"use the archive's stanza-id or an ID of your own",
	SlipService: "PushDisable has removed nothing, because its Service is empty " +
		"or not in lower case; use the Key of the registration",
}

// String returns the words of c. Those of None are empty.
func (c Cause) String() string { return texts[c] }

// IsDelay reports whether c says why a notification is delayed.
func (c Cause) IsDelay() bool { return Grace <= c && c <= Repair }

// IsSlip reports whether c is a probable mistake in an event.
func (c Cause) IsSlip() bool { return SlipAccount <= c && c <= SlipService }

const placeFormat = "stanza %d of the event"

// Place returns the Detail of a Verdict that explains the stanza with the given
// index in its event, instead of the first one.
func Place(index int) string { return fmt.Sprintf(placeFormat, index+1) }

// DeviceBack follows the error condition in Health.Cause if the device has
// logged in after its registration was disabled. Every Store can keep it there.
const DeviceBack = " (device is back)"

// WrongSender is the error of a publish whose only reply had the right ID, but
// did not come from the push service's address. Its value is the sender of that
// reply.
type WrongSender string

const wrongSenderText = "a reply was ignored, because it came from another address"

func (from WrongSender) Error() string {
	return fmt.Sprintf("%s, %.100q; the service has to reply from the address that the app "+
		"has registered, so tell its operator", wrongSenderText, string(from))
}
