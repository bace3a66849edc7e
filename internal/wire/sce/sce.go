// Package sce puts a stanza into an envelope (XEP-0420), which is encrypted as
// a whole. The envelope contains the stanza in a <forwarded/> (XEP-0297). If
// the envelope would be too large, the package removes parts of the stanza.
package sce

import (
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"encoding/xml"
	"errors"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/xmpp-push/push/internal/wire/addr"
	"github.com/xmpp-push/push/internal/wire/stanzaxml"
)

// ErrTooLarge is returned if the stanza does not fit even without its optional
// parts, or if it exceeds the limit of stanzaxml.Growth.
var ErrTooLarge = errors.New("sce: the stanza is too large")

// Stanza is a stanza to be put into an envelope. It is not safe for
// simultaneous use.
type Stanza struct {
	// root is the stanza. For a carbon copy, it is the message inside.
	root *stanzaxml.Element
	// forwarded contains the children of the envelope's <forwarded/>. The first
	// is root, or the carbon copy that contains root.
	forwarded []*stanzaxml.Element
}

// Parse parses a stanza. Its error does not contain any part of the stanza.
func Parse(data []byte) (*Stanza, error) {
	root, err := stanzaxml.ParseElement(data)
	if errors.Is(err, stanzaxml.ErrGrowth) {
		return nil, ErrTooLarge
	}
	if err != nil {
		return nil, err
	}
	if root.GrowsTooMuch() {
		return nil, ErrTooLarge
	}
	return &Stanza{root: root, forwarded: []*stanzaxml.Element{root}}, nil
}

const (
	nsClient   = stanzaxml.NSClient
	nsCarbons  = "urn:xmpp:carbons:2"
	nsDelay    = "urn:xmpp:delay"
	nsFallback = "urn:xmpp:fallback:0"
	nsForward  = "urn:xmpp:forward:0"
	nsJingle   = "urn:xmpp:jingle:1"
	nsOOB      = "jabber:x:oob"
	nsReply    = "urn:xmpp:reply:0"
	nsSFS      = "urn:xmpp:sfs:0"
	nsSIMS     = "urn:xmpp:sims:1"
	nsStanzaID = "urn:xmpp:sid:0"
)

// Address gives the stanza the form in which a session of the account receives
// it. The stanza then has a sender and is addressed to the account. A message
// that the user has sent to somebody else is put into a carbon copy (XEP-0280
// §8). Borogove takes the account from the attribute to, and ignores a stanza
// without it (Push.hx).
//
// The argument account is a bare JID. The argument sender is used if the stanza
// names none. Call Address once, before the other methods.
func (s *Stanza) Address(account, sender string) {
	e := s.root
	if inner := copied(e, account); inner != nil {
		e.SetAttr("from", account)
		e.SetAttr("to", cmp.Or(e.Attr("to"), account))
		s.root = inner
		return
	}
	from := cmp.Or(e.Attr("from"), sender, account)
	to := e.Attr("to")
	e.SetAttr("from", from)
	switch {
	case addr.Same(addr.Bare(to), account):
	case to == "" || !addr.Same(addr.Bare(from), account):
		e.SetAttr("to", account)
	case e.Name.Local == "message":
		forwarded := stanzaxml.NewElement(nsForward, "forwarded", e)
		sent := stanzaxml.NewElement(nsCarbons, "sent", forwarded)
		carbon := stanzaxml.NewElement(nsClient, "message", sent)
		carbon.SetAttr("from", account)
		carbon.SetAttr("to", account)
		carbon.SetAttr("type", cmp.Or(e.Attr("type"), "normal"))
		s.forwarded[0] = carbon
	}
}

// copied returns the message inside e if e is a carbon copy from the account,
// and otherwise nil.
func copied(e *stanzaxml.Element, account string) *stanzaxml.Element {
	if from := e.Attr("from"); from != "" && !addr.Same(from, account) {
		return nil
	}
	carbon := cmp.Or(e.Child(nsCarbons, "received"), e.Child(nsCarbons, "sent"))
	return carbon.Child(nsForward, "forwarded").Child(nsClient, "message")
}

// Add puts the stanza o behind s in the envelope. Envelope does not shorten o.
func (s *Stanza) Add(o *Stanza) { s.forwarded = append(s.forwarded, o.forwarded...) }

