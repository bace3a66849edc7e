package test

import (
	"reflect"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/probe"
	"github.com/xmpp-push/push/internal/seen"
)

// parts returns the number of elements in each data structure of e. It is empty
// if e holds nothing.
func parts(e *push.Engine) map[string]int { return probe.Sizes(e) }

// registrationSizes contains the sizes of the lists of a registration.
type registrationSizes struct {
	Marks  int // remembered stanzas
	Memory int // capacity for remembered stanzas
	Parts  int // parts of the pending notification
	Hashes int // stanzas in the pending notification
}

// sizes returns the largest sizes among the registrations of an account.
func sizes(a *push.Account) (s registrationSizes) {
	for _, r := range privateField(reflect.ValueOf(a), "regs").Seq2() {
		notified := privateField(r, "notified").Interface().(seen.Memory)
		s.Marks = max(s.Marks, notified.Len())
		s.Memory = max(s.Memory, notified.Size())
		waiting := privateField(privateField(r, "pace"), "waiting")
		s.Parts = max(s.Parts, waiting.Len())
		for _, part := range waiting.Seq2() {
			s.Hashes = max(s.Hashes, privateField(part, "stanzas").Len())
		}
	}
	return s
}

// privateField returns an unexported field of a struct, or of a pointer to one.
func privateField(v reflect.Value, name string) reflect.Value {
	v = reflect.Indirect(v)
	f := v.FieldByName(name)
	if !f.IsValid() {
		panic(v.Type().String() + " has no field " + name + "; put its new name into sizes")
	}
	return reflect.NewAt(f.Type(), f.Addr().UnsafePointer()).Elem()
}
