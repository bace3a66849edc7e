package trace

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/big"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/redact"
	"github.com/xmpp-push/push/internal/words"
)

// MaxLine limits the length of a line, in bytes.
const MaxLine = 16 << 20

// maxAt is the largest time in a trace, in milliseconds. It corresponds to 278
// years. A later time would not fit into the nanoseconds that package push
// uses.
const maxAt = 1 << 43

// isInRange reports whether a trace can contain a number of milliseconds.
func isInRange(ms int64) bool { return -maxAt <= ms && ms <= maxAt }

// maxIgnoredLines is how many consecutive lines Next can skip. The limit is
// necessary because a small compressed file can contain billions of empty
// lines.
const maxIgnoredLines = 1 << 20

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

	// claims belongs to Account, and can be nil. It is a pointer so that
	// Records can be compared.
	claims *claimOrder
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

	// prunes is set if the recorded version forgets expired stanzas as soon as
	// all queues are empty.
	prunes bool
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
	text      []byte        // the current line
	line      int           // number of the current line, from 1
	number    uint64        // number of events read
	lastTime  time.Time     // time of the previous line
	begun     bool          // set after the first line
	tornLines int           // result of Torn
	started   int64         // Config.Started of the last config line
	recorded  bool          // set if a Recorder has written that line

	// linesSeen counts the lines after the last config line.
	linesSeen int64
	// linesExpected is the number of lines that should follow the last config
	// line, or zero if it is unknown.
	linesExpected int64
	// missingInside and missingAtEnd are the results of Missing.
	missingInside, missingAtEnd int64

	fence    fence
	sessions map[string]string // maps session IDs to accounts
	seen     seenStanzas
}

// NewReader returns a Reader of a trace. The trace can be compressed, and can
// have any format that the package comment lists.
func NewReader(r io.Reader) *Reader {
	return &Reader{in: r, sessions: make(map[string]string)}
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
	r.linesSeen = 0
	r.linesExpected = 0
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
		if r.fence == insideFence {
			r.fence = afterFence
		} else {
			r.fence = insideFence
		}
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
	for range maxIgnoredLines + 1 {
		data, err := r.readLine()
		if err != nil {
			return nil, r.readError(err)
		}
		data, ok := r.objectIn(data)
		if !ok {
			continue
		}
		rec, err := r.parse(data)
		if err != nil {
			return nil, &Error{r.line, err}
		}
		return rec, nil
	}
	const format = "more than %d lines in a row that are empty or not of a trace"
	return nil, &Error{r.line, fmt.Errorf(format, maxIgnoredLines)}
}

// readError returns the result of Next for an error of readLine.
func (r *Reader) readError(err error) error {
	if err == io.EOF {
		r.countMissing(&r.missingAtEnd)
		return err
	}
	if _, ok := errors.AsType[*Error](err); ok {
		return err
	}
	return &Error{max(r.line, 1), err}
}

// objectIn returns the part of a line that should be a JSON object. It returns
// false if the line must be skipped.
func (r *Reader) objectIn(data []byte) ([]byte, bool) {
	if line := bytes.TrimSpace(data); len(line) == 0 || r.isOutside(line) {
		return nil, false
	}
	// Skip the time of a log record, or the quotation mark of a mail program.
	if i := bytes.IndexByte(data, '{'); i > 0 && json.Valid(data[i:]) {
		return data[i:], true
	}
	if json.Valid(data) {
		return data, true
	}
	// The line may be the incomplete end of a file. If files were joined, the
	// next one follows after that line, or directly after its last byte.
	if r.begun && (!bytes.HasSuffix(data, []byte("\n")) || r.configFollows()) {
		r.tornLines++
		return nil, false
	}
	if i := bytes.LastIndex(data, []byte(configBegins)); i > 0 && json.Valid(data[i:]) {
		r.tornLines++
		return data[i:], true
	}
	return data, true
}

// configFollows reports whether the next line is the config line of a Recorder.
func (r *Reader) configFollows() bool {
	next, _ := r.r.Peek(len(configBegins))
	return string(next) == configBegins
}

// configBegins is the beginning of config lines written by a Recorder.
const configBegins = `{"type":"config"`

