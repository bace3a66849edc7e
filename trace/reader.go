package trace

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/wishes"
)

// MaxLine limits the length of a line, in bytes.
const MaxLine = 16 << 20

// maxAt is the largest time in a trace, in milliseconds. It corresponds to 278
// years. A later time would not fit into the nanoseconds that package push
// uses.
const maxAt = 1 << 43

// maxIgnoredLines is how many consecutive lines Next can skip. The limit is
// necessary because a small compressed file can contain billions of empty
// lines.
const maxIgnoredLines = 1 << 20

// maxSeenStanzas is how many stanzas a Reader remembers. Later lines can refer
// to them by ID.
const maxSeenStanzas = 1 << 18

// maxSeenBodyBytes is how many bytes of a body a Reader remembers.
const maxSeenBodyBytes = 256

// Error describes a line that cannot be read.
type Error struct {
	// Line is the number of the line, from 1.
	Line int
	Err  error
}

func (e *Error) Error() string { return fmt.Sprintf("trace: line %d: %v", e.Line, e.Err) }
func (e *Error) Unwrap() error { return e.Err }

// Record is one line of a trace.
type Record struct {
	// Line is the number of the line, from 1.
	Line int
	// Number is the number of the event, or 0 if the line is not an event. In a
	// recording, it is the number that the recorded Engine used. In other
	// traces, the first event has the number 1.
	Number uint64
	// At is the time of the line, in milliseconds.
	At int64
	// Type is the type as written in the line.
	Type string
	// Nanos is the part of the time below a millisecond. It is zero except in
	// recordings.
	Nanos int64
	// Exactly one of the fields from Config to Dropped is set.
	Config   *Config
	Event    push.Event
	Reply    *Reply
	Observed *Observed
	Account  *push.AccountStatus
	Sent     *Sent
	Dropped  *Dropped
	// Decided is the recorded Engine's decision about Event, or nil if the
	// trace does not contain it.
	Decided *Recorded
}

// Time returns the time of the line.
func (r *Record) Time() time.Time { return time.UnixMilli(r.At).Add(time.Duration(r.Nanos)) }

// Config is a config line. It can begin a trace, and begins each file of a
// recording.
type Config struct {
	Host string `json:"host"`
	// Replies is "ok", "trace" or "recorded". An empty string means "ok".
	Replies string `json:"replies"`
	Policy  Policy `json:"policy"`
	// Started is when the recorded Engine was started, in milliseconds. If a
	// later config line has another value, the Engine was restarted.
	Started int64 `json:"started"`
	// Lines is the number of lines between this config line and the next one,
	// or the end of the trace. If zero, the number is unknown.
	Lines int64 `json:"lines"`
	// After is set if the config line ends a file. It is the number of lines
	// since the previous config line. If zero, the number is unknown.
	After int64 `json:"after"`
}

// Reply is a publish-result or publish-error line. It contains the push
// service's reply to the latest unanswered publish to this service and node.
type Reply struct {
	User string
	push.Key
	push.Reply
	// Outcome is the token of the push.Outcome that the recorded Engine derived
	// from the reply, or empty if the trace does not contain it.
	Outcome string
}

// Observed is an observed-push line. It describes a notification that the
// recorded server sent by its own rules.
type Observed struct {
	User string
	push.Key
	Important bool
	Stanza    string
}

// Reader reads a trace line by line. Its memory does not grow with the length
// of the trace. It is not safe for simultaneous use.
type Reader struct {
	in        io.Reader
	r         *bufio.Reader // nil until the first line is read
	line      int           // number of the current line, from 1
	number    uint64        // number of events read
	lastTime  instant       // time of the previous line
	begun     bool          // set after the first line
	tornLines int           // result of Torn
	started   int64         // Config.Started of the last config line

	// linesSeen counts the lines after the last config line.
	linesSeen int64
	// linesExpected is the number of lines that should follow the last config
	// line, or zero if it is unknown.
	linesExpected int64
	// missingInside and missingAtEnd are the results of Missing.
	missingInside, missingAtEnd int64

	fence    fence
	sessions map[string]string // maps session IDs to accounts

	// seen contains the stanzas to which later lines can refer by ID.
	seen map[seenID]push.Stanza
	// latestAccount maps each stanza ID to the account that used it last.
	latestAccount map[string]string
	// seenOrder is a ring buffer of the keys of seen. The oldest key has the
	// index oldestSeen.
	seenOrder  []seenID
	oldestSeen int
}

