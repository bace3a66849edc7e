package pushhttp

import (
	"cmp"
)

// Mark is a short result of a message for one device. Its text does not change
// between versions.
type Mark string

const (
	// MarkAlerted means that the push service accepted a visible notification.
	MarkAlerted Mark = "alert accepted"
	// MarkWoken means that the push service accepted a silent notification.
	MarkWoken Mark = "wake-up accepted"
	// MarkShown means that the device is connected and gets the message itself.
	MarkShown Mark = "on its connection"
	// MarkFetched means that the device connected before it was notified.
	MarkFetched Mark = "fetched it itself"
	// MarkRead means that the user read the message before the device was
	// notified.
	MarkRead Mark = "read on another device"
	// MarkTold means that an earlier notification was about the same message.
	MarkTold Mark = "told before"
	// MarkWaiting means that the notification has yet to be sent or repeated.
	MarkWaiting Mark = "waiting"
	// MarkFailed means that the push service did not accept the notification.
	MarkFailed Mark = "failed"
	// MarkTooOld means that the notification was dropped because of its age.
	MarkTooOld Mark = "too old"
	// MarkMuted means that the user, the client or the host does not want a
	// notification.
	MarkMuted Mark = "muted"
	// MarkOwn means that the user sent the message, so it notifies nobody.
	MarkOwn Mark = "sent by the user"
	// MarkOff means that the device gets no notifications.
	MarkOff Mark = "switched off"
	// MarkNobody means that the account has no device with push.
	MarkNobody Mark = "nobody to tell"
	// MarkUnaware means that the event was not about this device.
	MarkUnaware Mark = "not concerned"
	// MarkUndecided means that the server lacked the facts for a decision.
	MarkUndecided Mark = "could not be decided"
	// MarkMoved means that another node of the cluster has the result.
	MarkMoved Mark = "with another node"
)

// marks says how the pages show each Mark: its mood (see Mark.mood), its symbol
// (see signs), and its label if that differs from the text of the Mark.
var marks = map[Mark]struct{ mood, sign, label string }{
	MarkAlerted:   {mood: "good", sign: "ok"},
	MarkWoken:     {mood: "good", sign: "ok"},
	MarkShown:     {mood: "good", sign: "conn"},
	MarkFetched:   {mood: "good", sign: "conn"},
	MarkRead:      {mood: "good"},
	MarkTold:      {label: "no second notification"},
	MarkWaiting:   {mood: "wait", sign: "wait"},
	MarkMuted:     {mood: "wait", label: "no notification"},
	MarkFailed:    {mood: "bad", sign: "stop"},
	MarkTooOld:    {mood: "bad", sign: "stop"},
	MarkOff:       {mood: "bad", sign: "stop"},
	MarkNobody:    {mood: "bad", sign: "stop", label: "no device"},
	MarkUndecided: {mood: "bad", sign: "stop"},
	MarkMoved:     {label: "result not known here"},
}

// Label returns the text that the web pages show for m.
func (m Mark) Label() string { return cmp.Or(marks[m].label, string(m)) }

// mood says how the pages show the mark: as "good", "wait", "bad" or neutral
// ("").
func (m Mark) mood() string { return marks[m].mood }

// trouble reports whether a user was not notified but should have been.
func (m Mark) trouble() bool { return m.mood() == "bad" }
