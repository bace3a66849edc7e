package pushhttp

import (
	"cmp"
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// This file contains the sentences for reasons and outcomes. Their readers have
// to explain to a user why a phone was silent, and need not know this library.

// Mark is a short result of a message for one device. Its text does not change
// between versions.
type Mark string

const (
	MarkAlerted   Mark = "alert accepted"         // the push service accepted a visible notification
	MarkWoken     Mark = "wake-up accepted"       // the push service accepted a silent notification
	MarkShown     Mark = "on its connection"      // the device is connected and gets the message itself
	MarkFetched   Mark = "fetched it itself"      // the device reconnected before
	MarkRead      Mark = "read on another device" // the user read it before the device was notified
	MarkTold      Mark = "told before"            // an earlier notification was about the same
	MarkWaiting   Mark = "waiting"                // not sent yet, or to be sent again
	MarkFailed    Mark = "failed"                 // the push service did not accept it
	MarkTooOld    Mark = "too old"                // dropped because of its age
	MarkMuted     Mark = "muted"                  // the user, the client or the host does not want it
	MarkOwn       Mark = "sent by the user"       // the user's own messages notify nobody
	MarkOff       Mark = "switched off"           // the device gets no notifications
	MarkNobody    Mark = "nobody to tell"         // the account has no device with push
	MarkUnaware   Mark = "not concerned"          // the event was not about this device
	MarkUndecided Mark = "could not be decided"
	MarkMoved     Mark = "with another node" // another node has the result
)

// For each Mark, marks contains the mood (see Mark.mood), the symbol (see
// signs), and the label if it differs from the text of the Mark.
var marks = map[Mark]struct{ mood, sign, label string }{
	MarkAlerted:   {"good", "ok", ""},
	MarkWoken:     {"good", "ok", ""},
	MarkShown:     {"good", "conn", ""},
	MarkFetched:   {"good", "conn", ""},
	MarkRead:      {"good", "", ""},
	MarkTold:      {"", "", "no second notification"},
	MarkWaiting:   {"wait", "wait", ""},
	MarkMuted:     {"wait", "", ""},
	MarkFailed:    {"bad", "stop", ""},
	MarkTooOld:    {"bad", "stop", ""},
	MarkOff:       {"bad", "stop", ""},
	MarkNobody:    {"bad", "stop", "no device"},
	MarkUndecided: {"bad", "stop", ""},
	MarkMoved:     {"", "", "result not known here"},
}

// Label returns the text that the web pages show for m.
func (m Mark) Label() string { return cmp.Or(marks[m].label, string(m)) }

var movedWord = word{MarkMoved, "This server has no waiting notification for {device} any more. Its history does not say what happened to the notification. Another node may have taken over the user.",
	"If this server belongs to a cluster, look up the user on the other nodes."}

// These words describe results that have no Reason or Outcome of their own.
var (
	returnedWord = word{MarkFetched, "{device} connected again and could fetch the message. It no longer needed a notification.", noneNow}
	wokenWord    = word{MarkWoken, "The push service accepted a silent wake-up for {device}.",
		"A wake-up shows nothing by itself. The app fetches new messages and decides what to show."}
	unansweredWord = word{MarkWaiting, "The push service has not answered yet. This server sent the notification for {device}.", noneNow}
	readHereWord   = word{MarkFetched, "The user read the message on {device}, so it no longer needed a notification.", noneNow}
)

// dropWords replaces reasonWords for the reasons that mean something else if a
// notification is dropped.
var dropWords = map[push.Reason]word{
	push.ReasonLive: returnedWord, push.ReasonNewerSession: returnedWord,
	push.ReasonCallEnded: reasonWords[push.ReasonCallOver],
}

// reasonLabels replaces the label of a Mark where that label would mislead.
var reasonLabels = map[push.Reason]string{
	push.ReasonNone: "no notification", push.ReasonDisabled: "disabled", push.ReasonErrors: "disabled",
	push.ReasonClosed: "server stopped", push.ReasonRetracted: "deleted", push.ReasonCanWait: "can wait",
	push.ReasonHeld: "can wait", push.ReasonLoud: "can wait", push.ReasonHistory: "old message",
	push.ReasonHibernated: "kept for it",
}

// connectedWord is for a message that a user without devices has received.
var connectedWord = word{MarkShown, "The user was connected and got the message, so no notification was needed.",
	"No device of this user had notifications switched on. If a phone should ring too, ask the user to switch them on in its app."}

// mood says how the pages show the mark: as "good", "wait", "bad" or neutral
// ("").
func (m Mark) mood() string { return marks[m].mood }

// trouble reports whether a user was not notified but should have been.
func (m Mark) trouble() bool { return m.mood() == "bad" }

// word explains a reason or an outcome.
type word struct {
	mark Mark
	text string
	next string // what the user or operator can do
}

const (
	openApp = "Ask the user to open the app. This switches notifications on again."
	inApp   = "The user can change this in the app."
	noneNow = ""

	// ownProblem is for push.RegistrationStatus.DeviceProblem.
	ownProblem     = "The push service has answered with the same error for this device since %v, while it accepted notifications for others. So the problem is with this device."
	ownProblemNext = "Ask the user to switch notifications off and on in the app. If that does not help, send the error to the app’s authors."
)

// reasonWords explains why a device was notified of a message, or why it was
// not notified. In the texts, {device} stands for the name of the device, and
// {detail} for the detail of the reason. Each can be used once.
var reasonWords = map[push.Reason]word{
	// A verdict has only one reason, even if its event has several stanzas.
	push.ReasonNone: {MarkMuted, "This server sent {device} no notification for this message. It decided about several messages at once, and recorded only the reason for another one.", noneNow},

	push.ReasonUnacknowledged: {MarkWaiting, "{device} is connected, but did not confirm the message in time. So it gets a notification.", noneNow},
	push.ReasonConnectionLost: {MarkWaiting, "{device} lost its connection before it confirmed the message. So it gets a notification.", noneNow},
	push.ReasonQueued:         {MarkWaiting, "{device} is asleep. This server keeps the message for it and sends it a notification.", noneNow},
	push.ReasonNoSession:      {MarkWaiting, "{device} is not connected, so it gets a notification.", noneNow},
	push.ReasonOffline:        {MarkWaiting, "No connected device could receive the message, so {device} gets a notification.", noneNow},
	push.ReasonGroupchat:      {MarkWaiting, "{device} is not in the room, so it gets a notification.", noneNow},
	push.ReasonCall:           {MarkWaiting, "This is a call. {device} gets a notification at once, even if it is connected.", noneNow},
	push.ReasonPing:           {MarkWaiting, "Somebody asked this server to wake {device}.", noneNow},
	push.ReasonWake:           {MarkWaiting, "{device} has been asleep for a long time. This server wakes it before its connection expires.", noneNow},

	push.ReasonAway:      {MarkWaiting, "The user is away from all connected devices. The app on {device} asked for notifications in this case.", noneNow},
	push.ReasonCallEnded: {MarkWaiting, "The call is over, or the user took it on another device. {device} gets a silent notification, so that it stops ringing.", noneNow},

	push.ReasonNoRegistration: {MarkNobody, "Nobody was notified, because no device of this user had notifications switched on.", "Ask the user to open the app, and to check in its settings that notifications are on."},
	push.ReasonUnbound:        {MarkUnaware, "This was about a connection that does not use notifications.", noneNow},
	push.ReasonOtherSession:   {MarkUnaware, "This was about the connection of another device.", noneNow},
	push.ReasonNewerSession:   {MarkUnaware, "This was about an old connection of {device}. The device has a newer one.", noneNow},
	push.ReasonReplaced:       {MarkUnaware, "The app on {device} has got a new device token. This was the old one.", noneNow},
	push.ReasonNothing:        {MarkUnaware, "{device} had confirmed all messages, so it needs no notification.", noneNow},
	push.ReasonLive: {MarkShown, "{device} is connected: it gets the message on its own connection and needs no notification.",
		"If the device showed nothing, its app may have chosen not to show the message. If the phone had stopped the app, a notification usually follows within a minute."},
	push.ReasonHibernated: {MarkUnaware, "{device} was asleep, so this server kept the message for its connection. The history has no notification for it.", noneNow},
	push.ReasonOwn:        {MarkOwn, "The user sent this message, so no device gets a notification.", noneNow},
	push.ReasonNotNamed:   {MarkUnaware, "This wake-up was for another device.", noneNow},
	push.ReasonSeen:       {MarkTold, "This server already sent {device} a notification for this message, or will still send it. There is no second one.", noneNow},
	push.ReasonDisabled:   {MarkOff, "This server had disabled {device}, because its push service no longer accepted notifications for it.", openApp},
	push.ReasonHeld:       {MarkMuted, "The app on {device} is in the background. It asked this server to hold back messages like this one until the user opens the app.", noneNow},
	push.ReasonPlain:      {MarkMuted, "This is a background message, such as a typing notice or a receipt. This server sends no notifications for background messages.", noneNow},
	push.ReasonCanWait:    {MarkMuted, "This update is not urgent. {device} gets it the next time it connects.", noneNow},
	push.ReasonLoud:       {MarkMuted, "This update shows the user nothing new, but the push service would alert the user for it. So {device} gets it the next time it connects.", noneNow},
	push.ReasonPersonalEvent: {MarkMuted, "This is an update such as a new profile picture. {device} gets it when it connects, and needs no notification.",
		noneNow},
	push.ReasonPush: {MarkMuted, "This is a notification that another server sent to the user as if to a push service. {device} is not notified of it.",
		noneNow},
	push.ReasonServiceIsUser: {MarkMuted, "{device} named a user of this server as its push service. The server sends no notifications there.",
		"The app has to enable push again, with a real push service."},
	push.ReasonVeto: {MarkMuted, "This server’s own settings do not allow the notification for {device}{detail}.",
		"Check the user’s settings for this chat on the server."},
	push.ReasonResumed: {MarkFetched, "{device} connected again and got the message. It no longer needs a notification.", noneNow},
	push.ReasonUnknownSession: {MarkUndecided,
		"This was about a connection that this server does not know. The connection had ended, or it began before the server was started.", noneNow},
	push.ReasonStore: {MarkUndecided,
		"This server could not read the user’s devices from the database, so nobody was notified.",
		"Check the server’s log and its database."},
	push.ReasonDeferred: {MarkUndecided,
		"The database does not answer, so this server does not know the user’s devices yet. It decides which devices to notify when the database answers again.",
		"Check the server’s log and its database."},

	push.ReasonCallOver:   {MarkUnaware, "The user had already accepted or rejected the call, so {device} gets no notification.", noneNow},
	push.ReasonNotRung:    {MarkUnaware, "The call is over. {device} is not ringing, so it needs no notification.", noneNow},
	push.ReasonHistory:    {MarkMuted, "This is an old message that was sent again, for example as part of a room’s history. So no device gets a notification.", noneNow},
	push.ReasonNoStore:    {MarkMuted, "The sender does not allow servers to store this message. {device} could not fetch it later, so it gets no notification.", noneNow},
	push.ReasonReflection: {MarkOwn, "The user wrote this message, and the room sent it back. So no device gets a notification.", noneNow},
	push.ReasonMuted:      {MarkMuted, "The user muted the sender or the room on {device}.", inApp},
	push.ReasonNotContact: {MarkMuted, "The sender is not one of the user’s contacts, so {device} gets no notification.",
		"The user can add the sender to the contacts, or change the settings of the app."},
	push.ReasonRoomNever:     {MarkMuted, "The user switched off notifications for this room on {device}.", inApp},
	push.ReasonRoomNotListed: {MarkMuted, "{device} gets notifications only for some rooms. This room is not one of them.", inApp},
	push.ReasonNotMentioned: {MarkMuted, "In this chat, the user gets notifications only for messages that mention them. This message does not.",
		"The user can change this in the settings of the chat."},
	push.ReasonNoMatch:   {MarkMuted, "The app on {device} did not ask for notifications of messages like this one.", "Check the notification settings of the app."},
	push.ReasonChatNever: {MarkMuted, "The user switched off notifications for this chat.", "The user can change this in the settings of the chat."},
	push.ReasonNoCalls:   {MarkMuted, "The app on {device} did not ask for notifications of calls. This server notifies only the devices that asked for them.", noneNow},

	push.ReasonTooOld: {MarkTooOld, "The notification for {device} had to wait for too long, so this server dropped it.",
		"Check on the page of the push service whether the service answers, and since when."},
	push.ReasonRejected:       {MarkFailed, "The push service refused the notification for {device}.", noneNow},
	push.ReasonRemoved:        {MarkOff, "{device} was switched off.", openApp},
	push.ReasonDisabledByUser: {MarkOff, "The app on {device} switched notifications off.", "Apps do this when the user logs out, or switches notifications off in the settings."},
	push.ReasonLimit: {MarkOff, "The user has more devices than this server allows, so it switched off {device}.",
		"Opening the app switches this device on again. Another device may then be switched off."},
	push.ReasonRevoked:      {MarkOff, "The push service withdrew the permission to notify {device}.", openApp},
	push.ReasonAccount:      {MarkOff, "The user’s account was deleted.", noneNow},
	push.ReasonDeviceBack:   {MarkOff, "{device} logged in again after this server had disabled it. It gets one more try.", noneNow},
	push.ReasonErrors:       {MarkOff, "The push service no longer accepted notifications for {device}{detail}, so this server disabled the device.", openApp},
	push.ReasonClosed:       {MarkTooOld, "This server was stopped before {device} got its notification.", "If the server stores waiting notifications, it sends this one after the next start."},
	push.ReasonAcknowledged: {MarkFetched, "{device} has now confirmed the message, so it needs no notification.", noneNow},
	push.ReasonElsewhere:    {MarkUnaware, "Another server changed the settings of {device}.", noneNow},
	push.ReasonRead:         {MarkRead, "The user read the message on another device before {device} got a notification.", noneNow},
	push.ReasonRetracted:    {MarkMuted, "The sender or the room deleted the message before {device} got a notification.", noneNow},

	push.ReasonToldAgain: {MarkFetched, "{device} connected and disconnected again in the meantime. It gets a newer notification instead.", noneNow},
}

// changeWords describes the changes that do not switch a device off.
var changeWords = map[push.ChangeKind]string{
	push.ChangeAdded:   "Notifications were switched on",
	push.ChangeUpdated: "The app asked for notifications again",
	push.ChangeBound:   "The device was recognized on a new connection",
	push.ChangeUnbound: "A connection stopped using notifications",
	push.ChangeEnabled: "Notifications were switched on again",
}

// changeSentence describes a change of a device in a sentence without a full
// stop.
func changeSentence(l *line, device string) sentence {
	if l.operator {
		return phrase("The operator %v switched off %v", l.text, device)
	}
	if text := changeWords[l.change]; text != "" && l.reason != push.ReasonDeviceBack {
		return phrase(text)
	}
	return fill(strings.TrimSuffix(wordOf(l.reason).text, "."), device, l.text)
}

// outcomeWords explains the results of notifications.
var outcomeWords = map[push.Outcome]word{
	push.OutcomeAccepted: {MarkAlerted, "The push service accepted the notification for {device}.",
		"This server cannot see whether the phone showed the notification. That depends on the push service, the phone’s manufacturer and the app."},
	push.OutcomeTransient: {MarkWaiting, "The push service could not accept the notification for {device} at that time{detail}. This server tries again.", noneNow},
	push.OutcomeFatal:     {MarkFailed, "The push service says that {device} is gone{detail}.", openApp},
	push.OutcomeRefused:   {MarkFailed, "The push service refused the notification for {device}{detail}.", "If it refuses the notifications of all users, this server may have lost its permission to use the service."},
	push.OutcomeFailed:    {MarkFailed, "The push service answered the notification for {device} with an error{detail}.", "If only this device has errors, ask the user to open the app. If all devices have errors, the problem is at the push service."},
	push.OutcomeTooBig:    {MarkWaiting, "The notification for {device} was too long for the push service. This server tries again without the text.", noneNow},
	push.OutcomeDropped:   {MarkMuted, "This server’s own settings stopped the notification for {device}{detail}.", noneNow},
	push.OutcomePostponed: {MarkWaiting, "This server’s own settings delay the notification for {device}.", noneNow},
}

// triesAgain is part of each text that says that a notification is sent again.
const triesAgain = "tries again"

// delayWords explains why this server delayed a notification. The keys are the
// texts that follow delayed in the detail of a decision.
var delayWords = map[string]string{
	"the user is active in another session":  "the user was active on another device",
	"the chat has alerted a moment ago":      "the same chat had caused a notification a moment before",
	"the host said not now":                  "its own settings said so",
	"the user does not want to be disturbed": "the user did not want to be disturbed",
}

// delayed is the beginning of a decision's detail if the notification has to
// wait. The reason follows.
const delayed = "waits, for "

// detailWords explains the other details of decisions.
var detailWords = map[string]string{
	"told again: the device was back, and is gone without it":    "This is the second notification for this message. After the first, the device connected, but did not confirm the message.",
	"missed call: it can no longer ring":                         "The call is over, so this is a notification of a missed call.",
	"not known whether the sender is a contact":                  "This server does not know whether the sender is a contact of the user.",
	"own nickname in the room not known":                         "This server does not know the user’s name in the room, so the message may mention the user.",
	"encrypted: mention not known":                               "The message is encrypted, so it may mention the user.",
	"text not known":                                             "This server does not know the text of the message, so it may mention the user.",
	"chat settings not known":                                    "This server could not read the user’s settings for this chat.",
	"updates quietly, for the chat has alerted a moment ago":     "The notification makes no sound, because the same chat had caused one a moment before.",
	"nothing is set, and the room is public":                     "This is the default for public rooms. The user has chosen no other setting.",
	"kind of client not known: settings for some kinds left out": "The user has settings for certain kinds of apps. This server does not know whether they apply to this device.",
}

// detailText explains the detail of a decision in a sentence.
func detailText(detail string) sentence {
	if why, ok := strings.CutPrefix(detail, delayed); ok {
		return phrase("This server delayed the notification, because " + delayWords[why] + ".")
	}
	if text := detailWords[detail]; text != "" {
		return phrase(text)
	}
	return phrase("Further information: %v.", detail)
}

func wordOf(r push.Reason) word {
	if w, ok := reasonWords[r]; ok {
		return w
	}
	return word{MarkUnaware, capital(r.Sentence()) + ".", noneNow}
}

// outcomeWord returns the word for an outcome. condition is the error condition
// of the reply. It shows whether the push service can be reached.
func outcomeWord(o push.Outcome, condition string) word {
	w := outcomeWords[o]
	switch {
	case o != push.OutcomeTransient:
	case condition == noAnswer:
		w.text = "The push service did not answer the notification for {device}. This server tries again."
	case unreached(condition):
		w.text = "This server could not reach the push service with the notification for {device}{detail}. It tries again."
	}
	return w
}

// unreached reports whether the condition of an error means that a server could
// not reach the push service.
func unreached(condition string) bool {
	return condition == "remote-server-not-found" || condition == "remote-server-timeout"
}

// meaning explains an error of a push service. text is noAnswer, or the type
// and the condition with a slash between them.
func meaning(text string) string {
	typ, condition, _ := strings.Cut(text, "/")
	reply := push.Reply{Missing: text == noAnswer, Type: typ, Condition: condition}
	return fill(outcomeWord(reply.Classify(), cmp.Or(condition, text)).text, "the device", "").String()
}

// quote returns a sentence with the text of a push service's error, or nil if
// there is no text.
func quote(text string) sentence {
	if text == "" {
		return nil
	}
	return sentence{{Text: " The error’s text is “" + visible(text) + "”."}}
}

func capital(s string) string {
	n := min(len(s), 1)
	return strings.ToUpper(s[:n]) + s[n:]
}

// piece is a part of a sentence. Either Text, Name or At is set.
type piece struct {
	Text string
	Name string    // a name that a user or another server chose
	At   time.Time // the script shows it in the viewer's time zone
	To   string    // the address of a link, for a Name
	// Mood is "bad" or "late" for a Text. It is "minute" for a time without
	// seconds.
	Mood string
}

// sentence is a text for the pages.
type sentence []piece

// phrase returns a sentence. Text between two stars is shown as bad news. Each
// %v is replaced by the next of args. An argument can be a time (shown without
// seconds), an int, a link, a sentence, or a string (shown as a name).
func phrase(text string, args ...any) (s sentence) {
	for i, part := range strings.Split(text, "*") {
		for j, words := range strings.Split(part, "%v") {
			if j > 0 {
				s, args = append(s, pieces(args[0])...), args[1:]
			}
			if words != "" {
				s = append(s, piece{Text: words, Mood: []string{"", "bad"}[i%2]})
			}
		}
	}
	return s
}

// pieces converts an argument of phrase.
func pieces(arg any) sentence {
	switch arg := arg.(type) {
	case time.Time:
		return sentence{{At: arg, Mood: "minute"}}
	case string:
		return sentence{{Name: arg}}
	case link:
		return sentence{{Name: arg.Text, To: arg.To}}
	case int:
		return sentence{{Text: strconv.Itoa(arg)}}
	}
	return arg.(sentence)
}

// add adds the result of phrase.
func (s *sentence) add(text string, args ...any) { *s = append(*s, phrase(text, args...)...) }

// then is like add, but puts a space between the old and the new text.
func (s *sentence) then(text string, args ...any) {
	more := phrase(text, args...)
	if len(*s) > 0 && len(more) > 0 {
		s.say(" ")
	}
	*s = append(*s, more...)
}

// say adds a text unchanged.
func (s *sentence) say(text string) { *s = append(*s, piece{Text: text}) }

// sinceText returns " since" and a time. If the time is zero, it returns nil.
func sinceText(at time.Time) sentence {
	if at.IsZero() {
		return nil
	}
	return phrase(" since %v", at)
}

// MarshalJSON writes the sentence as text.
func (s sentence) MarshalJSON() ([]byte, error) { return json.Marshal(s.String()) }

// String returns the sentence as text, with its times in UTC.
func (s sentence) String() string {
	var b strings.Builder
	for _, p := range s {
		if !p.At.IsZero() {
			p.Text = clock(p.At) + " UTC"
		}
		b.WriteString(p.Text + p.Name)
	}
	return b.String()
}

// fill converts the text of a word to a sentence. It replaces {device} by the
// name of the device, and {detail} by the detail in brackets.
func fill(text, device, detail string) sentence {
	var more sentence
	if detail != "" {
		more = phrase(" (%v)", detail)
	}
	return phrase(strings.NewReplacer("{device}", "%v", "{detail}", "%v").Replace(text), device, more)
}
