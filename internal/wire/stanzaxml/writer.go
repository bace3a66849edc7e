package stanzaxml

import "unicode/utf8"

// AppendAttr appends a space and an attribute.
func AppendAttr(dst []byte, name, value string) []byte {
	dst = append(dst, ' ')
	dst = append(dst, name...)
	return AppendText(dst, `="`, value, `"`)
}

// AppendText appends the escaped text between the XML start and end.
func AppendText(dst []byte, start, text, end string) []byte {
	dst = append(dst, start...)
	dst = AppendEscaped(dst, text)
	return append(dst, end...)
}

// AppendEscaped appends s as XML text or as an attribute value. Characters that
// XML does not allow are replaced by U+FFFD. White space that a parser would
// change is written as a character reference.
func AppendEscaped(dst []byte, s string) []byte {
	plain := 0
	for i := 0; i < len(s); {
		if b := s[i]; b < utf8.RuneSelf {
			if esc := escapes[b]; esc != "" {
				dst = append(dst, s[plain:i]...)
				dst = append(dst, esc...)
				plain = i + 1
			}
			i++
			continue
		}
		r, n := utf8.DecodeRuneInString(s[i:])
		if r == utf8.RuneError || r == 0xfffe || r == 0xffff {
			dst = append(dst, s[plain:i]...)
			dst = append(dst, "\uFFFD"...)
			plain = i + n
		}
		i += n
	}
	return append(dst, s[plain:]...)
}

// escapes contains the replacement of each ASCII character that needs one.
var escapes = func() (e [utf8.RuneSelf]string) {
	for b := range byte(' ') {
		e[b] = "\uFFFD"
	}
	e['<'] = "&lt;"
	e['>'] = "&gt;"
	e['&'] = "&amp;"
	e['"'] = "&#34;"
	e['\''] = "&#39;"
	e['\t'] = "&#x9;"
	e['\n'] = "&#xA;"
	e['\r'] = "&#xD;"
	return e
}()