// seenID identifies a stanza. Stanza IDs are only unique within an account.
type seenID struct{ account, id string }

// instant is the time of a line.
type instant struct{ ms, ns int64 }

func (i instant) before(o instant) bool { return i.ms < o.ms || i.ms == o.ms && i.ns < o.ns }

// NewReader returns a Reader of a trace. The trace can be compressed, and can
// have any format that the package comment lists.
func NewReader(r io.Reader) *Reader {
	return &Reader{
		in: r, lastTime: instant{-1 << 62, 0},
		sessions: make(map[string]string), seen: make(map[seenID]push.Stanza),
		latestAccount: make(map[string]string),
	}
}

// jsonLine is the JSON form of a line. It has the fields of all types of lines.
// S is the type of the fields that contain stanzas.
type jsonLine[S any] struct {
	At         *int64          `json:"at"`
	Nanos      int64           `json:"ns,omitempty"`
	Type       string          `json:"type"`
	User       string          `json:"user,omitempty"`
	Session    string          `json:"session,omitempty"`
	JID        string          `json:"jid,omitempty"`
	Client     string          `json:"client,omitempty"`
	Service    string          `json:"service,omitempty"`
	Node       string          `json:"node,omitempty"`
	Options    json.RawMessage `json:"options,omitempty"`
	Queue      S               `json:"queue,omitempty"`
	Stanza     S               `json:"stanza,omitempty"`
	Targets    []target        `json:"registrations,omitempty"`
	Sessions   []sessionState  `json:"sessions,omitempty"`
	ErrorType  string          `json:"error_type,omitempty"`
	Condition  string          `json:"condition,omitempty"`
	Missing    bool            `json:"missing,omitempty"`
	Failure    string          `json:"failure,omitempty"`
	Error      string          `json:"error,omitempty"`
	Vetoed     string          `json:"vetoed,omitempty"`
	NotBefore  *int64          `json:"not_before,omitempty"`
	Outcome    string          `json:"outcome,omitempty"`
	Class      string          `json:"class,omitempty"`
	Count      int             `json:"count,omitempty"`
	Unread     int             `json:"unread,omitempty"`
	Try        int             `json:"try,omitempty"`
	Events     []uint64        `json:"events,omitempty"`
	Number     uint64          `json:"number,omitempty"`
	Wishes     *wishes.Wishes  `json:"wishes,omitempty"`
	Decided    *[]verdict      `json:"decided,omitempty"`
	Answers    *answers        `json:"answers,omitempty"`
	IDs        []string        `json:"ids,omitempty"`
	Joined     []string        `json:"joined,omitempty"`
	Away       bool            `json:"away,omitempty"`
	Dnd        bool            `json:"dnd,omitempty"`
	Chat       string          `json:"chat,omitempty"`
	UpTo       string          `json:"up_to,omitempty"`
	Until      *int64          `json:"until,omitempty"`
	Extendable bool            `json:"extendable,omitempty"`
	InRoom     push.Fact       `json:"in_room,omitempty"`
	Important  bool            `json:"important,omitempty"`

	NotArchived bool `json:"not_archived,omitempty"`
	sessionFlags
	*Config // nil unless the line has a field of Config
}

// line is a line that is read. Its stanzas are decoded later, because they can
// have several forms.
type line = jsonLine[json.RawMessage]

