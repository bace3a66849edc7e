package message

import "strconv"

// This file contains the texts of Verdict.Detail that other packages look for.

const (
	// DetailNoCopy explains ReasonOtherSession for a message that only another
	// client may get.
	DetailNoCopy = "for another client, and must not be copied"
	// DetailNotJoined explains ReasonNotMentioned for a room that only other
	// clients have joined.
	DetailNotJoined = "nothing is set, and only other clients are in the room"

	// These are further remarks of the rules.
	DetailAgain     = "told again: the device was back, and is gone without it"
	DetailMissed    = "missed call: it can no longer ring"
	DetailContact   = "not known whether the sender is a contact"
	DetailNick      = "own nickname in the room not known"
	DetailEncrypted = "encrypted: mention not known"
	DetailText      = "text not known"
	DetailSettings  = "chat settings not known"
	DetailQuietly   = "updates quietly, for the chat has alerted a moment ago"
	DetailPublic    = "nothing is set, and the room is public"
	DetailIdentity  = "kind of client not known: settings for some kinds left out"

	// A cluster gives these texts to Facts.Veto. They are no vetoes of the host,
	// and have other reasons.
	DetailAwaitsNode = "a client on another node may be in the room"
	DetailOwnNode    = "the device is in the room on another node"

	// These are the causes of a delay.
	DetailGrace        = DetailWaits + " for the user is active in another session"
	DetailInterval     = DetailWaits + " for the chat has alerted a moment ago"
	DetailNotBefore    = DetailWaits + " for the host said not now"
	DetailDoNotDisturb = DetailWaits + " for the user does not want to be disturbed"
	DetailRepair       = DetailWaits + " for the next try of a disabled device"
)

// DetailWaits is the beginning of Verdict.Detail if the notification is
// delayed. See Verdict.Waits.
const DetailWaits = "waits,"

// Place returns Verdict.Detail for a Verdict that explains a later stanza of
// its event than the first. The inspector finds the stanza by this text.
func Place(index int) string { return "stanza " + strconv.Itoa(index+1) + " of the event" }
