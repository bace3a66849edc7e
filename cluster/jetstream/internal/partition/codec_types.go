package partition

import (
	"encoding"
	"encoding/binary"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"
)

// This file writes and reads the values of each Go type. See codec.go for the
// format.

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
