// Package addr handles JIDs as strings. It converts them to their prepared
// form, in which equal JIDs are equal strings (RFC 7622), and returns their
// parts.
package addr

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push/internal/base/words"
)

// Prepared returns a copy of a JID in prepared form. It is fast for JIDs in
// lower-case ASCII.
func Prepared(s string) (string, error) {
	p, err := Parse(s)
	return strings.Clone(p), err
}

// Parse returns a JID in prepared form. If s is already prepared, Parse returns
// s itself.
//
// A resource that cannot be prepared is kept as it is, if it is text. Package
// jid refuses characters that are newer than its tables, such as recent emoji,
// but servers with other tables route them (RFC 7622 §3.4, RFC 6122 §2.4).
func Parse(s string) (string, error) {
	if s == "" || isPrepared(s) {
		return s, nil
	}
	j, err := jid.Parse(s)
	if err != nil {
		if bare, resource, _ := strings.Cut(s, "/"); bare != "" && isResourceText(resource) {
			if bare, err := Parse(bare); err == nil {
				return bare + "/" + resource, nil
			}
		}
		return "", fmt.Errorf("%q is not a JID: %w", words.Cut(s, 100), err)
	}
	p := j.String()
	// The parser removes only one dot at a time from "a..".
	if again, err := jid.Parse(p); err != nil || again.String() != p {
		return "", fmt.Errorf(
			"%q is not a JID: its prepared form is not that of itself", words.Cut(s, 100),
		)
	}
	return p, nil
}

// isResourceText reports whether s has the length of a resource, and is text
// without control characters.
func isResourceText(s string) bool {
	if s == "" || len(s) > 1023 || !utf8.ValidString(s) {
		return false
	}
	return !strings.ContainsFunc(s, func(r rune) bool {
		return unicode.IsControl(r) || r == 0xfffe || r == 0xffff
	})
}

// Routed is like Prepared, for an address that a server has already accepted.
// It also accepts two kinds of addresses that RFC 7622 forbids and servers
// still route: local parts with symbols (RFC 6122 §A.5), and domains with
// underscores or misplaced hyphens. Their bare part is only changed to lower
// case.
func Routed(s string) (string, error) {
	p, err := Prepared(s)
	if err == nil {
		return p, nil
	}
	if p, ok := lowerIfRouted(s); ok {
		return p, nil
	}
	return "", err
}

// lowerIfRouted implements Routed for an address that Parse has refused.
func lowerIfRouted(s string) (lower string, ok bool) {
	bare, resource, hasResource := strings.Cut(s, "/")
	local, domain, hasLocal := strings.Cut(bare, "@")
	if !hasLocal {
		domain = local
	}
	if hasLocal && !isRoutedPart(local, localByte) {
		return "", false
	}
	if !isRoutedPart(domain, domainByte) || slices.Contains(strings.Split(domain, "."), "") {
		return "", false
	}
	if hasResource && !isResourceText(resource) {
		return "", false
	}
	return strings.Clone(strings.ToLower(bare) + s[len(bare):]), true
}

// isRoutedPart reports whether servers route a local part or a domain. The
// argument flag is localByte for a local part, and domainByte for a domain.
func isRoutedPart(part string, flag uint8) bool {
	isForbidden := func(r rune) bool {
		if r >= utf8.RuneSelf {
			return unicode.IsSpace(r)
		}
		return r != '_' && byteFlags[unicode.ToLower(r)]&flag == 0
	}
	return isResourceText(part) && !strings.ContainsFunc(part, isForbidden)
}

// PreparedAll returns the JIDs of a list in prepared form. It omits invalid
// JIDs, but keeps the origins of Web Push services.
func PreparedAll(list []string) (all []string) {
	for _, s := range list {
		if strings.HasPrefix(s, "https://") {
			origin := strings.ToLower(strings.TrimSuffix(s, "/"))
			all = append(all, strings.TrimSuffix(origin, ":443"))
		} else if p, err := Prepared(s); err == nil && p != "" {
			all = append(all, p)
		}
	}
	return all
}

// Spelled returns a JID in prepared form, so that it can be compared with
// others. If s is already prepared or is not a JID, Spelled returns s itself.
func Spelled(s string) string {
	if s == "" || isPlain(s) {
		return s
	}
	if p, err := Parse(s); err == nil {
		return p
	}
	if p, ok := lowerIfRouted(s); ok {
		return p
	}
	return s
}

// maxKept is more than the length of any result of Routed, in bytes.
const maxKept = 4096

// Kept is like Spelled, for an unchecked address that a queue or an event will
// contain. It cuts off a text that is too long for an address. The result then
// ends with an ellipsis, so that it cannot be somebody else's address.
func Kept(s string) string { return words.Cut(Spelled(s), maxKept) }