// readLine returns the next line. It is valid until the next call.
func (r *Reader) readLine() ([]byte, error) {
	if r.r == nil {
		var err error
		if r.r, err = openTrace(r.in); err != nil {
			return nil, err
		}
	}
	r.line++
	r.text = r.text[:0]
	for {
		part, err := r.r.ReadSlice('\n')
		r.text = append(r.text, part...)
		switch {
		case len(r.text) > MaxLine:
			return nil, errTooLong
		case err == nil, err == io.EOF && len(r.text) > 0:
			return r.text, nil
		case err != bufio.ErrBufferFull:
			return nil, err
		}
	}
}

// decode reads the JSON form of a line. It accepts numbers and booleans that
// were written as text.
func (r *Reader) decode(data []byte) (*line, error) {
	l := new(line)
	err := json.Unmarshal(data, l)
	if err == nil {
		return l, nil
	}
	l = new(line)
	if json.Unmarshal(correctTypes(data, field{}), l) == nil {
		return l, nil
	}
	return nil, fmt.Errorf("not a JSON object of the trace format: %w", r.explain(data, err))
}

// readTime sets the time of rec, which must not be earlier than that of the
// previous line.
func (r *Reader) readTime(rec *Record, l *line) error {
	if l.At == nil {
		return errors.New("at is missing")
	}
	rec.At = *l.At
	rec.Nanos = l.Nanos
	switch {
	case rec.Nanos < 0 || rec.Nanos >= int64(time.Millisecond):
		return fmt.Errorf("ns is %d, not within a millisecond", rec.Nanos)
	case !isInRange(rec.At):
		return fmt.Errorf("at is %d, out of range for milliseconds", rec.At)
	case rec.Time().Before(r.lastTime):
		return fmt.Errorf("at is %d, earlier than the line before (%d); "+
			"if these are several recordings in one file, give them as several",
			rec.At, r.lastTime.UnixMilli())
	}
	return nil
}

// parse returns the Record for a line.
func (r *Reader) parse(data []byte) (*Record, error) {
	l, err := r.decode(data)
	if err != nil {
		return nil, err
	}
	rec := &Record{Line: r.line, Type: l.Type}
	if l.Type == "config" {
		rec.Config = cmp.Or(l.Config, new(Config))
		rec.Config.prunes = l.Prunes
		if l.At != nil && r.recorded && rec.Config.Started == r.started { // the policy changes
			if err := r.readTime(rec, l); err != nil {
				return nil, err
			}
			r.lastTime = rec.Time()
		}
		return rec, r.config(rec.Config)
	}
	if l.Type == "" {
		return nil, errors.New("type is missing")
	}
	if err := r.readTime(rec, l); err != nil {
		return nil, err
	}
	switch l.Type {
	case "publish", "drop", "publish-result", "publish-error":
		err = readPublish(rec, l)
	case "observed-push":
		rec.Observed, err = readObserved(l)
	case "account":
		rec.Account, err = r.account(l)
		rec.claims = claimsIn(l)
	default:
		rec.Event, err = r.event(l)
		if err == nil {
			rec.Decided, err = recordedIn(l)
		}
		r.number++
		rec.Number = cmp.Or(l.Number, r.number)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", shorten(l.Type), err)
	}
	r.lastTime = rec.Time()
	r.begun = true
	r.linesSeen++
	return rec, nil
}

// sendOriginal is the advice for a recording that a program has changed.
const sendOriginal = "send the recording as it was written"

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
		field := shorten(strings.TrimPrefix(t.Field, "Config."))
		return fmt.Errorf("%s is a %s, %s", field, shorten(t.Value), what)
	case errors.As(err, &t):
		return fmt.Errorf("it is a %s", shorten(t.Value))
	case bytes.Contains(line, []byte("\"\"")) && line[0] == '"':
		return errors.New("it was saved as CSV by a spreadsheet: " + sendOriginal)
	case !bytes.Contains(line, []byte("{")):
		return errors.New("it is other text: send the recording alone, as it was written")
	case bytes.Contains(line, []byte("“")):
		return errors.New("a word processor changed its quotation marks: " + sendOriginal)
	case line[0] == '{' && line[len(line)-1] != '}':
		if next, _ := r.r.Peek(1); len(next) == 1 && next[0] != '{' {
			return errors.New("it goes on in the next line, as where a mail program wraps " +
				"lines: send the recording as an attachment")
		}
		return errors.New("it ends in the middle")
	}
	return withoutText(err)
}

