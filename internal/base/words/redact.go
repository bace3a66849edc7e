package words

import (
	"encoding/json"
	"encoding/xml"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// This file makes the text of another program safe to show to an operator.

// A text that has this many consecutive bytes in common with a secret or a
// message quotes it. The quotation can be shortened or contain escapes, so a
// search for the whole string would miss it.
const (
	secretRun  = 8
	messageRun = 4
)

// encoded matches what can be a quotation in another form: escapes of JSON,
// URLs and XML, and long strings that contain a digit, such as base64.
var encoded = regexp.MustCompile(`\\u[[:xdigit:]]{4}|%[[:xdigit:]]{2}|&#\w+;|[\w+-]{20,}`)

// Redact returns text as one line of printable characters, with "[…]" for each
// quotation of the secrets or messages. It replaces whole words, and ignores
// case. The result has about limit bytes at most.
func Redact(text string, limit int, secrets, messages []string) string {
	// Look past the limit, to recognise a quotation that begins just before it.
	text = oneLine(Cut(text, 4*limit))
	r := redaction{text: text, lower: lowerCase(text), hidden: make([]bool, len(text))}
	for _, secret := range secrets {
		r.hideQuotations(secret, secretRun)
	}
	for _, message := range messages {
		r.hideQuotations(message, messageRun)
	}
	for _, m := range encoded.FindAllStringIndex(text, -1) {
		if strings.ContainsAny(text[m[0]:m[1]], `0123456789\%&`) {
			r.hide(m[0], m[1])
		}
	}
	return Cut(r.result(), limit)
}

// Quotes reports whether text contains the beginning of private, as it is or
// with the escapes of Go, JSON, XML or URLs. A very short string never counts.
func Quotes(text, private string) bool {
	start := Prefix(private, 16)
	if len(start) < messageRun {
		return false
	}
	inGo := strconv.Quote(start)
	inJSON, _ := json.Marshal(start) // never fails for a string
	var inXML strings.Builder
	_ = xml.EscapeText(&inXML, []byte(start)) // a Builder never fails
	forms := []string{
		start,
		inGo[1 : len(inGo)-1],
		string(inJSON[1 : len(inJSON)-1]),
		inXML.String(),
		url.QueryEscape(start),
	}
	return slices.ContainsFunc(forms, func(f string) bool { return strings.Contains(text, f) })
}

// redaction is a text in which some bytes are marked as hidden.
type redaction struct {
	text   string
	lower  string // text in lower case, with the same length
	hidden []bool // one for each byte
}

// hide marks a part of the text, except for spaces at its ends.
func (r *redaction) hide(start, end int) {
	for i := start; i < end; i++ {
		isInner := i > start && i < end-1
		if r.text[i] != ' ' || isInner {
			r.hidden[i] = true
		}
	}
}

// hideQuotations hides each part of the text that also occurs in private. The
// argument run is the least length of such a part, in bytes.
func (r *redaction) hideQuotations(private string, run int) {
	private = lowerCase(oneLine(private))
	n := min(run, len(private))
	if n == 0 {
		return
	}
	for i := 0; i+n <= len(r.text); i++ {
		if !strings.Contains(private, r.lower[i:i+n]) {
			continue
		}
		// A very short string also occurs within unrelated words.
		if n >= messageRun || endsWord(r.text, i) && endsWord(r.text, i+n) {
			r.hide(i, i+n)
		}
	}
}

// result returns the text with one "[…]" for each series of words that have a
// hidden byte.
func (r *redaction) result() string {
	var b strings.Builder
	afterHidden := false
	for start := 0; start < len(r.text); {
		end := start + 1
		for !endsWord(r.text, end) {
			end++
		}
		isHidden := slices.Contains(r.hidden[start:end], true)
		if !isHidden {
			b.WriteString(r.text[start:end])
		} else if !afterHidden {
			b.WriteString("[…]")
		}
		afterHidden = isHidden
		start = end
	}
	return b.String()
}

// oneLine replaces each run of spaces and unprintable characters by one space.
func oneLine(s string) string {
	return strings.Join(strings.FieldsFunc(s, func(r rune) bool {
		return r == ' ' || r == utf8.RuneError || !unicode.IsPrint(r)
	}), " ")
}

// lowerCase returns s in lower case, except for characters whose length would
// change.
func lowerCase(s string) string {
	return strings.Map(func(r rune) rune {
		if l := unicode.ToLower(r); utf8.RuneLen(l) == utf8.RuneLen(r) {
			return l
		}
		return r
	}, s)
}

// endsWord reports whether a word can begin or end at the index i of text.
func endsWord(text string, i int) bool {
	before, _ := utf8.DecodeLastRuneInString(text[:i])
	after, _ := utf8.DecodeRuneInString(text[i:])
	return i == len(text) || utf8.RuneStart(text[i]) && isBoundary(before, after)
}
