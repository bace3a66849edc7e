// Package words searches for words in texts, and prepares texts for people.
package words

import (
	"crypto/sha256"
	"strconv"
	"strings"
	"unicode/utf8"
)

// This file shortens, counts and compares words for the texts that people read.

// Cut returns s if it has at most n bytes. Otherwise it returns the first n
// bytes of s and an ellipsis. It never returns a part of a character.
func Cut(s string, n int) string {
	if len(s) <= n {
		return s
	}
	return Prefix(s, n) + "…"
}

// Prefix is like Cut, but adds no ellipsis.
func Prefix(s string, n int) string {
	if len(s) <= n {
		return s
	}
	for n > 0 && !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n]
}

// Answer returns text without the quoted lines at its start, which would fill a
// banner. A text that has nothing else stays whole. So does a line such as
// ">_<", which has no space after its signs.
//
// Limit: A message's text ends at MaxText, so a longer quotation stays.
func Answer(text string) string {
	if !strings.HasPrefix(text, ">") {
		return text
	}
	start := 0
	for line := range strings.Lines(text) {
		rest := strings.TrimLeft(line, ">")
		isQuoted := rest != line && strings.HasPrefix(rest, " ")
		if !isQuoted && strings.TrimSpace(rest) != "" {
			return text[start:]
		}
		start += len(line)
	}
	return text
}

// Abbreviate removes the middle of a name that has more than n characters.
func Abbreviate(s string, n int) string {
	r := []rune(s)
	if len(r) <= n {
		return s
	}
	return string(r[:n*2/3]) + "…" + string(r[len(r)-n/3+1:])
}

// Checksum returns one byte of a hash of a text. It tells most texts apart, but
// nobody can find a text with it by trying, not even a short code. Whatever is
// stored about a text may depend only on this byte, because several different
// bytes would together reveal a code.
func Checksum(text string) byte {
	h := sha256.New()
	var chunk [256]byte // the conversion of a whole text would allocate
	for text != "" {
		n := copy(chunk[:], text)
		h.Write(chunk[:n])
		text = text[n:]
	}
	return h.Sum(chunk[:0])[0]
}

// Plural returns a number with a noun, such as "1 device" or "2 devices". The
// plural of the noun is needed only if it is not the singular with an s.
func Plural(n int, singular string, irregular ...string) string {
	switch {
	case n == 1:
		return "1 " + singular
	case len(irregular) > 0:
		return strconv.Itoa(n) + " " + irregular[0]
	}
	return strconv.Itoa(n) + " " + singular + "s"
}

// Distance returns the Levenshtein distance of a and b.
func Distance(a, b string) int {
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
			above := row[j+1]
			row[j+1] = min(diagonal, row[j]+1, above+1)
			diagonal = above
		}
	}
	return row[len(b)]
}