// target is a registration in a ping or an account line. Only account lines
// have registrationState.
type target struct {
	Service string `json:"service"`
	Node    string `json:"node"`
	registrationState
}

// stanza is the JSON form of a stanza.
type stanza struct {
	ID   string  `json:"id"`
	XML  *string `json:"xml"`
	Held bool    `json:"held,omitempty"`
	// Archived is Stanza.Archived. It need not be set if the XML contains the
	// archive's stanza-id.
	Archived bool `json:"archived,omitempty"`
	// Kind, Class and Content are tokens. They are only set if the XML gives
	// other values, as for a Stanza that a host has filled in by hand.
	Kind    string `json:"kind,omitempty"`
	Class   string `json:"class,omitempty"`
	Content string `json:"content,omitempty"`
	// NoCall is set if the XML describes a call, but the Stanza had no
	// Details.Call. Later stanzas cannot refer to such a call.
	NoCall bool `json:"no_call,omitempty"`
}

// Torn returns the number of incomplete lines that were skipped. A file ends
// with an incomplete line if its writer was killed or the disk was full.
func (r *Reader) Torn() int { return r.tornLines }

// Empty reports whether no line has been read.
func (r *Reader) Empty() bool { return !r.begun }

// Missing returns the number of lines that are missing in the middle and at the
// end of a recording. It returns zeros if the recording does not contain its
// number of lines.
func (r *Reader) Missing() (middle, end int) { return int(r.missingInside), int(r.missingAtEnd) }

// countMissing increases missing by the number of expected lines that have not
// been read. It is called at the next config line and at the end.
func (r *Reader) countMissing(missing *int64) {
	*missing += max(r.linesExpected-r.linesSeen, 0)
	r.linesSeen, r.linesExpected = 0, 0
}

// fence says where a line is, if the trace is part of a message with code
// fences (```).
type fence uint8

const (
	beforeFence fence = iota
	insideFence
	afterFence
)

// isOutside reports whether a line does not belong to the trace. Such a line is
// a comment, a code fence, or text of the message outside the code fences.
func (r *Reader) isOutside(line []byte) bool {
	switch {
	case bytes.HasPrefix(line, []byte("```")):
		r.fence = map[fence]fence{beforeFence: insideFence, insideFence: afterFence, afterFence: insideFence}[r.fence]
		return true
	case r.fence == afterFence || line[0] == '#' || bytes.HasPrefix(line, []byte("//")):
		return true
	case r.begun || r.fence == insideFence || line[0] == '{':
		return false
	}
	next, _ := r.r.Peek(sniffBytes)
	return bytes.HasPrefix(next, []byte("```")) || bytes.Contains(next, []byte("\n```"))
}

// Next returns the next line that is not empty. At the end it returns io.EOF.
// Any other error is an *Error. Next skips incomplete lines, which can occur at
// the end of each file. Torn counts these lines.
func (r *Reader) Next() (*Record, error) {
	for ignored := 0; ; ignored++ {
		if ignored > maxIgnoredLines {
			return nil, &Error{r.line, fmt.Errorf("more than %d lines in a row that are empty or not of a trace", maxIgnoredLines)}
		}
		data, err := r.readLine()
		if err == io.EOF {
			r.countMissing(&r.missingAtEnd)
			return nil, err
		} else if err != nil {
			if at := (*Error)(nil); !errors.As(err, &at) {
				err = &Error{max(r.line, 1), err}
			}
			return nil, err
		}
		if !r.begun {
			data = bytes.Clone(data) // isOutside reads ahead in the same buffer
		}
		if line := bytes.TrimSpace(data); len(line) == 0 || r.isOutside(line) {
			continue
		}
		if i := bytes.IndexByte(data, '{'); i > 0 && json.Valid(data[i:]) {
			data = data[i:] // skip the time of a log record, or the quotation mark of a mail program
		} else if !json.Valid(data) {
			if whole := bytes.LastIndexByte(data, '\n') == len(data)-1; !whole && r.begun {
				r.tornLines++
				continue
			}
			data = bytes.Clone(data)
			// If files were joined, the next one follows after the incomplete
			// line, or directly after its last byte.
			if next, _ := r.r.Peek(len(configBegins)); r.begun && string(next) == configBegins {
				r.tornLines++
				continue
			}
			if i := bytes.LastIndex(data, []byte(configBegins)); i > 0 && json.Valid(data[i:]) {
				r.tornLines++
				data = data[i:]
			}
		}
		rec, err := r.parse(data)
		if err != nil {
			return nil, &Error{r.line, err}
		}
		return rec, nil
	}
}