// EnsureID gives the stanza a random attribute id if it has none. Borogove
// fails on a message without any ID (ChatMessageBuilder.hx, build).
func (s *Stanza) EnsureID() {
	if s.root.Attr("id") == "" {
		s.root.SetAttr("id", rand.Text())
	}
}

// Identify adds the ID that an archive has assigned to the stanza (XEP-0359).
// archive is the JID of the archive's account or room. Identify removes other
// IDs that claim to be from the same archive.
func (s *Stanza) Identify(archive, id string) {
	by := addr.Matcher{JID: archive}
	s.removeOthers(func(e *stanzaxml.Element) bool {
		return !isStanzaID(e) || !by.Matches(e.Attr("by"))
	})
	stanzaID := stanzaxml.NewElement(nsStanzaID, "stanza-id")
	stanzaID.SetAttr("by", archive)
	stanzaID.SetAttr("id", id)
	s.root.Add(stanzaID)
}

func isStanzaID(e *stanzaxml.Element) bool {
	return e.Name == xml.Name{Space: nsStanzaID, Local: "stanza-id"}
}

// prune removes everything that is more than depth levels below e.
func prune(e *stanzaxml.Element, depth int) {
	if depth == 0 {
		e.Nodes = nil
	}
	for _, child := range e.Children() {
		prune(child, depth-1)
	}
}

// removeOthers removes the children for which keep returns false. It also
// removes all text between the children.
func (s *Stanza) removeOthers(keep func(*stanzaxml.Element) bool) {
	s.root.Nodes = slices.DeleteFunc(s.root.Nodes, func(n stanzaxml.Node) bool {
		return n.Element == nil || !keep(n.Element)
	})
}

// Envelope returns the stanza in an envelope of at most limit bytes. If the
// stanza is too large, Envelope removes parts of it in this order until it
// fits:
//
//   - elements that are useless in a notification;
//   - the positions of mentions, and all mentions if they take more than a
//     quarter of the limit;
//   - the previews of files, and the ends of their descriptions;
//   - quotations in the body, or the whole body if the message is encrypted;
//   - all files but the first, and the end of the body;
//   - the mentions;
//   - all elements that do not determine the kind of the stanza, except one
//     form of the first file, after which a longer part of the body can fit;
//   - that file;
//   - the codecs and addresses of a Jingle session;
//   - all other elements.
//
// Envelope never removes the elements that identify the stanza and its chat. If
// there is room, it adds padding. The size of the envelope then says nothing
// about a short message, and only roughly how long a longer one is.
func (s *Stanza) Envelope(limit int) ([]byte, error) {
	limit = min(limit, stanzaxml.MaxBytes) // longer XML is incomplete
	all := slices.Clone(s.root.Nodes)
	text := s.firstBody()
	// keepFile starts again with all children, because one form of a file can
	// fit although another has not.
	keepFile := func(form string) {
		file := firstFile(all, form)
		if file == nil {
			return
		}
		s.root.Nodes = slices.Clone(all)
		s.removeOthers(func(e *stanzaxml.Element) bool { return e == file || isEssential(e) })
		s.shorten(text, limit)
	}
	for _, smaller := range []func(){
		func() {},
		func() { s.removeOthers(isUseful) },
		func() { s.trimMentions(limit / 4) },
		s.trimFiles,
		func() { s.shorten(text, stanzaxml.MaxBytes) },
		func() {
			s.removeLaterFiles()
			s.shorten(text, limit)
		},
		func() {
			s.removeMentions()
			s.shorten(text, limit)
		},
		func() { keepFile(nsSIMS) },
		func() { keepFile(nsSFS) },
		func() { keepFile(nsOOB) },
		func() {
			s.removeOthers(isEssential)
			s.shorten(text, limit)
		},
		func() {
			if jingle := s.root.Child(nsJingle, "jingle"); jingle != nil {
				prune(jingle, 2) // keep <content/> and its <description/>
			}
		},
		func() { s.removeOthers(identifies) },
	} {
		smaller()
		if b := s.appendUpTo(nil, limit); len(b)+envelopeBytes <= limit {
			return addEnvelope(b, limit), nil
		}
	}
	return nil, ErrTooLarge
}

