package snapshot

import (
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/base/unixtime"
)

// TestSections checks that a reader skips an unknown section only if its tag is
// odd.
func TestSections(t *testing.T) {
	first := func(c *Codec, v *[2]string) { c.String(&v[0]) }
	second := func(c *Codec, v *[2]string) { c.String(&v[1]) }
	w := NewWriter(nil)
	both := Sections[*[2]string]{2: first, 3: second}
	both.Code(w, &[2]string{"a", "b"})
	read := func(s Sections[*[2]string]) (v [2]string, err error) {
		c := NewReader(w.Bytes())
		s.Code(c, &v)
		return v, c.Err()
	}

	got, err := read(both)
	require.NoError(t, err)
	assert.Equal(t, [2]string{"a", "b"}, got)

	got, err = read(Sections[*[2]string]{2: first})
	require.NoError(t, err)
	assert.Equal(t, [2]string{"a"}, got)

	_, err = read(Sections[*[2]string]{3: second})
	assert.EqualError(t, err, "unknown section 2")
}

// TestLargeTags checks that sections can follow that of the host, and that a
// reader which does not know them skips them.
func TestLargeTags(t *testing.T) {
	first := func(c *Codec, v *[3]string) { c.String(&v[0]) }
	all := Sections[*[3]string]{
		2:   first,
		129: func(c *Codec, v *[3]string) { c.String(&v[1]) },
		131: func(*Codec, *[3]string) {},
		257: func(c *Codec, v *[3]string) { c.String(&v[2]) },
	}
	values := [3]string{"a", strings.Repeat("b", 200), "c"}
	w := NewWriter(nil)
	all.Code(w, &values)
	data := AppendHost(w.Bytes(), "example.com")
	read := func(s Sections[*[3]string]) (v [3]string) {
		c := NewReader(data)
		s.Code(c, &v)
		require.NoError(t, c.Err())
		return v
	}

	assert.Equal(t, "example.com", Host(data))
	assert.Equal(t, values, read(all))
	assert.Equal(t, [3]string{"a"}, read(Sections[*[3]string]{2: first}))
}

// TestWritingAllocatesNothing checks a buffer with enough capacity. An Engine
// takes both steps for each snapshot that it stores.
func TestWritingAllocatesNothing(t *testing.T) {
	buffer := make([]byte, 0, 1024)
	text := strings.Repeat("a", 200)
	w := NewWriter(nil)
	assert.Zero(t, testing.AllocsPerRun(10, func() {
		w.b = buffer
		Sections[*string]{2: func(c *Codec, v *string) { c.String(v) }}.Code(w, &text)
		AppendHost(w.b, "chat.example.com")
	}))
}

// TestCodecErrors checks that the methods of a Codec record an error for
// invalid data, and return zero after an error, so that loops over lists end.
func TestCodecErrors(t *testing.T) {
	for _, tt := range []struct {
		name string
		data []byte // invalid if base is 5
		read func(c *Codec) any
	}{
		{"Bits", nil, func(c *Codec) any { return c.Bits(1) }},
		{"Flags", []byte{2}, func(c *Codec) any { var f bool; c.Flags(&f); return f }},
		{"truncated Uint", []byte{0x80}, func(c *Codec) any { return c.Uint(1, 200) }},
		{"large Uint", []byte{5}, func(c *Codec) any { return c.Uint(1, 4) }},
		{"Count", append([]byte{3}, make([]byte, 21)...), func(c *Codec) any {
			return c.Count(1, 11)
		}},
		{"Int", []byte{0x80}, func(c *Codec) any { return c.Int(1) }},
		{"Fixed", make([]byte, 7), func(c *Codec) any { var u uint64; c.Fixed(&u); return u }},
		{"String", []byte{2, 0}, func(c *Codec) any { var s string; c.String(&s); return s }},
		{"Instant", []byte{10}, func(c *Codec) any {
			var i unixtime.Instant
			c.Instant(&i)
			return i
		}},
	} {
		c := NewReader(tt.data)
		c.base = 5
		tt.read(c)
		assert.Error(t, c.Err(), tt.name)

		c = NewReader(make([]byte, 99))
		c.Failf("first")
		c.Failf("second")
		assert.True(t, reflect.ValueOf(tt.read(c)).IsZero(), "%s after an error", tt.name)
		assert.EqualError(t, c.Err(), "first", tt.name)
	}
	assert.Equal(t, 2, NewReader(append([]byte{2}, make([]byte, 21)...)).Count(0, 11))
}

// FuzzHost reads the host of any data, and of a snapshot that has one.
func FuzzHost(f *testing.F) {
	f.Add("example.com")
	f.Add("\x01\x00\x00\x00\x00\x7f\x02a") // a section that ends too early
	f.Fuzz(func(t *testing.T, text string) {
		Host([]byte(text)) // must not panic

		sections := Sections[*string]{2: func(c *Codec, s *string) { c.String(s) }}
		w := NewWriter(nil)
		sections.Code(w, new("state"))
		data := AppendHost(w.Bytes(), text)
		assert.Equal(t, text, Host(data))
		r := NewReader(data)
		sections.Code(r, new(string))
		assert.NoError(t, r.Err())
	})
}