// config applies a config line. If the Engine was restarted, the lines that
// follow can have lower times than the lines before.
func (r *Reader) config(l *Config) error {
	if r.begun && l.Started == 0 {
		return errors.New("config has to be the first line, but in recordings, " +
			"which say when the server was started")
	}
	switch l.Replies {
	case "", "ok", "trace", "recorded":
	default:
		return fmt.Errorf("replies is %q; it can be ok, trace or recorded", shorten(l.Replies))
	}
	r.linesExpected = max(r.linesExpected, l.After)
	r.countMissing(&r.missingInside)
	r.linesExpected = l.Lines
	if r.begun && l.Started != r.started {
		r.lastTime = time.Time{}
	}
	r.started = l.Started
	r.recorded = l.Replies == "recorded"
	r.begun = true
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
		rec.Sent = &Sent{
			User:   user,
			Key:    k,
			Class:  l.Class,
			Count:  l.Count,
			Try:    max(l.Try, 1),
			Unread: l.Unread,
			Events: l.Events,
		}
		return nil
	case l.Type == "drop":
		rec.Dropped = &Dropped{User: user, Key: k, Class: l.Class, Count: l.Count, Events: l.Events}
		return nil
	case l.Type == "publish-result":
		reply.Vetoed = l.Vetoed
	case l.Missing:
		reply.Missing = true
		reply.Detail = l.Error
		// A failure that only a later version knows counts as no answer.
		_ = reply.Failure.UnmarshalText([]byte(l.Failure))
	default:
		reply.Condition = l.Condition
		reply.Type = l.ErrorType
		if reply.OK() {
			return errors.New("error_type and condition are missing")
		}
		reply.Detail = l.Error
	}
	for i := range reply.Accepted {
		reply.Accepted[i] = !reply.OK() && slices.Contains(l.Accepted, i)
	}
	rec.Reply = &Reply{user, k, reply, l.Outcome}
	return nil
}

// readObserved reads an observed-push line.
func readObserved(l *line) (*Observed, error) {
	o := &Observed{User: l.User, Key: l.key(), Important: l.Important}
	if len(l.Stanza) > 0 && l.Stanza[0] == '"' {
		if err := json.Unmarshal(l.Stanza, &o.Stanza); err != nil {
			return nil, err
		}
	}
	return o, nil
}

// shorten limits a text of a trace that an error quotes.
func shorten(s string) string { return words.Cut(s, 80) }

// event returns the event of a line.
func (r *Reader) event(l *line) (push.Event, error) {
	switch l.Type {
	case "session-open", "session-restored":
		return r.sessionBegin(l)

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

// sessionBegin returns the event of a session-open or session-restored line.
func (r *Reader) sessionBegin(l *line) (push.Event, error) {
	if l.Session == "" {
		return nil, errors.New("session is missing")
	}
	if l.JID == "" {
		return nil, errors.New("jid: the JID is empty")
	}
	j, err := addr.Parse(l.JID)
	if err != nil {
		return nil, fmt.Errorf("jid: %w", err)
	}
	id := push.SessionID{Account: addr.Bare(j), ID: l.Session}
	r.sessions[l.Session] = id.Account
	if l.Type == "session-open" {
		return push.SessionOpen{Session: id, JID: j, Client: l.Client}, nil
	}
	e := push.SessionRestored{
		Session:    id,
		JID:        j,
		Client:     l.Client,
		IsBound:    l.Service != "",
		Superseded: l.Superseded,
		Hibernated: l.Hibernated,
		Extended:   l.Extended,
		Until:      fromMillis(l.Until),
		InRoom:     l.InRoom,
	}
	if e.IsBound {
		e.Bound, err = parseKey(l.Service, l.Node)
	}
	return e, err
}

// sessionEvent returns the event of a line about a session that has begun.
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
	// An operator can enable and disable push without a session.
	byOperator := l.User != "" && (l.Type == "push-enable" || l.Type == "push-disable")
	if l.Session == "" && !byOperator {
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
		w := withEndpoint(l.Wishes, l.Endpoint)
		enable := push.PushEnable{Session: s, Key: k, Options: fields, Wishes: w, Client: l.Client}
		return enable, nil
	case "push-disable":
		// A client can disable Push 2.0 without naming the service.
		if l.Service == "" && strings.HasPrefix(l.Node, push.Push2Node) {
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
		return push.HibernationStart{
			Session:    s,
			Stanzas:    sts,
			Until:      fromMillis(l.Until),
			Extendable: l.Extendable,
			InRoom:     l.InRoom,
		}, nil
	case "stanza-queued":
		st, err := r.stanza(s.Account, l.Stanza)
		if err != nil {
			return nil, fmt.Errorf("stanza: %w", err)
		}
		return push.StanzaQueued{Session: s, Stanza: st}, nil
	}
	return push.HibernationEnd{Session: s}, nil
}

// accountEvent returns the event of a line about a whole account.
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
			e.Registrations = append(e.Registrations, l.key())
		}
		return e, nil
	case "displayed":
		if _, err := bareJID("chat", l.Chat); err != nil {
			return nil, err
		}
		chat := addr.Spelled(l.Chat) // can be an occupant of a room
		return push.Displayed{Account: user, Chat: chat, UpTo: l.UpTo, Session: l.Session}, nil
	case "chat-changed":
		e := push.ChatChanged{Account: user, Answered: l.Answered}
		if l.Chat != "" {
			e.Chat, err = bareJID("chat", l.Chat)
		}
		return e, err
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
	//lint:ignore SA1019 Older hosts still raise Groupchat.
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
	j, err := addr.Parse(service)
	if err != nil {
		return push.Key{}, fmt.Errorf("service: %w", err)
	}
	return push.Key{Service: j, Node: node}, nil
}