// The parts of an envelope, around the stanza and the padding.
const (
	envelopeStart = `<envelope xmlns="urn:xmpp:sce:1">` +
		`<content><forwarded xmlns="urn:xmpp:forward:0">`
	contentEnd  = `</forwarded></content>`
	envelopeEnd = `</envelope>`
)

const (
	// envelopeBytes is the size of an envelope without stanza and padding.
	envelopeBytes = len(envelopeStart + contentEnd + envelopeEnd)
	// An envelope is first padded to minEnvelope bytes, and then by up to
	// maxPadding more (XEP-0420 0.5.0 §4). The XEP names no minimum. With this
	// one, a short message fits the smallest size that package webpush sends.
	minEnvelope = 1024 - maxPadding
	maxPadding  = 200
)

// addEnvelope returns the XML of a stanza in an envelope, with padding.
func addEnvelope(stanza []byte, limit int) []byte {
	padding := newPadding(envelopeBytes+len(stanza), limit)
	return []byte(envelopeStart + string(stanza) + contentEnd + padding + envelopeEnd)
}

// newPadding returns the element that pads an envelope of the given size to at
// most limit bytes. It returns "" if there is no room.
func newPadding(size, limit int) string {
	size += len(`<rpad></rpad>`)
	if size >= limit {
		return ""
	}
	least := max(min(minEnvelope, limit)-size, 0)
	most := min(least+maxPadding, limit-size)
	noise := make([]byte, 1+most)
	_, _ = rand.Read(noise) // never fails
	length := least + int(noise[0])*(most-least)/255
	text := base64.RawStdEncoding.EncodeToString(noise[1:])
	return `<rpad>` + text[:length] + `</rpad>`
}

// isUseful reports whether a child can be useful in a notification: text, the
// marks of a reply, a mention, a file, an encrypted payload, a call, an
// invitation, or the ID in an archive.
func isUseful(e *stanzaxml.Element) bool {
	switch e.Name.Space {
	case nsClient, nsOOB, nsReply, nsFallback, "urn:xmpp:sce:1":
		return true
	}
	return fileForm(e) != "" || isMention(e) || isEncrypted(e) || isEssential(e)
}

// isEncrypted reports whether a child is the encrypted payload of the message
// (XEP-0384, XEP-0027, XEP-0373). The body of such a message only says that the
// message is encrypted.
func isEncrypted(e *stanzaxml.Element) bool {
	switch e.Name.Space {
	case "eu.siacs.conversations.axolotl", "urn:xmpp:omemo:0", "urn:xmpp:omemo:1",
		"urn:xmpp:omemo:2", "jabber:x:encrypted", "urn:xmpp:openpgp:0":
		return true
	}
	return false
}

// isEssential reports whether a child determines the kind of the stanza, is its
// body, or identifies it.
func isEssential(e *stanzaxml.Element) bool {
	switch e.Name.Space {
	case nsClient:
		return isBody(e)
	case nsJingle, "urn:xmpp:jingle-message:0", "urn:xmpp:call-invites:0", "jabber:x:conference",
		"urn:xmpp:reactions:0", "urn:xmpp:attention:0", "http://jabber.org/protocol/http-auth":
		return true
	// Without these, the client would show the body as that of a new message.
	case "urn:xmpp:spoiler:0", "urn:xmpp:message-correct:0", "urn:xmpp:message-retract:1", nsDelay:
		return true
	}
	return identifies(e)
}

// identifies reports whether a child is the stanza's ID in an archive, or helps
// to find its chat and its author. Borogove recognises a private message in a
// room by <x/>, its author by <occupant-id/>, and a chat with several people by
// <addresses/> (Message.hx, fromStanza).
func identifies(e *stanzaxml.Element) bool {
	switch e.Name.Space {
	case "http://jabber.org/protocol/muc#user", "urn:xmpp:occupant-id:0",
		"http://jabber.org/protocol/address":
		return true
	}
	return isStanzaID(e)
}

// minShortened is the minimum length of a shortened body, in characters. If the
// body would be shorter, Envelope first removes other parts of the stanza.
const minShortened = 50

func isBody(e *stanzaxml.Element) bool { return e.Name == xml.Name{Space: nsClient, Local: "body"} }

// bodyText is the text of a body before it is shortened.
type bodyText struct {
	text string
	// fallbacks mark the parts of text that repeat other elements (XEP-0428).
	fallbacks []*stanzaxml.Element
	sealed    bool // the message is encrypted
}