// configBegins is the beginning of config lines written by a Recorder.
const configBegins = `{"type":"config"`

// truncatedGzip reads a gzip file that can be truncated. It reports a premature
// end as io.EOF.
type truncatedGzip struct{ r io.Reader }

func (u *truncatedGzip) Read(p []byte) (int, error) {
	n, err := u.r.Read(p)
	if errors.Is(err, io.ErrUnexpectedEOF) {
		err = io.EOF
	}
	return n, err
}

func (r *Reader) readLine() ([]byte, error) {
	if r.r == nil {
		var err error
		if r.r, err = openTrace(r.in); err != nil {
			return nil, err
		}
	}
	r.line++
	data, err := r.r.ReadSlice('\n')
	if err == nil || err == io.EOF && len(data) > 0 {
		return data, nil
	}
	if !errors.Is(err, bufio.ErrBufferFull) {
		return nil, err
	}
	long := bytes.Clone(data)
	for errors.Is(err, bufio.ErrBufferFull) {
		data, err = r.r.ReadSlice('\n')
		if long = append(long, data...); len(long) > MaxLine {
			return nil, &Error{r.line, errTooLong}
		}
	}
	if err != nil && err != io.EOF {
		return nil, err
	}
	return long, nil
}

func (r *Reader) parse(data []byte) (*Record, error) {
	var l line
	if err := json.Unmarshal(data, &l); err != nil {
		again := correctTypes(data)
		if l = (line{}); again == nil || json.Unmarshal(again, &l) != nil {
			return nil, fmt.Errorf("not a JSON object of the trace format: %w", r.explain(data, err))
		}
	}
	rec := &Record{Line: r.line, Type: l.Type}
	if l.Type == "config" {
		rec.Config = cmp.Or(l.Config, new(Config))
		return rec, r.config(rec.Config)
	}
	if l.Type == "" {
		return nil, errors.New("type is missing")
	}
	if l.At == nil {
		return nil, errors.New("at is missing")
	}
	at := instant{*l.At, l.Nanos}
	if at.ns < 0 || at.ns >= int64(time.Millisecond) {
		return nil, fmt.Errorf("ns is %d, not within a millisecond", at.ns)
	}
	if at.before(r.lastTime) {
		return nil, fmt.Errorf("at is %d, earlier than the line before (%d); if these are several recordings in one file, give them as several", *l.At, r.lastTime.ms)
	}
	if *l.At > maxAt || *l.At < -maxAt {
		return nil, fmt.Errorf("at is %d, out of range for milliseconds", *l.At)
	}
	rec.At, rec.Nanos = at.ms, at.ns
	var err error
	switch l.Type {
	case "publish", "drop", "publish-result", "publish-error":
		err = readPublish(rec, &l)
	case "observed-push":
		rec.Observed, err = r.observed(&l)
	case "account":
		rec.Account, err = r.account(&l)
	default:
		if rec.Event, err = r.event(&l); err == nil {
			rec.Decided, err = recordedIn(&l)
		}
		r.number++
		rec.Number = cmp.Or(l.Number, r.number)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", shorten(l.Type), err)
	}
	r.lastTime, r.begun = at, true
	r.linesSeen++
	return rec, nil
}

