package pushtest

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/regtest"
	"github.com/xmpp-push/push/wishes"
)

// This file describes how the results of a Store differ from the wanted ones.

const (
	maxShown       = 60 // bytes of a value
	maxDifferences = 10 // lines of a failure
)

// differences returns a line for each difference between two lists of
// registrations. It returns "" if they differ only in their order.
func differences(got, want []push.Registration) string {
	var lines []string
	var missing []push.Registration
	extra := slices.Clone(got)
	for _, w := range want {
		i := slices.IndexFunc(extra, func(g push.Registration) bool { return g.Key == w.Key })
		if i < 0 {
			missing = append(missing, w)
			continue
		}
		lines = append(lines, differentFields(extra[i], w)...)
		extra = slices.Delete(extra, i, i+1)
	}
	if len(missing) == 1 && len(extra) == 1 { // the Store may have changed the key
		lines = append(lines, differentFields(extra[0], missing[0])...)
	}
	for _, r := range missing {
		lines = append(lines, describeKey(r.Key)+" is missing")
	}
	for _, r := range extra {
		lines = append(lines, describeKey(r.Key)+" should not be there")
	}
	if len(lines) > maxDifferences {
		lines = append(lines[:maxDifferences], "…")
	}
	return strings.Join(lines, "\n")
}

// differentFields returns a line for each field in which two registrations
// differ.
func differentFields(got, want push.Registration) (lines []string) {
	if regtest.Same(got, want) {
		return nil
	}
	gotFields := fieldsOf(got)
	wantFields := fieldsOf(want)
	all := maps.Clone(gotFields)
	maps.Copy(all, wantFields)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if gotFields[name] != wantFields[name] {
			values := bothValues(gotFields[name], wantFields[name])
			lines = append(lines, fmt.Sprintf("%s: %s: %s", describeKey(want.Key), name, values))
		}
	}
	return lines
}

// fieldsOf returns the values of a registration by names such as
// "Options[1].Var". It reveals secrets, because the tests have made them up.
func fieldsOf(r push.Registration) map[string]string {
	if r.Wishes == nil {
		r.Wishes = new(wishes.Wishes)
	}
	fields := make(map[string]string)
	addFields(fields, "", reflect.ValueOf(r))
	if r.Options == nil {
		fields["Options"] = "nil"
	}
	return fields
}

// addFields adds v and its parts to fields.
func addFields(fields map[string]string, name string, v reflect.Value) {
	switch v := v.Interface().(type) {
	case time.Time:
		fields[name] = v.UTC().Format(time.RFC3339Nano)
		return
	case wishes.Secret:
		fields[name] = v.Reveal()
		return
	case []byte:
		fields[name] = string(v)
		return
	}
	switch v.Kind() {
	case reflect.Pointer:
		if v.IsNil() {
			fields[name] = "nil"
			return
		}
		fields[name] = "not nil"
		addFields(fields, name, v.Elem())
	case reflect.Slice:
		fields[name] = fmt.Sprint("a list of ", v.Len())
		for i := range v.Len() {
			addFields(fields, fmt.Sprintf("%s[%d]", name, i), v.Index(i))
		}
	case reflect.Struct:
		for field, value := range v.Fields() {
			addFields(fields, strings.TrimPrefix(name+"."+field.Name, "."), value)
		}
	default:
		fields[name] = fmt.Sprint(v)
	}
}

// bothValues describes two different values. Of long values, it shows the part
// around the first difference.
func bothValues(got, want string) string {
	same := 0
	for same < min(len(got), len(want)) && got[same] == want[same] {
		same++
	}
	from := max(same-maxShown/2, 0)
	return fmt.Sprintf("got %s, want %s", excerpt(got, from), excerpt(want, from))
}

// excerpt quotes s. If s is long, excerpt quotes only a part that begins at the
// index from, and adds the length of s.
func excerpt(s string, from int) string {
	if len(s) <= maxShown {
		return fmt.Sprintf("%q", s)
	}
	to := min(from+maxShown, len(s))
	return fmt.Sprintf("%q (bytes %d to %d of %d)", s[from:to], from, to, len(s))
}

// quoteEnd quotes s, or its end if s is long. The long names in tests differ
// only there.
func quoteEnd(s string) string { return excerpt(s, max(len(s)-maxShown, 0)) }

func describeKey(k push.Key) string {
	return fmt.Sprintf("key {%s %s}", quoteEnd(k.Service), quoteEnd(k.Node))
}