// isPlain is a quick check that recognises most prepared JIDs. If it returns
// true, s is certainly in prepared form. This is the case if s is ASCII, and
// the part before the resource has no capital letter, no final dot, and no
// character with a lower code than the dot. Such characters include the hyphen,
// which can belong to an A-label that is not in prepared form. isPlain checks
// eight bytes at a time.
func isPlain(s string) bool {
	const ones, tops = 0x0101010101010101, 0x8080808080808080
	word := func(i int) uint64 {
		b := s[i : i+8]
		return uint64(b[0]) | uint64(b[1])<<8 | uint64(b[2])<<16 | uint64(b[3])<<24 |
			uint64(b[4])<<32 | uint64(b[5])<<40 | uint64(b[6])<<48 | uint64(b[7])<<56
	}
	bare := strings.IndexByte(s, '/')
	if bare < 0 {
		bare = len(s)
	}
	if bare < 8 || s[bare-1] == '.' {
		return false
	}
	// The top bit of a byte in odd is set if a byte of s fails the check.
	odd := uint64(0)
	for i := 0; i < bare; i += 8 {
		w := word(min(i, bare-8))
		capitals := (w + ones*(0x80-'A')) &^ (w + ones*(0x7f-'Z'))
		odd |= w | capitals | ^(w + ones*(0x80-'.'))
	}
	for i := bare; i < len(s); i += 8 {
		odd |= word(min(i, len(s)-8))
	}
	return odd&tops == 0
}

// SpelledResource is like Spelled, but for a resource alone, such as a nickname
// in a room.
func SpelledResource(s string) string {
	if isPreparedResource(s) {
		return s
	}
	return Resource(Spelled("a/" + s))
}

// Same reports whether two JIDs have the same prepared form. In a loop over the
// parts of a stanza, use a Matcher instead.
func Same(a, b string) bool { return a == b || Spelled(a) == Spelled(b) }

// A Matcher compares one JID with many others, and prepares it at most once.
// Otherwise a stanza with a long address and many children would cost the
// product of the two. A Matcher is not safe for simultaneous use.
type Matcher struct {
	JID     string // must not change after the first call of Matches
	spelled string // Spelled(JID), or "" until it is needed
}

// Matches returns Same(m.JID, other).
func (m *Matcher) Matches(other string) bool {
	if other == m.JID {
		return true
	}
	if m.spelled == "" {
		m.spelled = Spelled(m.JID)
	}
	return Spelled(other) == m.spelled
}

// These flags describe a byte of a JID. The first three say which parts of a
// prepared JID can contain the byte.
const (
	localByte = 1 << iota
	domainByte
	resourceByte
	// separatorByte is set for the dot and the hyphen. isPrepared returns false
	// for a domain with two adjacent separators, or with a separator at its
	// start or end, so that the parser checks it.
	separatorByte
	// otherByte is set for bytes that end a part or are not ASCII.
	otherByte
)

// byteFlags contains the flags of each byte.
var byteFlags = func() (t [256]uint8) {
	for b := range t {
		switch {
		case b == '@', b == '/':
			t[b] = resourceByte | otherByte
		case b >= utf8.RuneSelf:
			t[b] = otherByte
		case 'a' <= b && b <= 'z', '0' <= b && b <= '9':
			t[b] = localByte | domainByte | resourceByte
		case b == '.', b == '-':
			t[b] = localByte | domainByte | resourceByte | separatorByte
		case strings.IndexByte("!#$%()*+,;=?[\\]^_`{|}~", byte(b)) >= 0: // RFC 7622 §3.3
			t[b] = localByte | resourceByte
		case b >= ' ' && b < 0x7f:
			t[b] = resourceByte
		}
	}
	return t
}()

// These tables contain letters outside ASCII that prepared JIDs can contain.
// The tables are not complete. JIDs with other letters are checked by the
// parser.
var (
	// nameLetters contains letters of the local part and the domain.
	nameLetters = &unicode.RangeTable{LatinOffset: 2, R16: []unicode.Range16{
		{0xdf, 0xf6, 1}, {0xf8, 0xff, 1}, {0x101, 0x131, 2}, {0x135, 0x137, 2}, {0x13a, 0x13e, 2},
		{0x142, 0x148, 2},
		{0x14b, 0x177, 2}, {0x17a, 0x17e, 2}, {0x3ac, 0x3ce, 1}, {0x430, 0x45f, 1},
		{0x3041, 0x3096, 1}, {0x30a1, 0x30fa, 1},
		{0x4e00, 0x9fff, 1}, {0xac00, 0xd7a3, 1},
	}}
	// resourceLetters contains letters of the resource.
	resourceLetters = &unicode.RangeTable{LatinOffset: 1, R16: []unicode.Range16{
		{0xb8, 0xff, 1}, {0x100, 0x2ff, 1}, {0x38e, 0x3a1, 1}, {0x3a3, 0x482, 1},
		{0x2010, 0x2027, 1}, {0x3041, 0x3096, 1},
		{0x30a1, 0x30fa, 1}, {0x4e00, 0x9fff, 1}, {0xac00, 0xd7a3, 1},
	}}
)

