// Package regtest helps to test that registrations are stored with all their
// fields. It uses reflection, so the tests cover new fields too.
package regtest

import (
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// Filled returns a registration of the account in which every field is set.
// Each field has another value. Times are in full milliseconds.
func Filled(account string) push.Registration {
	r := push.Registration{
		Wishes: &wishes.Wishes{Name: "phone", Muted: []string{"romeo@example.net"}},
	}
	n := 0
	fill(reflect.ValueOf(&r).Elem(), &n)
	r.Account = account
	return r
}

// fill sets all fields of v that are zero. n is the number of values set so
// far.
func fill(v reflect.Value, n *int) {
	if !v.IsZero() && v.Kind() != reflect.Struct {
		return
	}
	*n++
	if v.Type() == reflect.TypeFor[time.Time]() {
		at := time.Date(2026, 2, 3, 4, 5, *n, int(time.Millisecond), time.UTC)
		v.Set(reflect.ValueOf(at))
		return
	}
	switch v.Kind() {
	case reflect.String:
		v.SetString(fmt.Sprint("text", *n))
	case reflect.Bool:
		v.SetBool(true)
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		v.SetInt(int64(*n))
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		v.SetUint(uint64(*n))
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0), n)
	case reflect.Struct:
		for _, field := range v.Fields() {
			fill(field, n)
		}
	default:
		panic(fmt.Sprintf("regtest: no value for the type %v; add one", v.Type()))
	}
}

// Same reports whether two registrations are equal. Times are compared as
// instants. Values of an option can be nil or empty, and Wishes too.
func Same(a, b push.Registration) bool {
	if !a.Wishes.Equal(b.Wishes) || (a.Options == nil) != (b.Options == nil) ||
		!slices.EqualFunc(a.Options, b.Options, func(a, b push.Field) bool {
			same := slices.Equal(a.Values, b.Values)
			a.Values, b.Values = nil, nil
			return same && reflect.DeepEqual(a, b)
		}) {
		return false
	}
	a.Wishes, b.Wishes = nil, nil
	a.Options, b.Options = nil, nil
	return same(reflect.ValueOf(a), reflect.ValueOf(b))
}

func same(a, b reflect.Value) bool {
	if t, ok := a.Interface().(time.Time); ok {
		return t.Equal(b.Interface().(time.Time))
	}
	if a.Kind() != reflect.Struct {
		return reflect.DeepEqual(a.Interface(), b.Interface())
	}
	for i := range a.NumField() {
		if !same(a.Field(i), b.Field(i)) {
			return false
		}
	}
	return true
}
