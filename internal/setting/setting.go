// Package setting finds the fields of a struct by name, and reads and writes
// their values as people write them in configuration files.
package setting

import (
	"errors"
	"fmt"
	"iter"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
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
	nearest, least := "", math.MaxInt
	for field, v := range Fields(p) {
		have := fold(field)
		if have == want {
			return field, v, nil
		}
		// Prefer a name that contains the other, as IncludeBody does "body".
		d := distance(have, want)
		if !strings.Contains(have, want) && !strings.Contains(want, have) {
			d *= 3
		}
		if d < least {
			nearest, least = field, d
		}
	}
	return "", reflect.Value{}, fmt.Errorf("unknown setting %.64q; the nearest is %s", name, nearest)
}

// distance returns the Levenshtein distance of a and b.
func distance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0]++
		for j := range len(b) {
			if a[i] != b[j] {
				diagonal++
			}
			diagonal, row[j+1] = row[j+1], min(diagonal, row[j]+1, row[j+1]+1)
		}
	}
	return row[len(b)]
}

// IsDefault reports whether text asks for the default.
func IsDefault(text string) bool {
	text = strings.TrimSpace(text)
	return text == "" || strings.EqualFold(text, "default")
}

// Parse sets f, which is a string, bool, int or time.Duration, to the value of
// text. The default is the zero value. The result off is set if text turns a
// number or duration off; f is then zero or negative. The text of an error
// continues a sentence that begins with the name of the setting.
func Parse(f reflect.Value, text string) (off bool, err error) {
	word := strings.ToLower(strings.TrimSpace(text))
	no := slices.Contains([]string{"off", "no", "false", "0"}, word)
	var n int64
	switch {
	case f.Kind() == reflect.String:
		f.SetString(text)
		return false, nil
	case no || IsDefault(word):
		f.SetZero()
		return no && f.CanInt(), nil
	case f.Kind() == reflect.Bool:
		if !slices.Contains([]string{"on", "yes", "true", "1"}, word) {
			return false, fmt.Errorf("must be yes or no, not %.64q", text)
		}
		f.SetBool(true)
		return false, nil
	case f.Kind() == reflect.Int:
		if n, err = strconv.ParseInt(word, 10, strconv.IntSize); err != nil {
			return false, fmt.Errorf("must be a whole number, not %.64q", text)
		}
	default:
		d, ok := parseDuration(word)
		if n = int64(d); !ok {
			return false, fmt.Errorf("must be a duration with a unit, such as 30s, 5m, 12h or 3d, "+
				"not %.64q", text)
		}
	}
	f.SetInt(n)
	return n <= 0, nil
}

const day = 24 * time.Hour

var (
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
	for more := true; more; more = text != "" {
		m := durationPart.FindStringSubmatch(text)
		if m == nil {
			return 0, false
		}
		text = text[len(m[0]):]
		unit, factor := m[2], time.Duration(1)
		if long, ok := longUnits[strings.TrimSuffix(unit, "s")]; ok {
			unit, factor = "ms", long/time.Millisecond
		}
		d, err := time.ParseDuration(m[1] + unit)
		if err != nil || d > (math.MaxInt64-sum)/factor {
			return 0, false
		}
		sum += d * factor
	}
	if negative {
		sum = -sum
	}
	return sum, true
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
type Pair struct{ Name, Value string }

// maxDepth limits the nesting of maps. Some libraries nest a map for each label
// of a domain.
const maxDepth = 32

// Flatten returns the values of nested maps as text. It joins their keys with
// dots. The result is sorted, with a name before the names that continue it.
func Flatten(m map[string]any) ([]Pair, error) {
	pairs, err := appendPairs(nil, "", reflect.ValueOf(m), 0)
	slices.SortFunc(pairs, func(a, b Pair) int {
		return strings.Compare(fold(a.Name)+" "+a.Name, fold(b.Name)+" "+b.Name)
	})
	return pairs, err
}

func appendPairs(pairs []Pair, name string, v reflect.Value, depth int) (_ []Pair, err error) {
	if depth > maxDepth {
		return nil, errors.New("the settings are nested too deeply")
	}
	text := ""
	switch v.Kind() {
	case reflect.Invalid: // nil
	case reflect.Interface, reflect.Pointer:
		return appendPairs(pairs, name, v.Elem(), depth+1)
	case reflect.Map:
		for key, value := range v.Seq2() {
			key := strings.TrimPrefix(fmt.Sprint(name, ".", key), ".")
			if pairs, err = appendPairs(pairs, key, value, depth+1); err != nil {
				return nil, err
			}
		}
		return pairs, nil
	case reflect.Slice:
		items := make([]string, v.Len())
		for i := range items {
			var ok bool
			if items[i], ok = v.Index(i).Interface().(string); !ok {
				return nil, fmt.Errorf("the list %.64q must contain only text", name)
			}
		}
		text = strings.Join(items, ",")
	case reflect.Float32, reflect.Float64:
		text = strconv.FormatFloat(v.Float(), 'f', -1, 64)
	default:
		text = fmt.Sprint(v)
	}
	return append(pairs, Pair{name, text}), nil
}
