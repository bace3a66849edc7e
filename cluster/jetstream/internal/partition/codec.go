package partition

import (
	"encoding/binary"
	"errors"
	"reflect"
)

// This file encodes the data in the log. It uses reflection, so a new field in
// an event needs no code here.
//
// The encoding of a struct contains its exported fields that are not zero, and
// ends with a zero tag. Each field is encoded as a tag, a length and a value.
// The tag is a number that stands for the field's name: its index in the list
// names, plus 2. If the name is not in the list, the tag is 1 and the name
// follows.
//
// Readers ignore unknown fields. So a node can read data from a later version
// of this program if the format version is the same. An unknown kind of event
// or record is an error (ErrUnknown).

// ErrUnknown is returned for data that only a later version of this program can
// read. Its format version is later, or it contains an unknown kind of event or
// record.
var ErrUnknown = errors.New("written by a later version")

// errMalformed is returned for data that is not from this package.
var errMalformed = errors.New("malformed")

// names contains the names that have a short tag. Their order is part of the
// encoding, so new names must be added at the end.
var names = []string{
	"Account", "Session", "ID", "Stanza", "Stanzas", "From", "To", "Body", "Class", "Kind", "Held",
	"JID", "Client", "Key", "Service", "Node",
	"Options", "Var", "Type", "Values", "Registrations", "Bound", "IsBound", "Hibernated",
	"Extended", "IDs", "Content", "MessageID", "Details",
	"Chat", "UpTo", "Wishes", "After", "Now", "Number", "Reply", "Missing", "Condition", "Vetoed",
	"Incarnation", "Origin", "Enabled", "Health",
	"Succeeded", "Disabled", "Cause", "Errors", "Refusals",
	"session-open", "session-close", "session-restored", "push-enable", "push-disable",
	"ack-delayed", "acknowledged", "hibernation-start",
	"stanza-queued", "hibernation-end", "archive-added", "offline", "groupchat", "ping",
	"affiliation-none", "account-removed",
	"claim", "release", "begin", "end", "down", "tick", "alone", "import",
}

// firstTag is the tag of the first name in names.
const firstTag = 2

// tagOf contains the tag of each name in names.
var tagOf = func() map[string]uint64 {
	m := make(map[string]uint64, len(names))
	for i, n := range names {
		m[n] = uint64(i + firstTag)
	}
	return m
}()

// appendTag appends the tag of a name, followed by the name if it has no short
// tag.
func appendTag(b []byte, name string) []byte {
	if t, ok := tagOf[name]; ok {
		return binary.AppendUvarint(b, t)
	}
	return appendString(append(b, 1), name)
}

func appendString(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

func appendBytes(b, data []byte) []byte {
	return append(binary.AppendUvarint(b, uint64(len(data))), data...)
}

// reader decodes values. It keeps the first error, and then returns zero
// values.
type reader struct {
	b   []byte // the rest of the data
	err error
}

func (r *reader) fail(err error) {
	if r.err == nil {
		r.err = err
	}
	r.b = nil
}

func (r *reader) byte() byte {
	if len(r.b) == 0 {
		r.fail(errMalformed)
		return 0
	}
	b := r.b[0]
	r.b = r.b[1:]
	return b
}

func (r *reader) uint() uint64 {
	n, size := binary.Uvarint(r.b)
	if size <= 0 {
		r.fail(errMalformed)
		return 0
	}
	r.b = r.b[size:]
	return n
}

func (r *reader) int() int64 {
	n, size := binary.Varint(r.b)
	if size <= 0 {
		r.fail(errMalformed)
		return 0
	}
	r.b = r.b[size:]
	return n
}

// bytes reads a length and returns as many bytes, without copying them.
func (r *reader) bytes() []byte {
	n := r.uint()
	if n > uint64(len(r.b)) {
		r.fail(errMalformed)
		return nil
	}
	b := r.b[:n:n]
	r.b = r.b[n:]
	return b
}

func (r *reader) string() string { return string(r.bytes()) }

// count reads the length of a list. Each element has at least one byte, so the
// length cannot exceed the number of remaining bytes.
func (r *reader) count() int {
	n := r.uint()
	if n > uint64(len(r.b)) {
		r.fail(errMalformed)
		return 0
	}
	return int(n)
}

// name reads a tag and returns the name. The name is empty at the end of a
// struct.
func (r *reader) name() string {
	switch t := r.uint(); {
	case t == 0:
		return ""
	case t == 1:
		s := r.string()
		if _, short := tagOf[s]; s == "" || short {
			r.fail(errMalformed)
		}
		return s
	case t-firstTag < uint64(len(names)):
		return names[t-firstTag]
	default:
		r.fail(ErrUnknown)
		return ""
	}
}

// appendValue appends the encoding of v, which must be a struct.
func appendValue(b []byte, v any) []byte {
	rv := reflect.ValueOf(v)
	return codecOf(rv.Type()).write(b, rv)
}

// readValue reads into v, which must be a pointer to a struct.
func readValue(r *reader, v any) {
	rv := reflect.ValueOf(v).Elem()
	codecOf(rv.Type()).read(r, rv)
}

// Encode returns the encoding of a struct of plain data, with a format version
// in front. It is used for messages between nodes.
func Encode(version int, v any) []byte { return appendValue([]byte{byte(version)}, v) }

// Decode reads data from Encode into v, which must be a pointer.
func Decode(data []byte, v any) error {
	r := &reader{b: data}
	r.version()
	if r.err == nil {
		readValue(r, v)
	}
	return r.done()
}
