package push

import (
	"reflect"
	"testing"

	"github.com/xmpp-push/push/internal/message"
)

// TestHasDetails checks the shortcut with which detailsOf avoids an allocation.
// If a field of a message becomes part of its Details, it must do so even if
// the message has no other details.
func TestHasDetails(t *testing.T) {
	for _, f := range reflect.VisibleFields(reflect.TypeFor[message.Message]()) {
		if !f.IsExported() || f.Anonymous {
			continue
		}
		for c := range contents {
			var m message.Message
			fill(reflect.ValueOf(&m).Elem().FieldByIndex(f.Index))
			alone := detailsOf(&m, Content(c))

			// An ID that is too long prevents the shortcut, and is not kept.
			if m.RoomID == "" {
				m.RoomID = string(make([]byte, 300))
			}
			if want := detailsOf(&m, Content(c)); !reflect.DeepEqual(alone, want) {
				t.Errorf("a message with only %[1]s loses it; in internal/message/message.go, "+
					"move %[1]s into the struct Details, or add it to HasDetails", f.Name)
				break
			}
		}
	}
}

// fill sets v, and each exported field in it, to a value that is not zero.
func fill(v reflect.Value) {
	switch {
	case !v.CanSet():
	case v.Kind() == reflect.String:
		v.SetString("a.example")
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.CanInt():
		v.SetInt(1)
	case v.CanUint():
		v.SetUint(1)
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(v.Elem())
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case v.Kind() == reflect.Array:
		fill(v.Index(0))
	case v.Kind() == reflect.Struct:
		for _, field := range v.Fields() {
			fill(field)
		}
	}
}
