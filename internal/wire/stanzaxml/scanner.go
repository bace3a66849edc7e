package stanzaxml

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"
)

// scanner reads the tokens of one stanza in memory. encoding/xml takes several
// times as long and allocates memory for each token. scanner only accepts XML
// that RFC 6120 §11 allows in a stanza. For such XML, encoding/xml returns the
// same tokens (see FuzzParseStanza of package push).
type scanner struct {
	// Space and Local are the name of the current element.
	Space, Local string

	src         string    // the stanza
	kind        tokenKind // of the current token
	pos, depth  int
	selfClosing bool             // the current start tag is also an end tag
	rawText     string           // the current text, before references are replaced
	isCDATA     bool             // rawText is from a CDATA section, and has no references
	openNames   [MaxDepth]string // names in the open start tags, to compare the end tags

	// declarations contains the namespace declarations that apply to the open
	// element, the innermost last.
	declarations    [maxDeclarations]declaration
	numDeclarations int
	// outerDeclarations contains, for each open element, the number of
	// declarations outside this element.
	outerDeclarations [MaxDepth]int

	attrs    [maxAttrs]attr
	numAttrs int
}

type tokenKind uint8

const (
	startToken tokenKind = iota + 1
	textToken
	endToken
)

type attr struct{ name, value string }

// maxDeclarations limits the namespace declarations that apply to an element.
// Real stanzas have fewer than ten.
const maxDeclarations = 32

// maxAttrs limits the attributes of an element. The limit is low, because each
// attribute is compared with all others.
const maxAttrs = 32

type declaration struct{ prefix, uri string }

var (
	errEOF       = errors.New("unexpected end")
	errSyntax    = errors.New("not well-formed")
	errNoStart   = errors.New("it does not start with an element")
	errForbidden = errors.New(
		"comments, processing instructions and document types are forbidden in XMPP",
	)
	errDuplicate = fmt.Errorf("%w: duplicate attribute", errSyntax)
	errReference = fmt.Errorf("%w: a reference that XMPP does not allow", errSyntax)
	errDepth     = fmt.Errorf("%w: elements are nested deeper than %d", ErrLimit, MaxDepth)
	errAttrs     = fmt.Errorf("%w: more than %d attributes", ErrLimit, maxAttrs)
)

// scan reads the next token.
func (s *scanner) scan() error {
	if s.selfClosing {
		s.selfClosing = false
		s.closeElement()
		return nil
	}
	switch rest := s.src[s.pos:]; {
	case rest == "":
		return errEOF
	case rest[0] != '<' && s.depth == 0:
		return fmt.Errorf("%w: text outside of the element", errSyntax)
	case rest[0] != '<':
		return s.readText()
	case strings.HasPrefix(rest, "</"):
		return s.endTag()
	case strings.HasPrefix(rest, "<![CDATA[") && s.depth > 0:
		return s.cdataSection()
	case strings.HasPrefix(rest, "<!"), strings.HasPrefix(rest, "<?"):
		return errForbidden
	}
	return s.startTag()
}

// CheckText returns an error if s contains characters that XML forbids.
func CheckText(s string) error {
	for i := 0; i < len(s); {
		b := s[i]
		if b < utf8.RuneSelf {
			if b < ' ' && b != '\t' && b != '\n' && b != '\r' {
				return fmt.Errorf("%w: control character %#x", errSyntax, b)
			}
			i++
			continue
		}
		r, n := utf8.DecodeRuneInString(s[i:])
		if r == utf8.RuneError && n == 1 || r == 0xfffe || r == 0xffff {
			return fmt.Errorf("%w: not UTF-8 text", errSyntax)
		}
		i += n
	}
	return nil
}

func (s *scanner) skipSpace() {
	for s.pos < len(s.src) && isSpace(s.src[s.pos]) {
		s.pos++
	}
}

func isSpace(b byte) bool { return b == ' ' || b == '\t' || b == '\n' || b == '\r' }

// readName reads the name of an element or attribute. It accepts names with
// some characters outside ASCII that XML forbids. This is harmless, because
// package push ignores such names.
func (s *scanner) readName() (string, error) {
	start := s.pos
	for s.pos < len(s.src) && isNameByte(s.src[s.pos]) {
		s.pos++
	}
	name := s.src[start:s.pos]
	first, second, hasPrefix := strings.Cut(name, ":")
	isValid := beginsName(first)
	if hasPrefix {
		isValid = isValid && beginsName(second) && !strings.Contains(second, ":")
	}
	if !isValid {
		return "", fmt.Errorf("%w: missing or invalid name", errSyntax)
	}
	return name, nil
}

