package push

import (
	"encoding/binary"
	"reflect"
	"time"

	"github.com/xmpp-push/push/internal/packed"
	"github.com/xmpp-push/push/wishes"
)

// This file encodes the registrations in a MemoryStore.

// pack encodes the registrations of one account, to save memory. The strings
// that unpack returns are parts of the encoded string. So unpack makes only
// three allocations, even for many registrations.
func pack(rs []Registration) string {
	fields, values := 0, 0
	for i := range rs {
		fields += len(rs[i].Options)
		for _, f := range rs[i].Options {
			values += len(f.Values)
		}
	}
	b := make([]byte, 0, 256)
	b = packed.AppendInts(b, len(rs), fields, values)
	for i := range rs {
		r := &rs[i]
		b = packed.AppendStrings(b, r.Service, r.Node, r.Client)
		b = appendHealth(appendTime(b, r.Enabled), &r.Health)
		if r.Wishes == nil {
			b = packed.AppendInts(b, 0)
		} else {
			encoded, _ := r.Wishes.AppendBinary(nil) // the error is always nil
			b = append(packed.AppendInts(b, len(encoded)), encoded...)
		}
		if r.Options == nil {
			b = packed.AppendInts(b, 0)
			continue
		}
		b = packed.AppendInts(b, len(r.Options)+1)
		for _, f := range r.Options {
			b = packed.AppendStrings(b, f.Var, f.Type)
			b = packed.AppendInts(b, len(f.Values))
			b = packed.AppendStrings(b, f.Values...)
		}
	}
	return string(b)
}

// unpack is the inverse of pack.
func unpack(account, all string) []Registration {
	if all == "" {
		return nil
	}
	u := packed.Decoder{Rest: all}
	rs := make([]Registration, u.Int())
	fields := make([]Field, u.Int())
	values := make([]string, u.Int())
	for i := range rs {
		r := &rs[i]
		r.Account = account
		r.Service = u.String()
		r.Node = u.String()
		r.Client = u.String()
		r.Enabled = readTime(&u)
		readHealth(&u, &r.Health)
		if encoded := u.String(); encoded != "" {
			r.Wishes = new(wishes.Wishes)
			if err := r.Wishes.UnmarshalBinary([]byte(encoded)); err != nil {
				panic(err) // pack has written invalid data
			}
		}
		n := u.Int() - 1
		if n < 0 {
			continue
		}
		r.Options, fields = fields[:n:n], fields[n:]
		for j := range r.Options {
			f := &r.Options[j]
			f.Var = u.String()
			f.Type = u.String()
			n := u.Int()
			f.Values, values = values[:n:n], values[n:]
			for k := range f.Values {
				f.Values[k] = u.String()
			}
		}
	}
	return rs
}

// yearOne is the zero time in Unix seconds.
const yearOne = -62135596800

// appendHealth appends h in the format that readHealth reads. Usually only
// h.Succeeded is set. Otherwise appendHealth finds the fields by reflection, so
// that a new field needs no change here.
func appendHealth(b []byte, h *Health) []byte {
	if *h == (Health{Succeeded: h.Succeeded}) {
		return appendTime(append(b, 0), h.Succeeded)
	}
	b = append(b, 1)
	v := reflect.ValueOf(h).Elem()
	for i := range v.NumField() {
		switch f := v.Field(i); {
		case f.CanInt():
			b = binary.AppendVarint(b, f.Int())
		case f.Kind() == reflect.String:
			b = packed.AppendStrings(b, f.String())
		default: // another type needs a case here and in readHealth
			b = appendTime(b, *f.Addr().Interface().(*time.Time))
		}
	}
	return b
}

func readHealth(u *packed.Decoder, h *Health) {
	if u.Int() == 0 {
		h.Succeeded = readTime(u)
		return
	}
	v := reflect.ValueOf(h).Elem()
	for i := range v.NumField() {
		switch f := v.Field(i); {
		case f.CanInt():
			f.SetInt(u.Signed())
		case f.Kind() == reflect.String:
			f.SetString(u.String())
		default:
			*f.Addr().Interface().(*time.Time) = readTime(u)
		}
	}
}

// appendTime appends t in the format that readTime reads.
func appendTime(b []byte, t time.Time) []byte {
	b = binary.AppendUvarint(b, uint64(t.Unix()-yearOne))
	return binary.AppendUvarint(b, uint64(t.Nanosecond()))
}

func readTime(u *packed.Decoder) time.Time {
	return time.Unix(int64(u.Uint64())+yearOne, int64(u.Uint64())).UTC()
}