// explain describes why a line cannot be read. The text is for people who send
// recordings. The result contains no text of the line.
func (r *Reader) explain(data []byte, err error) error {
	var t *json.UnmarshalTypeError
	line := bytes.TrimSpace(data)
	switch {
	case errors.As(err, &t) && t.Field != "":
		what := "which is not what belongs there"
		if k := t.Type.Kind(); k >= reflect.Int && k <= reflect.Uint64 {
			what = "and has to be a whole number"
		}
		return fmt.Errorf("%s is a %s, %s", shorten(strings.TrimPrefix(t.Field, "Config.")), shorten(t.Value), what)
	case errors.As(err, &t):
		return fmt.Errorf("it is a %s", shorten(t.Value))
	case bytes.Contains(line, []byte("\"\"")) && line[0] == '"':
		return errors.New("it was saved as CSV by a spreadsheet: send the recording as it was written")
	case !bytes.Contains(line, []byte("{")):
		return errors.New("it is other text: send the recording alone, as it was written")
	case bytes.Contains(line, []byte("“")):
		return errors.New("a word processor changed its quotation marks: send the recording as it was written")
	case line[0] == '{' && line[len(line)-1] != '}':
		if next, _ := r.r.Peek(1); len(next) == 1 && next[0] != '{' {
			return errors.New("it goes on in the next line, as where a mail program wraps lines: send the recording as an attachment")
		}
		return errors.New("it ends in the middle")
	}
	return withoutText(err)
}

// config applies a config line. If the Engine was restarted, the lines that
// follow can have lower times than the lines before.
func (r *Reader) config(l *Config) error {
	if r.begun && l.Started == 0 {
		return errors.New("config has to be the first line, but in recordings, which say when the server was started")
	}
	if l.Replies != "" && l.Replies != "ok" && l.Replies != "trace" && l.Replies != "recorded" {
		return fmt.Errorf("replies is %q; it can be ok, trace or recorded", shorten(l.Replies))
	}
	r.linesExpected = max(r.linesExpected, l.After)
	r.countMissing(&r.missingInside)
	r.linesExpected = l.Lines
	if r.begun && l.Started != r.started {
		r.lastTime = instant{-1 << 62, 0}
	}
	r.started, r.begun = l.Started, true
	return nil
}

// readPublish sets rec.Sent, rec.Dropped or rec.Reply from a line about a
// publish.
func readPublish(rec *Record, l *line) error {
	user, err := bareJID("user", l.User)
	if err != nil {
		return err
	}
	k, err := parseKey(l.Service, l.Node)
	if err != nil {
		return err
	}
	reply := push.Reply{NotBefore: fromMillis(l.NotBefore)}
	switch {
	case l.Type == "publish":
		rec.Sent = &Sent{user, k, l.Class, l.Count, max(l.Try, 1), l.Unread, l.Events}
		return nil
	case l.Type == "drop":
		rec.Dropped = &Dropped{user, k, l.Class, l.Count, l.Events}
		return nil
	case l.Type == "publish-result":
		reply.Vetoed = l.Vetoed
	case l.Missing:
		reply.Missing = true
		reply.Detail = l.Error
		// A failure that only a later version knows counts as no answer.
		_ = reply.Failure.UnmarshalText([]byte(l.Failure))
	default:
		if reply.Condition, reply.Type = l.Condition, l.ErrorType; reply.OK() {
			return errors.New("error_type and condition are missing")
		}
		reply.Detail = l.Error
	}
	rec.Reply = &Reply{user, k, reply, l.Outcome}
	return nil
}

func (r *Reader) observed(l *line) (*Observed, error) {
	o := &Observed{User: l.User, Key: push.Key{Service: l.Service, Node: l.Node}, Important: l.Important}
	if len(l.Stanza) > 0 && l.Stanza[0] == '"' {
		if err := json.Unmarshal(l.Stanza, &o.Stanza); err != nil {
			return nil, err
		}
	}
	return o, nil
}