// beginsName reports whether a name can begin with the first byte of s.
func beginsName(s string) bool { return s != "" && isNameStart(s[0]) }

func isNameStart(b byte) bool {
	return 'a' <= b && b <= 'z' || 'A' <= b && b <= 'Z' || b == '_' || b >= utf8.RuneSelf
}

func isNameByte(b byte) bool {
	return isNameStart(b) || '0' <= b && b <= '9' || b == '-' || b == '.' || b == ':'
}

func (s *scanner) startTag() error {
	s.pos++
	name, err := s.readName()
	if err != nil {
		return err
	}
	d := s.depth
	if d >= MaxDepth {
		return errDepth
	}
	s.openNames[d] = name
	s.outerDeclarations[d] = s.numDeclarations
	if err := s.readAttrs(); err != nil {
		return err
	}
	if s.Space, s.Local, err = s.resolve(name); err != nil {
		return err
	}
	for _, a := range s.attrs[:s.numAttrs] {
		if strings.IndexByte(a.name, ':') >= 0 && !strings.HasPrefix(a.name, "xmlns:") {
			if _, _, err := s.resolve(a.name); err != nil {
				return err
			}
		}
	}
	if s.src[s.pos] == '/' {
		s.pos++
		if s.pos >= len(s.src) {
			return errEOF
		}
		if s.src[s.pos] != '>' {
			return fmt.Errorf("%w: a misplaced / in a tag", errSyntax)
		}
		s.selfClosing = true
	}
	s.pos++
	s.depth++
	s.kind = startToken
	return nil
}

// readAttrs reads the attributes of a start tag, up to its "/" or ">".
func (s *scanner) readAttrs() error {
	s.numAttrs = 0
	for {
		before := s.pos
		s.skipSpace()
		if s.pos >= len(s.src) {
			return errEOF
		}
		if b := s.src[s.pos]; b == '>' || b == '/' {
			return nil
		}
		if s.pos == before {
			return fmt.Errorf("%w: no space between attributes", errSyntax)
		}
		a, err := s.readAttr()
		if err != nil {
			return err
		}
		if err := s.addAttr(a); err != nil {
			return err
		}
	}
}

// addAttr adds an attribute or a namespace declaration.
func (s *scanner) addAttr(a attr) error {
	for _, o := range s.attrs[:s.numAttrs] {
		if o.name == a.name {
			return errDuplicate
		}
	}
	if s.numAttrs == maxAttrs {
		return errAttrs
	}
	s.attrs[s.numAttrs] = a
	s.numAttrs++
	if a.name != "xmlns" && !strings.HasPrefix(a.name, "xmlns:") {
		return nil
	}
	if s.numDeclarations == maxDeclarations {
		return fmt.Errorf("more than %d namespace declarations", maxDeclarations)
	}
	prefix := strings.TrimPrefix(strings.TrimPrefix(a.name, "xmlns"), ":")
	if prefix != "" && a.value == "" {
		return fmt.Errorf("%w: a prefix without a namespace", errSyntax)
	}
	if prefix == "xmlns" || prefix == "xml" && a.value != xmlNS {
		return fmt.Errorf("%w: a prefix that is reserved", errSyntax)
	}
	s.declarations[s.numDeclarations] = declaration{prefix, a.value}
	s.numDeclarations++
	return nil
}

// closeElement ends the innermost open element.
func (s *scanner) closeElement() {
	s.depth--
	s.numDeclarations = s.outerDeclarations[s.depth]
	s.kind = endToken
}

// resolve returns the namespace and the local part of a name.
func (s *scanner) resolve(name string) (space, local string, err error) {
	prefix, local, ok := strings.Cut(name, ":")
	if !ok {
		prefix, local = "", name
	}
	for i := s.numDeclarations - 1; i >= 0; i-- {
		if s.declarations[i].prefix == prefix {
			return s.declarations[i].uri, local, nil
		}
	}
	switch prefix {
	case "":
		return "", local, nil
	case "xml":
		return xmlNS, local, nil
	}
	return "", "", fmt.Errorf("%w: prefix %.40q is not declared", errSyntax, prefix)
}

