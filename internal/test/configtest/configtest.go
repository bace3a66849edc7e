// Package configtest tests what constructors do with each field of their
// configurations.
package configtest

import (
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Values contains test values for one field. Run converts constants to the
// field's type, and nil to its zero value.
type Values struct {
	// Works lists values that the constructor accepts.
	Works []any
	// Refused lists values for which the constructor returns an error that
	// contains the field's name.
	Refused []any
}

// Least and Most stand for the smallest and the largest number of a field's
// type.
const (
	Least limit = iota
	Most
)

type limit int

// maxRefusalTime limits how long a constructor may take to refuse a value. The
// limit is long enough for a busy machine.
const maxRefusalTime = 10 * time.Second

// Run calls constructor with copies of valid in which one field has another
// value. fields maps the names of fields to their values. It must contain all
// exported fields of C.
//
// For numbers and durations, Run also tries 0, 1, -1, and the largest and the
// smallest number. The constructor must accept these numbers, except those that
// Refused lists.
func Run[C any](t *testing.T, valid C, constructor func(t *testing.T, c C) error,
	fields map[string]Values) {
	t.Helper()
	require.NoError(t, callOpen(t, valid, constructor), "with valid values")
	c := reflect.TypeFor[C]()
	for name := range fields {
		if _, ok := c.FieldByName(name); !ok {
			t.Errorf("%v has no field %s", c, name)
		}
	}
	for _, f := range reflect.VisibleFields(c) {
		if !f.IsExported() || len(f.Index) > 1 {
			continue
		}
		values, ok := fields[f.Name]
		if !ok {
			t.Errorf("%v.%s is not tested: list values that work and values that are refused",
				c, f.Name)
			continue
		}
		var refused []any
		for _, v := range values.Refused {
			refused = append(refused, convertTo(v, f.Type).Interface())
		}
		works := unusualNumbers(f.Type)
		for _, v := range values.Works {
			works = append(works, convertTo(v, f.Type))
		}
		for _, v := range works {
			if slices.ContainsFunc(refused, func(r any) bool {
				return reflect.DeepEqual(r, v.Interface())
			}) {
				continue
			}
			t.Run(subtestName(f.Name, v), func(t *testing.T) {
				assert.NoError(t, callOpen(t, withField(valid, f, v), constructor), "refused")
			})
		}
		for _, r := range refused {
			v := convertTo(r, f.Type)
			t.Run(subtestName(f.Name, v), func(t *testing.T) {
				began := time.Now()
				err := callOpen(t, withField(valid, f, v), constructor)
				switch {
				case err == nil:
					t.Error("not refused")
				case !strings.Contains(err.Error(), f.Name):
					t.Error("the error does not name the field:", err)
				case time.Since(began) > maxRefusalTime:
					t.Error("refused after", time.Since(began))
				}
			})
		}
	}
}

// callOpen calls open. If open panics, it returns an error.
func callOpen[C any](t *testing.T, c C, open func(t *testing.T, c C) error) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic: %v", r)
		}
	}()
	return open(t, c)
}

// withField returns c with another value of the field f.
func withField[C any](c C, f reflect.StructField, v reflect.Value) C {
	reflect.ValueOf(&c).Elem().FieldByIndex(f.Index).Set(v)
	return c
}

// convertTo converts a value to a field's type.
func convertTo(v any, to reflect.Type) reflect.Value {
	if v == nil {
		return reflect.Zero(to)
	}
	most := int64(math.MaxInt64)
	if to.Kind() >= reflect.Int && to.Kind() <= reflect.Int64 {
		most >>= 64 - to.Bits()
	}
	switch v {
	case Least:
		v = -most - 1
	case Most:
		v = most
	}
	return reflect.ValueOf(v).Convert(to)
}

// unusualNumbers returns values that configurations contain by mistake, or to
// turn something off. If t is not a type of numbers, it returns nil.
func unusualNumbers(t reflect.Type) (vs []reflect.Value) {
	if !t.ConvertibleTo(reflect.TypeFor[int64]()) || t.Kind() < reflect.Int ||
		t.Kind() > reflect.Int64 {
		return nil
	}
	for _, n := range []any{0, 1, -1, Most, Least} {
		vs = append(vs, convertTo(n, t))
	}
	return vs
}

func subtestName(field string, v reflect.Value) string {
	return fmt.Sprintf("%s=%.40s", field, fmt.Sprint(v))
}
