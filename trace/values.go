package trace

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/big"
	"strings"
)

// objectReader reads a JSON array of objects, or objects that span several
// lines. It returns each object on a line of its own.
type objectReader struct {
	in      *objectLimiter
	dec     *json.Decoder
	array   bool         // whether the input is an array
	opened  bool         // set when the start of the array was read
	count   int          // number of the current object, from 1
	objects bytes.Buffer // lines that Read has not returned yet
	err     error        // error to return when objects is empty
}

// objectLimiter is a reader that returns errTooLong if an object is too long.
type objectLimiter struct {
	r         *bufio.Reader
	remaining int // number of bytes that can still be read for this object
}

var errTooLong = fmt.Errorf("longer than %d MiB", MaxLine>>20)

func (l *objectLimiter) Read(p []byte) (int, error) {
	if l.remaining <= 0 {
		return 0, errTooLong
	}
	n, err := l.r.Read(p[:min(len(p), l.remaining)])
	l.remaining -= n
	return n, err
}

func newObjectReader(r *bufio.Reader, array bool) *objectReader {
	v := &objectReader{in: &objectLimiter{r, 2 * MaxLine}, array: array}
	v.dec = json.NewDecoder(v.in)
	return v
}

func (v *objectReader) Read(p []byte) (int, error) {
	for v.objects.Len() == 0 {
		if v.err == nil {
			v.err = v.next()
		}
		if v.err != nil {
			return 0, v.err
		}
	}
	return v.objects.Read(p)
}

// next appends the next object to v.objects, on a line of its own.
func (v *objectReader) next() error {
	v.count++
	v.in.remaining = 2 * MaxLine
	if v.array && !v.opened {
		if _, err := v.dec.Token(); err != nil {
			return &Error{1, errors.New("not JSON")}
		}
		v.opened = true
	}
	if v.array && !v.dec.More() {
		if _, err := v.dec.Token(); err != nil {
			return &Error{v.count, errors.New("incomplete: the array is not closed")}
		}
		return io.EOF
	}
	var raw json.RawMessage
	err := v.dec.Decode(&raw)
	switch {
	case errors.Is(err, io.EOF) && !v.array:
		return io.EOF
	case errors.Is(err, errTooLong) || len(raw) > MaxLine:
		return &Error{v.count, errTooLong}
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return &Error{v.count, errors.New("incomplete: the data ends in the middle of an object")}
	case err != nil:
		return &Error{v.count, withoutText(err)}
	}
	if err := json.Compact(&v.objects, raw); err != nil {
		return &Error{v.count, withoutText(err)}
	}
	v.objects.WriteByte('\n')
	return nil
}

// withoutText replaces a JSON syntax error by one that contains the position
// but no part of the text. It returns all other errors unchanged.
func withoutText(err error) error {
	var s *json.SyntaxError
	if errors.As(err, &s) {
		return fmt.Errorf("invalid JSON from character %d on", s.Offset)
	}
	return err
}

var (
	// integerFields contains the fields of a line whose values are integers.
	integerFields = wordSet(`at ns number count unread try events started enabled
		errors refusals failing succeeded disabled match lines after`)
	// booleanFields contains the fields of a line whose values are booleans.
	booleanFields = wordSet(`held archived notify missing important away
		superseded hibernated extended`)
	// policyTexts contains the fields of a policy whose values are text. All
	// other fields of a policy are integers or booleans.
	policyTexts = wordSet("stand_in contact")
)

func wordSet(s string) map[string]bool {
	m := make(map[string]bool)
	for _, w := range strings.Fields(s) {
		m[w] = true
	}
	return m
}

// correctTypes corrects the types of values in a line. It replaces integers
// written as text ("1000") or with a fraction (1000.0), and booleans written as
// text. Everything else, including the order of fields, stays the same. If
// there is nothing to correct, it returns nil.
func correctTypes(data []byte) []byte {
	c := corrector{data: data, dec: json.NewDecoder(bytes.NewReader(data))}
	c.dec.UseNumber()
	// An error ends the corrections. The caller finds it again.
	_ = c.value(field{}, 0)
	if c.copied == 0 {
		return nil
	}
	return append(c.out, data[c.copied:]...)
}

// corrector implements correctTypes.
type corrector struct {
	data   []byte
	dec    *json.Decoder // reads data
	out    []byte        // the result so far
	copied int           // number of bytes of data that out replaces
}

// field describes the field of an object to which a value belongs.
type field struct {
	name     string
	inPolicy bool
}

// maxDepth limits the nesting of a line, as package json does.
const maxDepth = 10000

// value corrects the next value, with all values inside it.
func (c *corrector) value(f field, depth int) error {
	if depth > maxDepth {
		return errors.New("nested too deeply")
	}
	from := int(c.dec.InputOffset())
	token, err := c.dec.Token()
	if err != nil {
		return err
	}
	switch token := token.(type) {
	case json.Delim:
		return c.elements(f, token == '{', depth+1)
	case string:
		c.replace(from, f.correct(token, true))
	case json.Number:
		c.replace(from, f.correct(token.String(), false))
	}
	return nil
}

// elements corrects the rest of an array or object, which is the value of f.
func (c *corrector) elements(f field, isObject bool, depth int) error {
	for c.dec.More() {
		inner := f
		if isObject {
			key, err := c.dec.Token()
			if err != nil {
				return err
			}
			inner.name, _ = key.(string)
			inner.inPolicy = f.name == "policy"
		}
		if err := c.value(inner, depth); err != nil {
			return err
		}
	}
	_, err := c.dec.Token() // the closing bracket
	return err
}

// replace replaces the last token with text, unless text is empty. The previous
// token has ended at the offset from.
func (c *corrector) replace(from int, text string) {
	if text == "" {
		return
	}
	end := int(c.dec.InputOffset())
	token := bytes.TrimLeft(c.data[from:end], " \t\r\n:,")
	c.out = append(c.out, c.data[c.copied:end-len(token)]...)
	c.out = append(c.out, text...)
	c.copied = end
}

// correct returns the JSON that should stand for a text or a number in the
// field, or "" if the value needs no correction.
func (f field) correct(value string, quoted bool) string {
	isSetting := f.inPolicy && !policyTexts[f.name]
	if isSetting || integerFields[f.name] {
		if whole, ok := wholeNumber(value); ok && (quoted || whole != value) {
			return whole
		}
	}
	if isSetting || booleanFields[f.name] {
		if lower := strings.ToLower(value); lower == "true" || lower == "false" {
			return lower
		}
	}
	return ""
}

// wholeNumber returns s as a JSON integer. If s is not an integer, it returns
// false.
func wholeNumber(s string) (string, bool) {
	s = strings.TrimSpace(s)
	if len(s) == 0 || len(s) > 32 || strings.Trim(s, "+-.0123456789eE") != "" {
		return "", false
	}
	if i := strings.IndexAny(s, "eE"); i >= 0 && len(s)-i > 4 { // 1e999999999 would take long
		return "", false
	}
	f, ok := new(big.Rat).SetString(s)
	if !ok || !f.IsInt() {
		return "", false
	}
	return f.Num().String(), true
}