func (r *Reader) event(l *line) (push.Event, error) {
	switch l.Type {
	case "session-open", "session-restored":
		if l.Session == "" {
			return nil, errors.New("session is missing")
		}
		j, err := parseJID(l.JID)
		if err != nil {
			return nil, fmt.Errorf("jid: %w", err)
		}
		id := push.SessionID{Account: addr.Bare(j), ID: l.Session}
		r.sessions[l.Session] = id.Account
		if l.Type == "session-open" {
			return push.SessionOpen{Session: id, JID: j, Client: l.Client}, nil
		}
		e := push.SessionRestored{Session: id, JID: j, Client: l.Client,
			Superseded: l.Superseded, Hibernated: l.Hibernated, Extended: l.Extended,
			Until: fromMillis(l.Until), InRoom: l.InRoom}
		if e.IsBound = l.Service != ""; e.IsBound {
			e.Bound, err = parseKey(l.Service, l.Node)
		}
		return e, err

	case "session-close", "push-enable", "push-disable", "ack-delayed", "acknowledged",
		"session-active", "session-presence", "hibernation-start", "stanza-queued",
		"hibernation-end":
		return r.sessionEvent(l)

	case "archive-added", "offline", "room-message", "groupchat", "ping", "displayed",
		"chat-changed", "affiliation-none", "account-removed":
		return r.accountEvent(l)
	}
	return nil, errors.New("not a type of the trace format")
}

func (r *Reader) sessionEvent(l *line) (push.Event, error) {
	// A recording can start in the middle of a session. If the line has no user
	// either, the account stays empty, and the decision is
	// ReasonUnknownSession.
	s := push.SessionID{Account: r.sessions[l.Session], ID: l.Session}
	if l.User != "" {
		var err error
		if s.Account, err = bareJID("user", l.User); err != nil {
			return nil, err
		}
	}
	if l.Session == "" && (l.User == "" || l.Type != "push-enable" && l.Type != "push-disable") {
		return nil, errors.New("session is missing")
	}
	switch l.Type {
	case "session-close":
		delete(r.sessions, l.Session)
		return push.SessionClose{Session: s}, nil
	case "push-enable":
		k, err := parseKey(l.Service, l.Node)
		if err != nil {
			return nil, err
		}
		fields, err := decodeOptions(l.Options)
		if err != nil {
			return nil, fmt.Errorf("options: %w", err)
		}
		return push.PushEnable{Session: s, Key: k, Options: fields, Wishes: l.Wishes}, nil
	case "push-disable":
		if l.Service == "" && strings.HasPrefix(l.Node, push.Push2Node) { // a Push 2.0 registration, at whatever service
			return push.PushDisable{Session: s, Key: push.Key{Node: l.Node}}, nil
		}
		k, err := parseKey(l.Service, l.Node)
		return push.PushDisable{Session: s, Key: k}, err
	case "acknowledged":
		return push.Acknowledged{Session: s, IDs: l.IDs}, nil
	case "session-active":
		return push.SessionActive{Session: s}, nil
	case "session-presence":
		return push.SessionPresence{Session: s, Away: l.Away, DoNotDisturb: l.Dnd}, nil
	case "ack-delayed", "hibernation-start":
		sts, err := r.queue(s.Account, l.Queue)
		if err != nil {
			return nil, fmt.Errorf("queue: %w", err)
		}
		if l.Type == "ack-delayed" {
			return push.AckDelayed{Session: s, Stanzas: sts}, nil
		}
		return push.HibernationStart{Session: s, Stanzas: sts, Until: fromMillis(l.Until),
			Extendable: l.Extendable, InRoom: l.InRoom}, nil
	case "stanza-queued":
		st, err := r.stanza(s.Account, l.Stanza)
		if err != nil {
			return nil, fmt.Errorf("stanza: %w", err)
		}
		return push.StanzaQueued{Session: s, Stanza: st}, nil
	}
	return push.HibernationEnd{Session: s}, nil
}