// firstBody returns the text of the first body.
func (s *Stanza) firstBody() (b bodyText) {
	if body := s.root.Child(nsClient, "body"); body != nil {
		b.text = body.Text()
	}
	for _, child := range s.root.Children() {
		switch {
		case child.Name.Space == nsFallback:
			b.fallbacks = append(b.fallbacks, child)
		case isEncrypted(child):
			b.sealed = true
		}
	}
	return b
}

// without returns the text without the fallbacks for the given namespaces.
func (b bodyText) without(spaces ...string) string {
	chars := []rune(b.text) // positions count code points (XEP-0426)
	type span struct{ start, end int }
	spans := make([]span, 0, 4)
	for _, fallback := range b.fallbacks {
		if !slices.Contains(spaces, fallback.Attr("for")) {
			continue
		}
		for _, part := range fallback.Children() {
			start := position(part.Attr("start"), 0, len(chars))
			end := position(part.Attr("end"), len(chars), len(chars))
			if part.Name.Local == "body" && start < end {
				spans = append(spans, span{start: start, end: end})
			}
		}
	}
	// Thousands of spans can overlap, so each character is cleared only once.
	slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(a.start, b.start) })
	cleared := 0
	for _, s := range spans {
		if s.end > cleared {
			clear(chars[max(s.start, cleared):s.end]) // XML cannot contain this character
			cleared = s.end
		}
	}
	return strings.TrimSpace(strings.ReplaceAll(string(chars), "\x00", ""))
}

// position parses a position in a text of the given length. It returns missing
// if attr is not a position.
func position(attr string, missing, length int) int {
	n, err := strconv.Atoi(attr)
	if err != nil || n < 0 {
		return missing
	}
	return min(n, length)
}

// shorten removes all bodies except the first, whose text is b. It removes
// quotations from this body, and cuts off its end so that the envelope has at
// most limit bytes. If the message is encrypted, shorten removes all bodies.
//
// The positions in <fallback/> would be wrong afterwards. So shorten removes
// these elements, and the text that Borogove would have hidden because of them
// (ChatMessage.hx, body).
func (s *Stanza) shorten(b bodyText, limit int) {
	var body *stanzaxml.Element
	s.removeOthers(func(e *stanzaxml.Element) bool {
		if !isBody(e) {
			return e.Name.Space != nsFallback && e.Name.Space != nsReply
		}
		first := body == nil && !b.sealed
		if first {
			body = e
		}
		return first
	})
	if body == nil {
		return
	}
	text := cmp.Or(b.without(nsReply), b.text)
	if firstFile(s.root.Nodes, nsSIMS) != nil {
		text = b.without(nsReply, nsOOB, nsSIMS)
	}
	text = withoutQuotations(text)
	body.SetText(text)
	over := len(s.append(nil)) + envelopeBytes - limit
	if over <= 0 {
		return
	}
	const mark = "…"
	over += len(mark)
	least := 0 // the length of the first minShortened characters
	for range minShortened {
		_, size := utf8.DecodeRuneInString(text[least:])
		least += size
	}
	end := len(text)
	for end > least && over > 0 {
		_, size := utf8.DecodeLastRuneInString(text[:end])
		end -= size
		over -= len(stanzaxml.AppendEscaped(nil, text[end:end+size]))
	}
	if end < len(text) {
		body.SetText(text[:end] + mark)
	}
}

// withoutQuotations returns the text without quoted lines. If all lines are
// quoted, it returns the text unchanged.
func withoutQuotations(text string) string {
	var lines []string
	for l := range strings.SplitSeq(text, "\n") {
		if !strings.HasPrefix(l, ">") {
			lines = append(lines, l)
		}
	}
	if own := strings.TrimSpace(strings.Join(lines, "\n")); own != "" {
		return own
	}
	return text
}

// append appends the XML that the envelope's <forwarded/> contains.
func (s *Stanza) append(b []byte) []byte { return s.appendUpTo(b, stanzaxml.MaxBytes) }

// appendUpTo is like append. A result of more than limit bytes can be
// incomplete.
func (s *Stanza) appendUpTo(b []byte, limit int) []byte {
	for _, e := range s.forwarded {
		b = e.AppendUpTo(b, limit)
	}
	return b
}