func (s *scanner) readAttr() (attr, error) {
	name, err := s.readName()
	if err != nil {
		return attr{}, err
	}
	s.skipSpace()
	if s.pos >= len(s.src) || s.src[s.pos] != '=' {
		return attr{}, fmt.Errorf("%w: an attribute without a value", errSyntax)
	}
	s.pos++
	s.skipSpace()
	if s.pos >= len(s.src) {
		return attr{}, errEOF
	}
	q := s.src[s.pos]
	if q != '"' && q != '\'' {
		return attr{}, fmt.Errorf("%w: an attribute's value without quotes", errSyntax)
	}
	end := strings.IndexByte(s.src[s.pos+1:], q)
	if end < 0 {
		return attr{}, errEOF
	}
	raw := s.src[s.pos+1 : s.pos+1+end]
	if strings.IndexByte(raw, '<') >= 0 {
		return attr{}, fmt.Errorf("%w: < in an attribute's value", errSyntax)
	}
	value, err := unescape(raw, true)
	if err != nil {
		return attr{}, err
	}
	s.pos += end + 2
	return attr{name, value}, nil
}

func (s *scanner) endTag() error {
	if s.depth == 0 {
		return fmt.Errorf("%w: an end tag without a start tag", errSyntax)
	}
	s.pos += 2
	name, err := s.readName()
	if err != nil {
		return err
	}
	if name != s.openNames[s.depth-1] {
		return fmt.Errorf("%w: <%.40s> ends as </%.40s>", errSyntax, s.openNames[s.depth-1], name)
	}
	s.skipSpace()
	if s.pos >= len(s.src) {
		return errEOF
	}
	if s.src[s.pos] != '>' {
		return fmt.Errorf("%w: an end tag with more than a name", errSyntax)
	}
	s.pos++
	s.closeElement()
	return nil
}

func (s *scanner) readText() error {
	end := strings.IndexByte(s.src[s.pos:], '<')
	if end < 0 {
		return errEOF
	}
	raw := s.src[s.pos : s.pos+end]
	if strings.Contains(raw, "]]>") {
		return fmt.Errorf("%w: ]]> in text", errSyntax)
	}
	if _, err := unescape(raw, false); err != nil {
		return err
	}
	s.kind = textToken
	s.rawText = raw
	s.isCDATA = false
	s.pos += end
	return nil
}

func (s *scanner) cdataSection() error {
	start := s.pos + len("<![CDATA[")
	end := strings.Index(s.src[start:], "]]>")
	if end < 0 {
		return errEOF
	}
	s.kind = textToken
	s.rawText = s.src[start : start+end]
	s.isCDATA = true
	s.pos = start + end + len("]]>")
	return nil
}

// normalizeNewlines normalizes the ends of lines as XML requires.
func normalizeNewlines(s string) string {
	if strings.IndexByte(s, '\r') < 0 {
		return s
	}
	return strings.ReplaceAll(strings.ReplaceAll(s, "\r\n", "\n"), "\r", "\n")
}

// unescape checks the references in s, such as &amp;. If replace is set, it
// returns s with the references replaced by their characters.
func unescape(s string, replace bool) (string, error) {
	if replace {
		s = normalizeNewlines(s)
	}
	amp := strings.IndexByte(s, '&')
	if amp < 0 {
		return s, nil
	}
	var b strings.Builder
	for {
		if replace {
			b.WriteString(s[:amp])
		}
		s = s[amp+1:]
		semi := strings.IndexByte(s[:min(len(s), 12)], ';')
		if semi < 0 {
			return "", fmt.Errorf("%w: an & that is not a reference", errSyntax)
		}
		r, err := reference(s[:semi])
		if err != nil {
			return "", err
		}
		if replace {
			b.WriteRune(r)
		}
		s = s[semi+1:]
		if amp = strings.IndexByte(s, '&'); amp < 0 {
			if replace {
				b.WriteString(s)
			}
			return b.String(), nil
		}
	}
}

// reference returns the character for the text between & and a semicolon.
func reference(name string) (rune, error) {
	switch name {
	case "amp":
		return '&', nil
	case "lt":
		return '<', nil
	case "gt":
		return '>', nil
	case "quot":
		return '"', nil
	case "apos":
		return '\'', nil
	}
	digits, ok := strings.CutPrefix(name, "#")
	if !ok {
		return 0, errReference
	}
	base := 10
	if hex, isHex := strings.CutPrefix(digits, "x"); isHex {
		digits = hex
		base = 16
	}
	n, err := strconv.ParseUint(digits, base, 31)
	if err != nil || !isXMLChar(rune(n)) {
		return 0, errReference
	}
	return rune(n), nil
}

// isXMLChar reports whether XML can contain r (XML 1.0 §2.2).
func isXMLChar(r rune) bool {
	if r < ' ' {
		return r == '\t' || r == '\n' || r == '\r'
	}
	return utf8.ValidRune(r) && r != 0xfffe && r != 0xffff
}