func (r *Reader) accountEvent(l *line) (push.Event, error) {
	user, err := bareJID("user", l.User)
	if err != nil {
		return nil, err
	}
	switch l.Type {
	case "ping":
		e := push.Ping{Account: user}
		for _, t := range l.Targets {
			e.Registrations = append(e.Registrations, push.Key{Service: t.Service, Node: t.Node})
		}
		if l.Service != "" {
			e.Registrations = append(e.Registrations, push.Key{Service: l.Service, Node: l.Node})
		}
		return e, nil
	case "displayed", "chat-changed":
		chat := ""
		if l.Chat != "" || l.Type == "displayed" {
			if chat, err = bareJID("chat", l.Chat); err != nil {
				return nil, err
			}
			if l.Type == "displayed" { // the chat can be an occupant of a room
				chat = addr.Spelled(l.Chat)
			}
		}
		if l.Type == "chat-changed" {
			return push.ChatChanged{Account: user, Chat: chat}, nil
		}
		return push.Displayed{Account: user, Chat: chat, UpTo: l.UpTo, Session: l.Session}, nil
	case "affiliation-none":
		k, err := parseKey(l.Service, l.Node)
		return push.AffiliationNone{Account: user, Key: k}, err
	case "account-removed":
		return push.AccountRemoved{Account: user}, nil
	}
	st, err := r.stanza(user, l.Stanza)
	if err != nil {
		return nil, fmt.Errorf("stanza: %w", err)
	}
	switch l.Type {
	case "archive-added":
		return push.ArchiveAdded{Account: user, Stanza: st, NotArchived: l.NotArchived}, nil
	case "offline":
		return push.Offline{Account: user, Stanza: st}, nil
	case "room-message":
		return push.RoomMessage{Account: user, Joined: l.Joined, Stanza: st}, nil
	}
	return push.Groupchat{Account: user, Stanza: st}, nil
}

// parseKey returns the key of a registration, with its service in prepared
// form.
func parseKey(service, node string) (push.Key, error) {
	if service == "" {
		return push.Key{}, errors.New("service is missing")
	}
	if k := (push.Key{Service: service, Node: node}); k.IsWebPush() {
		return k, nil // the service is an origin, not a JID
	}
	j, err := parseJID(service)
	if err != nil {
		return push.Key{}, fmt.Errorf("service: %w", err)
	}
	return push.Key{Service: j, Node: node}, nil
}

// parseJID returns a JID in prepared form.
func parseJID(s string) (string, error) {
	if s == "" {
		return "", errors.New("the JID is empty")
	}
	return addr.Parse(s)
}

func bareJID(field, s string) (string, error) {
	if s == "" {
		return "", fmt.Errorf("%s is missing", field)
	}
	j, err := parseJID(s)
	if err != nil {
		return "", fmt.Errorf("%s: %w", field, err)
	}
	return addr.Bare(j), nil
}

// queue reads an array of stanzas. It accepts an empty object for an empty
// array, because some recorders cannot distinguish them.
func (r *Reader) queue(account string, data json.RawMessage) ([]push.Stanza, error) {
	if t := bytes.TrimSpace(data); len(t) == 0 || string(t) == "null" ||
		t[0] == '{' && len(bytes.TrimSpace(t[1:len(t)-1])) == 0 {
		return nil, nil
	}
	var raw []json.RawMessage
	if err := json.Unmarshal(data, &raw); err != nil {
		return nil, err
	}
	sts := make([]push.Stanza, 0, len(raw))
	for i, d := range raw {
		st, err := r.stanza(account, d)
		if err != nil {
			return nil, fmt.Errorf("stanza %d: %w", i+1, err)
		}
		sts = append(sts, st)
	}
	return sts, nil
}

