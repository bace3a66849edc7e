package words

import (
	"regexp"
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
	lower := lowerCase(text)
	hidden := make([]bool, len(text))
	hide := func(start, end int) {
		for i := start; i < end; i++ {
			hidden[i] = hidden[i] || text[i] != ' ' || i > start && i < end-1
		}
	}
	search := func(private []string, run int) {
		for _, p := range private {
			p = lowerCase(oneLine(p))
			n := min(run, len(p))
			for i := 0; n > 0 && i+n <= len(text); i++ {
				// A very short string also occurs within unrelated words.
				if strings.Contains(p, lower[i:i+n]) &&
					(n >= messageRun || endsWord(text, i) && endsWord(text, i+n)) {
					hide(i, i+n)
				}
			}
		}
	}
	search(secrets, secretRun)
	search(messages, messageRun)
	for _, m := range encoded.FindAllStringIndex(text, -1) {
		if strings.ContainsAny(text[m[0]:m[1]], `0123456789\%&`) {
			hide(m[0], m[1])
		}
	}
	var b strings.Builder
	quoting := false
	for start, end := 0, 0; start < len(text); start = end {
		quoted := hidden[start]
		for end = start + 1; !endsWord(text, end); end++ {
			quoted = quoted || hidden[end]
		}
		if !quoted {
			b.WriteString(text[start:end])
		} else if !quoting {
			b.WriteString("[…]")
		}
		quoting = quoted
	}
	return Cut(b.String(), limit)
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
