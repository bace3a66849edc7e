package partition

import (
	"encoding"
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"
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

// codec contains the functions that write and read a type.
type codec struct {
	write func(b []byte, v reflect.Value) []byte
	read  func(r *reader, v reflect.Value)
}

// codecs contains a codec for each reflect.Type that was used.
var codecs sync.Map

var (
	timeType     = reflect.TypeFor[time.Time]()
	appenderType = reflect.TypeFor[encoding.BinaryAppender]()
	readerType   = reflect.TypeFor[encoding.BinaryUnmarshaler]()
)

// codecOf returns the codec of a type. It panics if the type cannot be encoded.
// A test checks that all types in the log can be encoded.
func codecOf(t reflect.Type) codec {
	c, ok := codecs.Load(t)
	if !ok {
		c, _ = codecs.LoadOrStore(t, buildCodec(t))
	}
	return c.(codec)
}

// lazily returns a function that calls codecOf for t when it is first called.
// This allows types that contain themselves.
func lazily(t reflect.Type) func() codec {
	return sync.OnceValue(func() codec { return codecOf(t) })
}

func buildCodec(t reflect.Type) codec {
	if t == timeType {
		return codec{writeTime, readTime}
	}
	if p := reflect.PointerTo(t); p.Implements(appenderType) && p.Implements(readerType) {
		return codec{writeBinary, readBinary}
	}
	switch t.Kind() {
	case reflect.Bool:
		return codec{writeBool, readBool}
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		return codec{writeInt, readInt}
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return codec{writeUint, readUint}
	case reflect.String:
		return codec{writeString, readString}
	case reflect.Slice:
		if t.Elem().Kind() == reflect.Uint8 {
			return codec{writeBytes, readBytes}
		}
		e := element{lazily(t.Elem())}
		return codec{e.writeSlice, e.readSlice}
	case reflect.Array:
		e := element{lazily(t.Elem())}
		return codec{e.writeAll, e.readAll}
	case reflect.Pointer:
		e := element{lazily(t.Elem())}
		return codec{e.writePointer, e.readPointer}
	case reflect.Struct:
		s := newStructCodec(t)
		return codec{s.write, s.read}
	default:
		panic(fmt.Sprintf("%v is no plain data", t))
	}
}

func writeTime(b []byte, v reflect.Value) []byte {
	t := v.Interface().(time.Time)
	b = binary.AppendVarint(b, t.Unix())
	return binary.AppendUvarint(b, uint64(t.Nanosecond()))
}

func readTime(r *reader, v reflect.Value) {
	sec := r.int()
	nano := r.uint()
	if nano >= 1e9 {
		r.fail(errMalformed)
		return
	}
	v.Set(reflect.ValueOf(time.Unix(sec, int64(nano)).UTC()))
}

// writeBinary writes a type that has its own encoding.
func writeBinary(b []byte, v reflect.Value) []byte {
	p := reflect.New(v.Type())
	p.Elem().Set(v)
	data, err := p.Interface().(encoding.BinaryAppender).AppendBinary(nil)
	if err != nil {
		panic(fmt.Sprintf("%v cannot be written: %v", v.Type(), err))
	}
	return appendBytes(b, data)
}

func readBinary(r *reader, v reflect.Value) {
	data := r.bytes()
	if r.err != nil {
		return
	}
	if err := v.Addr().Interface().(encoding.BinaryUnmarshaler).UnmarshalBinary(data); err != nil {
		r.fail(fmt.Errorf("%w: %w", errMalformed, err))
	}
}

func writeBool(b []byte, v reflect.Value) []byte {
	if v.Bool() {
		return append(b, 1)
	}
	return append(b, 0)
}

func readBool(r *reader, v reflect.Value) {
	n := r.uint()
	if n > 1 {
		r.fail(errMalformed)
	}
	v.SetBool(n == 1)
}

func writeInt(b []byte, v reflect.Value) []byte { return binary.AppendVarint(b, v.Int()) }

func readInt(r *reader, v reflect.Value) {
	n := r.int()
	if v.OverflowInt(n) {
		r.fail(errMalformed)
		return
	}
	v.SetInt(n)
}

func writeUint(b []byte, v reflect.Value) []byte { return binary.AppendUvarint(b, v.Uint()) }

func readUint(r *reader, v reflect.Value) {
	n := r.uint()
	if v.OverflowUint(n) {
		r.fail(errMalformed)
		return
	}
	v.SetUint(n)
}

func writeString(b []byte, v reflect.Value) []byte { return appendString(b, v.String()) }

func readString(r *reader, v reflect.Value) { v.SetString(r.string()) }

func writeBytes(b []byte, v reflect.Value) []byte { return appendBytes(b, v.Bytes()) }

func readBytes(r *reader, v reflect.Value) { v.SetBytes(append([]byte{}, r.bytes()...)) }

// element writes and reads slices, arrays and pointers with a certain type of
// element.
type element struct{ codec func() codec }

func (e element) writeAll(b []byte, v reflect.Value) []byte {
	for i := range v.Len() {
		b = e.codec().write(b, v.Index(i))
	}
	return b
}

func (e element) readAll(r *reader, v reflect.Value) {
	for i := range v.Len() {
		e.codec().read(r, v.Index(i))
	}
}

func (e element) writeSlice(b []byte, v reflect.Value) []byte {
	b = binary.AppendUvarint(b, uint64(v.Len()))
	return e.writeAll(b, v)
}

func (e element) readSlice(r *reader, v reflect.Value) {
	n := r.count()
	v.Set(reflect.MakeSlice(v.Type(), n, n))
	e.readAll(r, v)
}

// writePointer begins with a byte that is 0 for nil, and otherwise 1. A pointer
// in a list can be nil.
func (e element) writePointer(b []byte, v reflect.Value) []byte {
	if v.IsNil() {
		return append(b, 0)
	}
	return e.codec().write(append(b, 1), v.Elem())
}

func (e element) readPointer(r *reader, v reflect.Value) {
	if r.uint() == 0 {
		v.SetZero()
		return
	}
	v.Set(reflect.New(v.Type().Elem()))
	e.codec().read(r, v.Elem())
}

// structCodec writes and reads the exported fields of a struct.
type structCodec struct {
	fields []*field
	byName map[string]*field
}

type field struct {
	index int
	name  string
	codec func() codec
}

func newStructCodec(t reflect.Type) *structCodec {
	s := &structCodec{byName: make(map[string]*field)}
	for i := range t.NumField() {
		if sf := t.Field(i); sf.IsExported() {
			f := &field{i, sf.Name, lazily(sf.Type)}
			s.fields = append(s.fields, f)
			s.byName[f.name] = f
		}
	}
	return s
}

func (s *structCodec) write(b []byte, v reflect.Value) []byte {
	for _, f := range s.fields {
		if value := v.Field(f.index); !value.IsZero() {
			b = f.write(b, value)
		}
	}
	return append(b, 0)
}

// write appends the tag, the length and the value of a field.
func (f *field) write(b []byte, v reflect.Value) []byte {
	b = appendTag(b, f.name)
	// Most values are shorter than 128 bytes. So reserve one byte for the
	// length, and move the value if the length needs more bytes.
	at := len(b)
	b = f.codec().write(append(b, 0), v)
	var buf [binary.MaxVarintLen64]byte
	length := binary.AppendUvarint(buf[:0], uint64(len(b)-at-1))
	if len(length) == 1 {
		b[at] = length[0]
		return b
	}
	return slices.Replace(b, at, at+1, length...)
}

func (s *structCodec) read(r *reader, v reflect.Value) {
	for r.err == nil {
		name := r.name()
		if name == "" {
			return
		}
		part := reader{b: r.bytes()}
		f := s.byName[name]
		if f == nil || r.err != nil {
			continue
		}
		f.codec().read(&part, v.Field(f.index))
		switch {
		case part.err != nil:
			r.fail(part.err)
		case len(part.b) > 0:
			r.fail(errMalformed)
		}
	}
}
