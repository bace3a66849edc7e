package trace

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/setting"
)

// Policy is a push.Policy with a JSON form, which config lines contain. The
// JSON form is an object with a key for each field that is not zero. The key is
// the field's name in lower case with underscores, such as max_errors.
// Durations are in milliseconds, and their keys end in _ms.
//
// An unknown key is an error. Otherwise a replay would silently use another
// policy than intended.
type Policy push.Policy

// wordBoundary matches the two letters between which a key has an underscore.
var wordBoundary = regexp.MustCompile(`(.)([A-Z])`)

// fields returns the fields of p by their keys.
func (p *Policy) fields() map[string]reflect.Value {
	fields := make(map[string]reflect.Value)
	for name, f := range setting.Fields(p) {
		key := strings.ToLower(wordBoundary.ReplaceAllString(name, "${1}_$2"))
		if f.Type() == reflect.TypeFor[time.Duration]() {
			key += "_ms"
		}
		fields[key] = f
	}
	return fields
}

// MarshalJSON returns the JSON form of p. Its keys are in alphabetical order.
func (p Policy) MarshalJSON() ([]byte, error) {
	out := make(map[string]any)
	for key, f := range p.fields() {
		if f.IsZero() {
			continue
		}
		switch v := f.Interface().(type) {
		case time.Duration:
			out[key] = inMillis(v)
		case *push.ServiceTable:
			out[key] = newServices(v)
		default:
			out[key] = v
		}
	}
	return json.Marshal(out)
}

// services is the JSON form of a push.ServiceTable.
type services map[string]serviceTraits

type serviceTraits struct {
	Interval int64 `json:"interval_ms,omitempty"`
	Loud     bool  `json:"loud,omitempty"`
}

func newServices(t *push.ServiceTable) services {
	s := make(services, len(*t))
	for name, traits := range *t {
		s[name] = serviceTraits{inMillis(traits.Interval), traits.Loud}
	}
	return s
}

func (s services) table() *push.ServiceTable {
	t := make(push.ServiceTable, len(s))
	for name, traits := range s {
		t[name] = push.ServiceTraits{
			Interval: time.Duration(min(max(traits.Interval, 0), maxAt)) * time.Millisecond,
			Loud:     traits.Loud,
		}
	}
	return &t
}

// inMillis returns d in milliseconds. Because zero would mean the default, a
// duration of less than a millisecond becomes 1 or -1.
func inMillis(d time.Duration) int64 {
	switch ms := d.Milliseconds(); {
	case ms == 0 && d > 0:
		return 1
	case ms == 0 && d < 0:
		return -1
	default:
		return ms
	}
}

// UnmarshalJSON reads the JSON form of a Policy. If there are unknown keys, the
// error lists all of them.
func (p *Policy) UnmarshalJSON(data []byte) error {
	var in map[string]json.RawMessage
	if err := json.Unmarshal(data, &in); err != nil {
		return fmt.Errorf("policy is not an object: %w", err)
	}
	var out Policy
	fields := out.fields()
	var errs []error
	for key, raw := range in {
		f, ok := fields[key]
		if !ok {
			errs = append(errs, fmt.Errorf("policy has no %q", shorten(key)))
			continue
		}
		if err := unmarshalSetting(key, raw, f.Addr().Interface()); err != nil {
			errs = append(errs, err)
		}
	}
	slices.SortFunc(errs, func(a, b error) int { return strings.Compare(a.Error(), b.Error()) })
	if err := errors.Join(errs...); err != nil {
		return err
	}
	*p = out
	return nil
}

// unmarshalSetting reads the value of a key into a field of a Policy. The
// argument field is a pointer.
func unmarshalSetting(key string, raw json.RawMessage, field any) error {
	switch field := field.(type) {
	case *time.Duration:
		var ms int64
		if err := json.Unmarshal(raw, &ms); err != nil || !isInRange(ms) {
			return fmt.Errorf("policy: %s is not a number of milliseconds", key)
		}
		*field = time.Duration(ms) * time.Millisecond
	case **push.ServiceTable:
		var s services
		if err := json.Unmarshal(raw, &s); err != nil {
			return fmt.Errorf("policy: %s: %w", key, err)
		}
		*field = s.table()
	default:
		if err := json.Unmarshal(raw, field); err != nil {
			return fmt.Errorf("policy: %s: %w", key, err)
		}
	}
	return nil
}