// bareJID returns the bare JID in a field of a line, in prepared form.
func bareJID(field, s string) (string, error) {
	if s == "" {
		return "", fmt.Errorf("%s is missing", field)
	}
	j, err := addr.Parse(s)
	if err != nil {
		return "", fmt.Errorf("%s: %w", field, err)
	}
	return addr.Bare(j), nil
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
		if err := json.Unmarshal(raw, &one); err == nil {
			f.Values = []string{one}
		} else if err := json.Unmarshal(raw, &f.Values); err != nil {
			return nil, fmt.Errorf("%s: neither text nor an array of it", shorten(f.Var))
		}
		fields = append(fields, f)
	}
	return fields, nil
}

// queue reads an array of stanzas. It accepts an empty object for an empty
// array, because some recorders cannot distinguish them.
func (r *Reader) queue(account string, data json.RawMessage) ([]push.Stanza, error) {
	text := bytes.TrimSpace(data)
	if len(text) == 0 || string(text) == "null" {
		return nil, nil
	}
	if text[0] == '{' && len(bytes.TrimSpace(text[1:len(text)-1])) == 0 {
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

// stanza reads a stanza, or the reference to one of an earlier line.
func (r *Reader) stanza(account string, data json.RawMessage) (push.Stanza, error) {
	if len(data) == 0 {
		return push.Stanza{}, errors.New("missing")
	}
	var s stanza
	if err := json.Unmarshal(data, &s); err != nil {
		return push.Stanza{}, err
	}
	if s.XML == nil {
		st, ok := r.seen.find(account, s.ID)
		if !ok {
			const format = "no xml, and the ID %q was not seen before"
			return push.Stanza{}, fmt.Errorf(format, shorten(s.ID))
		}
		st.Held = s.Held
		st.NotQueued = s.NotQueued
		st.Archived = st.Archived || s.Archived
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
	// Older recordings have this element for Stanza.Open, whatever the client
	// has sent. Other traces contain the client's own XML.
	const olderOpen = `<active xmlns="http://jabber.org/protocol/chatstates"/>`
	if r.recorded && strings.Contains(*s.XML, olderOpen) {
		st.Open = true
	}
	// Older recordings have a row of x characters for any text. They do not
	// show which texts were equal, so each line's text counts as new.
	if text := textOf(&st); r.recorded && text != "" && strings.Trim(text, "x") == "" {
		distinguish(&st, strconv.Itoa(r.line))
	}
	// A Writer marks history with this element, whoever the sender is.
	st.History = st.History || strings.Contains(*s.XML, `<result xmlns="urn:xmpp:mam:2"/>`)
	st.Archived = st.Archived || s.Archived
	if s.ID != "" {
		r.seen.add(seenID{account, s.ID}, st)
	}
	st.Held = s.Held
	st.NotQueued = s.NotQueued
	return st, nil
}

// distinguish keeps the rules from taking st for the echo of a stanza with
// another mark. It adds the mark to the text that no notification shows.
func distinguish(st *push.Stanza, mark string) {
	if !redact.MayBeGreeting(st) {
		return
	}
	var d push.Details
	if st.Details != nil {
		d = *st.Details
	}
	d.Hidden += " " + mark
	st.Details = &d
}

// olderReaction reports whether xml, which looks like the removal of a
// reaction, can be a reaction recorded by an earlier version. Earlier versions
// omitted the emoji, so they wrote the same XML for a reaction and its removal.
func olderReaction(xml string) bool {
	_, rest, _ := strings.Cut(xml, `<reactions xmlns="urn:xmpp:reactions:0" id="`)
	_, end, _ := strings.Cut(rest, `"`)
	return strings.HasPrefix(end, "/>") && !strings.Contains(xml, "<store ")
}

// maxSeenStanzas is how many stanzas a Reader remembers. Later lines can refer
// to them by ID.
const maxSeenStanzas = 1 << 18

// maxSeenBodyBytes is how many bytes of a body a Reader remembers.
const maxSeenBodyBytes = 256

// seenStanzas contains the stanzas to which later lines can refer by ID.
type seenStanzas struct {
	byID map[seenID]push.Stanza
	// latestAccount maps each stanza ID to the account that used it last.
	latestAccount map[string]string
	// order contains the keys of byID, oldest first.
	order []seenID
}

// seenID identifies a stanza. Stanza IDs are only unique within an account.
type seenID struct{ account, id string }

// find returns the stanza with an ID. If the account has no such stanza, find
// looks in the account that used the ID last.
func (s *seenStanzas) find(account, id string) (push.Stanza, bool) {
	st, ok := s.byID[seenID{account, id}]
	if !ok {
		st, ok = s.byID[seenID{s.latestAccount[id], id}]
	}
	return st, ok
}

// add remembers a stanza, unless one with the same key is known.
func (s *seenStanzas) add(k seenID, st push.Stanza) {
	if _, ok := s.byID[k]; ok {
		return
	}
	if s.byID == nil {
		s.byID = make(map[seenID]push.Stanza)
		s.latestAccount = make(map[string]string)
	}
	// A mention of the user is usually near the beginning.
	if len(st.Body) > maxSeenBodyBytes {
		distinguish(&st, greetingMask.token(st.Body))
		st.Body = strings.Clone(words.Prefix(st.Body, maxSeenBodyBytes))
	}
	if len(s.order) == maxSeenStanzas {
		s.remove(s.order[0])
		s.order = s.order[1:]
	}
	s.order = append(s.order, k)
	s.byID[k] = st
	s.latestAccount[k.id] = k.account
}

func (s *seenStanzas) remove(k seenID) {
	delete(s.byID, k)
	if s.latestAccount[k.id] == k.account {
		delete(s.latestAccount, k.id)
	}
}

// objectReader reads a JSON array of objects, or objects that span several
// lines. It returns each object on a line of its own.
type objectReader struct {
	in      *limiter
	dec     *json.Decoder
	array   bool         // whether the input is an array
	count   int          // number of the current object, from 1
	objects bytes.Buffer // lines that Read has not returned yet
	err     error        // error to return when objects is empty
}

var errTooLong = fmt.Errorf("longer than %d MiB", MaxLine>>20)

func newObjectReader(r *bufio.Reader, array bool) *objectReader {
	in := &limiter{r: r, err: errTooLong}
	return &objectReader{in: in, dec: json.NewDecoder(in), array: array}
}

func (v *objectReader) Read(p []byte) (int, error) {
	for v.objects.Len() == 0 {
		if v.err == nil {
			v.err = v.next()
		}
		if v.err != nil {
			return 0, v.err
		}
	}
	return v.objects.Read(p)
}

// next appends the next object to v.objects, on a line of its own.
func (v *objectReader) next() error {
	v.count++
	v.in.remaining = 2 * MaxLine
	if v.array && v.count == 1 {
		if _, err := v.dec.Token(); err != nil {
			return &Error{1, errors.New("not JSON")}
		}
	}
	if v.array && !v.dec.More() {
		if _, err := v.dec.Token(); err != nil {
			return &Error{v.count, errors.New("incomplete: the array is not closed")}
		}
		return io.EOF
	}
	var raw json.RawMessage
	err := v.dec.Decode(&raw)
	switch {
	case errors.Is(err, io.EOF) && !v.array:
		return io.EOF
	case errors.Is(err, errTooLong) || len(raw) > MaxLine:
		return &Error{v.count, errTooLong}
	case isCutOff(err):
		return &Error{v.count, errors.New("incomplete: the data ends in the middle of an object")}
	case err != nil:
		return &Error{v.count, withoutText(err)}
	}
	if err := json.Compact(&v.objects, raw); err != nil {
		return &Error{v.count, withoutText(err)}
	}
	v.objects.WriteByte('\n')
	return nil
}

// isCutOff reports whether an error of a json.Decoder means that its input has
// ended. Since Go 1.27, an end between the elements of an array is a
// SyntaxError (Decoder.More in encoding/json/v2_stream.go).
func isCutOff(err error) bool {
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		return syntax.Error() == "unexpected end of JSON input"
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// withoutText replaces a JSON syntax error by one that contains the position
// but no part of the text. It returns all other errors unchanged.
func withoutText(err error) error {
	var s *json.SyntaxError
	if errors.As(err, &s) {
		return fmt.Errorf("invalid JSON from character %d on", s.Offset)
	}
	return err
}

var (
	// integerFields contains the fields of a line whose values are integers.
	integerFields = strings.Fields(`at ns number count unread try events started enabled
		errors refusals failing succeeded disabled match lines after`)
	// booleanFields contains the fields of a line whose values are booleans.
	booleanFields = strings.Fields(`held archived notify missing important away
		superseded hibernated extended not_queued prunes`)
	// policyTexts contains the fields of a policy whose values are text. All
	// other fields of a policy are integers or booleans.
	policyTexts = strings.Fields("stand_in contact")
)

// field describes the field of an object to which a value belongs.
type field struct {
	name     string
	inPolicy bool
	depth    int // number of objects and arrays around the value
}

// maxDepth is the depth below which no field needs a correction.
const maxDepth = 8

// correctTypes corrects the types in data, which is the value of f. It replaces
// integers written as text ("1000") or with a fraction (1000.0), and booleans
// written as text. Publish options stay as they are, because they are texts and
// have an order.
func correctTypes(data json.RawMessage, f field) json.RawMessage {
	if f.depth > maxDepth || f.name == "options" {
		return data
	}
	f.depth++
	var object map[string]json.RawMessage
	var array []json.RawMessage
	switch {
	case json.Unmarshal(data, &object) == nil:
		for name, value := range object {
			object[name] = correctTypes(value, field{name, f.name == "policy", f.depth})
		}
		data, _ = json.Marshal(object)
	case json.Unmarshal(data, &array) == nil:
		for i, value := range array {
			array[i] = correctTypes(value, f)
		}
		data, _ = json.Marshal(array)
	default:
		data = f.correct(data)
	}
	return data
}

// correct is like correctTypes, for a text or a number.
func (f field) correct(data []byte) []byte {
	text := string(data)
	_ = json.Unmarshal(data, &text) // a number stays as it is written
	isSetting := f.inPolicy && !slices.Contains(policyTexts, f.name)
	if isSetting || slices.Contains(integerFields, f.name) {
		if whole, ok := wholeNumber(text); ok {
			return []byte(whole)
		}
	}
	if isSetting || slices.Contains(booleanFields, f.name) {
		if lower := strings.ToLower(text); lower == "true" || lower == "false" {
			return []byte(lower)
		}
	}
	return data
}

// wholeNumber returns s as a JSON integer. If s is not an integer, it returns
// false.
func wholeNumber(s string) (string, bool) {
	s = strings.TrimSpace(s)
	if len(s) == 0 || len(s) > 32 || strings.Trim(s, "+-.0123456789eE") != "" {
		return "", false
	}
	if i := strings.IndexAny(s, "eE"); i >= 0 && len(s)-i > 4 { // 1e999999999 would take long
		return "", false
	}
	f, ok := new(big.Rat).SetString(s)
	if !ok || !f.IsInt() {
		return "", false
	}
	return f.Num().String(), true
}
