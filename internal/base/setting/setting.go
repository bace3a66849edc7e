// Package setting finds the fields of a struct by name, and reads and writes
// their values as people write them in configuration files.
package setting

import (
	"errors"
	"flag"
	"fmt"
	"iter"
	"maps"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push/internal/base/words"
)

// Fields iterates over the names and values of the exported fields of the
// struct to which p points.
func Fields(p any) iter.Seq2[string, reflect.Value] {
	return func(yield func(string, reflect.Value) bool) {
		for f, v := range reflect.ValueOf(p).Elem().Fields() {
			if f.IsExported() && !yield(f.Name, v) {
				return
			}
		}
	}
}

var separators = strings.NewReplacer("_", "", "-", "", ".", "", " ", "")

func fold(name string) string { return strings.ToLower(separators.Replace(name)) }

// Same reports whether two names differ only in case and separators.
func Same(a, b string) bool { return fold(a) == fold(b) }

// Find returns the name and the value of a field of the struct to which p
// points. If no field has the name, the error suggests the nearest.
func Find(p any, name string) (string, reflect.Value, error) {
	want := fold(name)
	want = want[:min(len(want), 64)]
	nearest := ""
	least := math.MaxInt
	for field, v := range Fields(p) {
		have := fold(field)
		if have == want {
			return field, v, nil
		}
		// Prefer a name that contains the other, as IncludeBody does "body".
		d := words.Distance(have, want)
		if !strings.Contains(have, want) && !strings.Contains(want, have) {
			d *= 3
		}
		if d < least {
			nearest = field
			least = d
		}
	}
	err := fmt.Errorf("unknown setting %.64q; the nearest is %s", name, nearest)
	return "", reflect.Value{}, err
}

// IsDefault reports whether text asks for the default.
func IsDefault(text string) bool { return isOneOf(text, "", "default") }

// IsYes reports whether text is a word for true.
func IsYes(text string) bool { return isOneOf(text, "yes", "on", "true", "1") }

// IsNo reports whether text is a word for false.
func IsNo(text string) bool { return isOneOf(text, "no", "off", "false", "0") }

// IsNone reports whether text is the word "none".
func IsNone(text string) bool { return isOneOf(text, "none") }

// isOneOf reports whether text is in the list, in any case and with any
// spaces around it.
func isOneOf(text string, list ...string) bool {
	return slices.Contains(list, strings.ToLower(strings.TrimSpace(text)))
}

// Parse sets f, which is a string, bool, int or time.Duration, to the value of
// text. The default is the zero value. The result off is set if text turns a
// number or duration off; f is then zero or negative. The text of an error
// continues a sentence that begins with the name of the setting.
func Parse(f reflect.Value, text string) (off bool, err error) {
	switch {
	case f.Kind() == reflect.String:
		f.SetString(text)
		return false, nil
	case IsDefault(text):
		f.SetZero()
		return false, nil
	case f.Kind() == reflect.Bool:
		if !IsYes(text) && !IsNo(text) {
			return false, fmt.Errorf("must be yes or no, not %.64q", text)
		}
		f.SetBool(IsYes(text))
		return false, nil
	}
	n, err := parseNumber(f.Kind(), text)
	if err != nil {
		return false, err
	}
	f.SetInt(n)
	return n <= 0, nil
}

// parseNumber returns the value of an int or, for other kinds, of a duration. A
// word such as "off" stands for zero.
func parseNumber(kind reflect.Kind, text string) (int64, error) {
	if IsNo(text) {
		return 0, nil
	}
	if kind != reflect.Int {
		d, err := ParseDuration(text)
		return int64(d), err
	}
	n, err := strconv.ParseInt(strings.TrimSpace(text), 10, strconv.IntSize)
	if err != nil {
		return 0, fmt.Errorf("must be a whole number, not %.64q", text)
	}
	return n, nil
}

// ParseDuration reads a duration, such as "90s" or "3 days". The text of an
// error continues a sentence that begins with the name of the setting.
func ParseDuration(text string) (time.Duration, error) {
	if d, err := time.ParseDuration(text); err == nil { // such as "0", which has no unit
		return d, nil
	}
	if mayBeMonths.MatchString(text) {
		return 0, fmt.Errorf("must have m for minutes, or 30d for a month, not %.64q", text)
	}
	d, ok := parseDuration(strings.ToLower(strings.TrimSpace(text)))
	if !ok {
		return 0, fmt.Errorf("must be a duration with a unit, such as 30s, 5m, 12h or 3d, "+
			"not %.64q", text)
	}
	return d, nil
}

// DurationVar is like f.DurationVar, but the flag accepts the same durations as
// a setting.
func DurationVar(f *flag.FlagSet, p *time.Duration, name string, value time.Duration,
	usage string) {
	*p = value
	f.Var((*durationFlag)(p), name, usage)
}

type durationFlag time.Duration

func (d *durationFlag) String() string { return time.Duration(*d).String() }

func (d *durationFlag) Set(text string) error {
	value, err := ParseDuration(text)
	*d = durationFlag(value)
	return err
}

const day = 24 * time.Hour