func (r *Reader) stanza(account string, data json.RawMessage) (push.Stanza, error) {
	if len(data) == 0 {
		return push.Stanza{}, errors.New("missing")
	}
	var s stanza
	if err := json.Unmarshal(data, &s); err != nil {
		return push.Stanza{}, err
	}
	if s.XML == nil {
		st, ok := r.seen[seenID{account, s.ID}]
		if !ok {
			st, ok = r.seen[seenID{r.latestAccount[s.ID], s.ID}]
		}
		if !ok || s.ID == "" {
			return push.Stanza{}, fmt.Errorf("no xml, and the ID %q was not seen before", shorten(s.ID))
		}
		st.Held, st.Archived = s.Held, st.Archived || s.Archived
		return st, nil
	}
	st, err := push.ParseStanza(s.ID, []byte(*s.XML))
	if err != nil {
		return push.Stanza{}, err
	}
	if st.Content == push.ContentReactionRemoval && olderReaction(*s.XML) {
		st.Content = push.ContentReaction
	}
	s.correct(&st)
	// A Writer marks history with this element, whoever the sender is.
	st.History = st.History || strings.Contains(*s.XML, `<result xmlns="urn:xmpp:mam:2"/>`)
	st.Archived = st.Archived || s.Archived
	if s.ID != "" {
		r.remember(seenID{account, s.ID}, st)
	}
	st.Held = s.Held
	return st, nil
}

// olderReaction reports whether xml, which looks like the removal of a
// reaction, can be a reaction recorded by an earlier version. Earlier versions
// omitted the emoji, so they wrote the same XML for a reaction and its removal.
func olderReaction(xml string) bool {
	_, rest, _ := strings.Cut(xml, `<reactions xmlns="urn:xmpp:reactions:0" id="`)
	_, end, _ := strings.Cut(rest, `"`)
	return strings.HasPrefix(end, "/>") && !strings.Contains(xml, "<store ")
}

func (r *Reader) remember(k seenID, st push.Stanza) {
	if _, ok := r.seen[k]; ok {
		return
	}
	if n := maxSeenBodyBytes; len(st.Body) > n { // a mention of the user is usually near the beginning
		for n > 0 && !utf8.RuneStart(st.Body[n]) {
			n--
		}
		st.Body = strings.Clone(st.Body[:n])
	}
	if len(r.seenOrder) < maxSeenStanzas {
		r.seenOrder = append(r.seenOrder, k)
	} else {
		old := r.seenOrder[r.oldestSeen]
		delete(r.seen, old)
		if r.latestAccount[old.id] == old.account {
			delete(r.latestAccount, old.id)
		}
		r.seenOrder[r.oldestSeen] = k
		r.oldestSeen = (r.oldestSeen + 1) % maxSeenStanzas
	}
	r.seen[k] = st
	r.latestAccount[k.id] = k.account
}

// decodeOptions reads an object that maps field names to a value or to an array
// of values. It keeps the order of fields.
func decodeOptions(data json.RawMessage) ([]push.Field, error) {
	if len(data) == 0 || string(data) == "null" {
		return nil, nil
	}
	dec := json.NewDecoder(bytes.NewReader(data))
	if t, err := dec.Token(); err != nil || t != json.Delim('{') {
		return nil, errors.New("not an object")
	}
	fields := []push.Field{}
	for dec.More() {
		name, err := dec.Token()
		if err != nil {
			return nil, err
		}
		var raw json.RawMessage
		if err := dec.Decode(&raw); err != nil {
			return nil, err
		}
		f := push.Field{Var: name.(string)}
		var one string
		switch {
		case json.Unmarshal(raw, &one) == nil:
			f.Values = []string{one}
		case json.Unmarshal(raw, &f.Values) == nil:
		default:
			return nil, fmt.Errorf("%s: neither text nor an array of it", shorten(f.Var))
		}
		fields = append(fields, f)
	}
	return fields, nil
}

func shorten(s string) string {
	if len(s) > 80 {
		return strings.ToValidUTF8(s[:80], "") + "…"
	}
	return s
}