// isPrepared reports whether s is certainly a JID in prepared form. It returns
// false for some prepared JIDs.
func isPrepared(s string) bool {
	if len(s) > 1023 {
		return false
	}
	allowedParts := uint8(localByte | domainByte) // what the bytes so far can be part of
	last := uint8(separatorByte)                  // the flags of the previous byte
	adjacent := uint8(0)                          // the flags that two bytes in a row have had
	hasLocal := false
	i := 0
	for i < len(s) && s[i] != '/' {
		k := byteFlags[s[i]]
		if k&otherByte == 0 {
			allowedParts &= k
			adjacent |= k & last
			last = k
			i++
			continue
		}
		if s[i] == '@' {
			if hasLocal || i == 0 || allowedParts&localByte == 0 {
				return false
			}
			hasLocal = true
			allowedParts = domainByte // the domain begins here
			last = separatorByte
			adjacent = 0
			i++
			continue
		}
		r, n := utf8.DecodeRuneInString(s[i:])
		if !unicode.Is(nameLetters, r) {
			return false
		}
		last = 0
		i += n
	}
	if allowedParts&domainByte == 0 || (adjacent|last)&separatorByte != 0 {
		return false
	}
	return i == len(s) || i+1 < len(s) && isPreparedResource(s[i+1:])
}

func isPreparedResource(s string) bool {
	for i := 0; i < len(s); i++ {
		if b := s[i]; b < utf8.RuneSelf {
			if byteFlags[b]&resourceByte == 0 {
				return false
			}
			continue
		}
		r, n := utf8.DecodeRuneInString(s[i:])
		if !unicode.Is(resourceLetters, r) {
			return false
		}
		i += n - 1
	}
	return true
}

// Bare returns a JID without its resource.
func Bare(s string) string {
	bare, _, _ := strings.Cut(s, "/")
	return bare
}

// Resource returns the resource of a JID, or "".
func Resource(s string) string {
	_, r, _ := strings.Cut(s, "/")
	return r
}

// Domain returns the domain of a bare JID.
func Domain(account string) string {
	for i := range len(account) {
		if account[i] == '@' {
			return account[i+1:]
		}
	}
	return account
}

// IsServer reports whether an address has a domain, but no local part.
func IsServer(address string) bool { return address != "" && !strings.Contains(Bare(address), "@") }

// FromURI returns the address in an xmpp URI (RFC 5122), or "".
func FromURI(uri string) string {
	const scheme = "xmpp:"
	if len(uri) < len(scheme) || !strings.EqualFold(uri[:len(scheme)], scheme) {
		return ""
	}
	uri = uri[len(scheme):]
	if i := strings.IndexAny(uri, "?#"); i >= 0 {
		uri = uri[:i]
	}
	if strings.HasPrefix(uri, "//") { // skip the authority, which is the account to use
		if _, rest, ok := strings.Cut(uri[2:], "/"); ok {
			uri = rest
		}
	}
	address, err := url.PathUnescape(uri)
	if err != nil {
		return ""
	}
	return address
}

// IsMisspelled reports whether the name of an account is clearly not a bare JID
// in prepared form. It allocates nothing.
func IsMisspelled(account string) bool {
	hasDomain := false
	for _, r := range account {
		switch {
		case 'a' <= r && r <= 'z':
		case r == '@':
			hasDomain = true
		case r == '/', r <= ' ', unicode.IsUpper(r):
			return true
		}
	}
	return !hasDomain || strings.HasSuffix(account, ".")
}

// RoutedOrEmpty returns an address in prepared form, or "" if it is invalid.
func RoutedOrEmpty(address string) string {
	prepared, err := Routed(address)
	if err != nil {
		return ""
	}
	return prepared
}

// IsUserOfDomain reports whether the address of a push service is that of a
// user of the account's domain. The server would send that user the client's
// texts in its own name.
func IsUserOfDomain(service, account string) bool {
	_, domain, ok := strings.Cut(Bare(service), "@")
	return ok && Same(domain, Domain(account))
}