var (
	// mayBeMonths matches a duration whose first unit is M. With "purge -older
	// 6M", somebody who means months would delete nearly everything.
	mayBeMonths  = regexp.MustCompile(`^[^A-Za-z]*M([^A-Za-z]|$)`)
	durationPart = regexp.MustCompile(`^([0-9.]+) *([a-zµμ]+) *`)
	longUnits    = map[string]time.Duration{
		"millisecond": time.Millisecond, "sec": time.Second, "second": time.Second,
		"min": time.Minute, "minute": time.Minute, "hr": time.Hour, "hour": time.Hour,
		"d": day, "day": day, "w": 7 * day, "week": 7 * day,
	}
)

// parseDuration accepts what time.ParseDuration accepts, and also spaces and
// longUnits. The text must be in lower case.
func parseDuration(text string) (sum time.Duration, ok bool) {
	text, negative := strings.CutPrefix(strings.TrimPrefix(text, "+"), "-")
	if text == "" {
		return 0, false
	}
	for text != "" {
		m := durationPart.FindStringSubmatch(text)
		if m == nil {
			return 0, false
		}
		text = text[len(m[0]):]
		part, ok := parsePart(m[1], m[2])
		if !ok || part > math.MaxInt64-sum {
			return 0, false
		}
		sum += part
	}
	if negative {
		sum = -sum
	}
	return sum, true
}

// parsePart returns the duration for one number and its unit.
func parsePart(number, unit string) (time.Duration, bool) {
	long, isLong := longUnits[strings.TrimSuffix(unit, "s")]
	if !isLong {
		d, err := time.ParseDuration(number + unit)
		return d, err == nil
	}
	// Package time reads the fraction, as if the unit were a millisecond.
	d, err := time.ParseDuration(number + "ms")
	factor := long / time.Millisecond
	if err != nil || d > math.MaxInt64/factor {
		return 0, false
	}
	return d * factor, true
}

// Format returns the value of f as text that Parse reads.
func Format(f reflect.Value) string {
	d, isDuration := f.Interface().(time.Duration)
	switch {
	case f.Kind() == reflect.Bool && f.Bool():
		return "yes"
	case f.Kind() == reflect.Bool:
		return "no"
	case f.CanInt() && f.Int() <= 0:
		return "off"
	case isDuration && d%day == 0:
		return fmt.Sprintf("%dd", d/day)
	case isDuration && d%time.Hour == 0:
		return strings.TrimSuffix(d.String(), "0m0s")
	case isDuration && d%time.Minute == 0:
		return strings.TrimSuffix(d.String(), "0s")
	}
	return fmt.Sprint(f)
}

// Pair is the name and the value of a setting.
type Pair struct {
	Name, Value string
	// Key is the key of the innermost map, with which Name ends.
	Key string
}

// maxDepth limits the nesting of maps. Some libraries nest a map for each label
// of a domain.
const maxDepth = 32

// Flatten returns the values of nested maps as text. It joins their keys with
// dots. The result is sorted, with a name before the names that continue it.
func Flatten(m map[string]any) ([]Pair, error) {
	pairs, err := appendPairs(nil, Pair{}, reflect.ValueOf(m), 0)
	slices.SortFunc(pairs, func(a, b Pair) int {
		return strings.Compare(fold(a.Name)+" "+a.Name, fold(b.Name)+" "+b.Name)
	})
	return pairs, err
}

// appendPairs appends the settings in v to pairs. The argument at has the name
// and the key under which v stands.
func appendPairs(pairs []Pair, at Pair, v reflect.Value, depth int) ([]Pair, error) {
	if depth > maxDepth {
		return nil, errors.New("the settings are nested too deeply")
	}
	switch v.Kind() {
	case reflect.Invalid: // nil, which stands for the default
	case reflect.Interface, reflect.Pointer:
		return appendPairs(pairs, at, v.Elem(), depth+1)
	case reflect.Map:
		for key, value := range v.Seq2() {
			inner := Pair{Key: fmt.Sprint(key)}
			inner.Name = strings.TrimPrefix(at.Name+"."+inner.Key, ".")
			var err error
			pairs, err = appendPairs(pairs, inner, value, depth+1)
			if err != nil {
				return nil, err
			}
		}
		return pairs, nil
	case reflect.Slice:
		var items []string
		for _, element := range v.Seq2() {
			item, ok := element.Interface().(string)
			if !ok {
				return nil, fmt.Errorf("the list %.64q must contain only text", at.Name)
			}
			items = append(items, item)
		}
		at.Value = strings.Join(items, ",")
	case reflect.Float32, reflect.Float64:
		at.Value = strconv.FormatFloat(v.Float(), 'f', -1, 64)
	default:
		at.Value = fmt.Sprint(v)
	}
	return append(pairs, at), nil
}

// Changes returns the settings of after that have another value in before.
func Changes(before, after iter.Seq2[string, string]) (changes []Pair) {
	old := maps.Collect(before)
	for name, value := range after {
		if value != old[name] {
			changes = append(changes, Pair{Name: name, Value: value})
		}
	}
	return changes
}
