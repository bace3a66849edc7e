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

	"github.com/xmpp-push/push"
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
	seen     seenStanzas
}

// instant is the time of a line.
type instant struct{ ms, ns int64 }

// beginning is earlier than any line.
var beginning = instant{ms: -1 << 62}

func (i instant) before(o instant) bool { return i.ms < o.ms || i.ms == o.ms && i.ns < o.ns }

// NewReader returns a Reader of a trace. The trace can be compressed, and can
// have any format that the package comment lists.
func NewReader(r io.Reader) *Reader {
	return &Reader{in: r, lastTime: beginning, sessions: make(map[string]string)}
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
	if !r.begun {
		data = bytes.Clone(data) // isOutside reads ahead in the same buffer
	}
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
	data = bytes.Clone(data)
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

// readLine returns the next line. It is valid until the next read from r.r.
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
		long = append(long, data...)
		if len(long) > MaxLine {
			return nil, &Error{r.line, errTooLong}
		}
	}
	if err != nil && err != io.EOF {
		return nil, err
	}
	return long, nil
}

// decode reads the JSON form of a line. It accepts numbers and booleans that
// were written as text.
func (r *Reader) decode(data []byte) (*line, error) {
	l := new(line)
	err := json.Unmarshal(data, l)
	if err == nil {
		return l, nil
	}
	if corrected := correctTypes(data); corrected != nil {
		l = new(line)
		if json.Unmarshal(corrected, l) == nil {
			return l, nil
		}
	}
	return nil, fmt.Errorf("not a JSON object of the trace format: %w", r.explain(data, err))
}

// timeOf returns the time of a line, which must not be earlier than that of the
// previous line.
func (r *Reader) timeOf(l *line) (instant, error) {
	if l.At == nil {
		return instant{}, errors.New("at is missing")
	}
	at := instant{*l.At, l.Nanos}
	switch {
	case at.ns < 0 || at.ns >= int64(time.Millisecond):
		return at, fmt.Errorf("ns is %d, not within a millisecond", at.ns)
	case at.before(r.lastTime):
		return at, fmt.Errorf("at is %d, earlier than the line before (%d); "+
			"if these are several recordings in one file, give them as several",
			at.ms, r.lastTime.ms)
	case !isInRange(at.ms):
		return at, fmt.Errorf("at is %d, out of range for milliseconds", at.ms)
	}
	return at, nil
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
		return rec, r.config(rec.Config)
	}
	if l.Type == "" {
		return nil, errors.New("type is missing")
	}
	at, err := r.timeOf(l)
	if err != nil {
		return nil, err
	}
	rec.At = at.ms
	rec.Nanos = at.ns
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
	r.lastTime = at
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
		r.lastTime = beginning
	}
	r.started = l.Started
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
func shorten(s string) string {
	if len(s) > 80 {
		return strings.ToValidUTF8(s[:80], "") + "…"
	}
	return s
}
