package pushhttp

import (
	"fmt"
	"html/template"
	"strings"
	"unicode"
)

// maxName is the number of characters that are shown of a name.
const maxName = 44

// visible replaces the characters of a name that are invisible or change the
// direction of text by their code points. It keeps at most two combining marks
// for each character. Other people choose the names, and could use such
// characters to hide something.
func visible(s string) string {
	var b strings.Builder
	combining := 0
	for _, r := range s {
		if unicode.In(r, unicode.Mn, unicode.Me) {
			combining++
			if combining <= 2 {
				b.WriteRune(r)
			}
			continue
		}
		combining = 0
		isVisible := unicode.IsGraphic(r) && !unicode.Is(unicode.Zs, r) && !fillers[r]
		if r == ' ' || isVisible {
			b.WriteRune(r)
		} else {
			fmt.Fprintf(&b, "⟨U+%04X⟩", r)
		}
	}
	return b.String()
}

// fillers are letters that are invisible.
var fillers = map[rune]bool{0x115f: true, 0x1160: true, 0x3164: true, 0xffa0: true, 0x2800: true}

// abbreviate removes the middle of a name that has more than n characters.
func abbreviate(s string, n int) string {
	r := []rune(s)
	if len(r) <= n {
		return s
	}
	return string(r[:n*2/3]) + "…" + string(r[len(r)-n/3+1:])
}

// nameHTML returns a name as HTML. The HTML element keeps a name that is
// written from right to left from changing the order of the text around it. If
// the name is shortened, the title contains all of it.
func nameHTML(s string) template.HTML { return nameOf(s, maxName) }

// longNameHTML is like nameHTML, but shows more characters.
func longNameHTML(s string) template.HTML { return nameOf(s, 2*maxName) }

var breaks = strings.NewReplacer("@", "@<wbr>", ".", ".<wbr>")

func nameOf(s string, n int) template.HTML {
	v := visible(s)
	cut := abbreviate(v, n)
	title := ""
	if cut != v {
		title = ` title="` + template.HTMLEscapeString(v) + `"`
	}
	text := template.HTMLEscapeString(cut)
	if len(cut) > 20 { // break lines after @ and dots
		text = breaks.Replace(text)
	}
	return template.HTML(`<bdi` + title + `>` + text + `</bdi>`)
}
