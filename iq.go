package push

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/xml"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"mellium.im/xmlstream"
	"mellium.im/xmpp/jid"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/enable"
	"github.com/xmpp-push/push/internal/message"
	"github.com/xmpp-push/push/internal/stanzaxml"
	"github.com/xmpp-push/push/internal/uuid"
	"github.com/xmpp-push/push/internal/words"
	"github.com/xmpp-push/push/wishes"
)

// Limits on the requests of clients. If a request exceeds a limit, the client
// receives the error modify/not-acceptable.
const (
	// MaxNodeBytes limits the length of a node. Some services use device tokens
	// as nodes, which have some hundred bytes.
	MaxNodeBytes = 1024
	// MaxFormFields limits the fields of a publish-options form: 32.
	MaxFormFields = enable.MaxFormFields
	// MaxFormBytes limits the size of a publish-options form: 8192 bytes. The
	// size is the sum of all names, types and values, plus 16 bytes for each
	// field and value.
	MaxFormBytes = enable.MaxFormBytes
)

// ErrNotPush means that a stanza is not of the kind that the called function
// reads. The host then handles the stanza as usual.
var ErrNotPush = errors.New("push: not a stanza of XEP-0357")

// EventHandler handles events. *Engine implements it.
type EventHandler interface {
	Handle(ctx context.Context, ev Event) (Decision, error)
}

var _ EventHandler = (*Engine)(nil)

// Request is a request of a client to enable or disable push (XEP-0357 §5, §6,
// or Push 2.0). ParseRequest and ReadRequest return it. Before the host calls
// Answer, it can change Event, or set Refusal to refuse the request.
type Request struct {
	// Event is the PushEnable or PushDisable to handle. It is nil if the
	// request is refused.
	Event Event
	// Refusal is the error to send to the client, or nil.
	Refusal *stanza.Error

	id, from, to string // attributes of the request
	badAccount   error  // set if the host has passed a SessionID without a valid account
}

// ParseRequest reads a request from the XML of a stanza. session is the
// authenticated session that sent it.
//
// ParseRequest refuses a request with one of these errors (RFC 6120 §8.3):
//
//   - auth/forbidden if the from attribute belongs to another account. The to
//     attribute must be empty, the account's bare JID, or the account's domain
//     (as for rosters, RFC 6121 §2.3.3).
//   - cancel/not-allowed if its type is get
//   - modify/bad-request if it has no id, if it has more than one payload, if
//     the jid is missing, invalid or that of a user of the account's domain, if
//     the form is invalid or repeated, or if another option is invalid, such as
//     a key of the wrong size
//   - modify/feature-not-implemented if it asks for an unknown encryption
//     algorithm, or if all its matches of Push 2.0 are unknown
//   - modify/not-acceptable if a limit is exceeded, or the node is reserved for
//     Push 2.0
//
// In Push 2.0 (urn:xmpp:push2:0) the jid is called service, and the element
// client is required too. Unknown elements are ignored.
//
// The returned error wraps ErrNotPush if the stanza is not such a request, or
// ErrStanza if data is not a stanza.
func ParseRequest(session SessionID, data []byte) (*Request, error) {
	return readRequest(session, stanzaxml.Parse(data))
}

// ReadRequest does the same as ParseRequest, but reads the stanza from r, which
// must be positioned before the stanza's start element. It reads up to the end
// of the stanza.
func ReadRequest(session SessionID, r xml.TokenReader) (*Request, error) {
	return readRequest(session, stanzaxml.New(r))
}

// readRequest implements ParseRequest and ReadRequest.
func readRequest(session SessionID, r *stanzaxml.Reader) (*Request, error) {
	if !r.Open() {
		return nil, r.Err()
	}
	typ := r.SharedAttr("type")
	if kindOf(r) != KindIQ || typ != "set" && typ != "get" {
		return nil, ErrNotPush
	}
	q := &Request{id: r.Attr("id"), from: r.Attr("from"), to: r.Attr("to")}
	payloads := 0
	var p enable.Payload
	for range r.Children {
		if payloads++; payloads > 1 {
			continue
		}
		if !IsRequest(xml.Name{Space: r.Space, Local: r.Local}) {
			return nil, ErrNotPush
		}
		if p = enable.Read(r); p.Push2 {
			p.Node = Push2Node
		}
	}
	if err := r.Close(); err != nil {
		return nil, err
	}
	if payloads == 0 {
		return nil, ErrNotPush
	}
	q.validate(session, typ, payloads, &p)
	return q, nil
}

// IsRequest reports whether an IQ with a payload of this name is a request for
// ParseRequest.
func IsRequest(n xml.Name) bool {
	return (n.Space == NS || n.Space == NSPush2) && (n.Local == "enable" || n.Local == "disable")
}

// validate checks the request. It sets q.Event if the request is valid, and
// otherwise q.Refusal. The argument typ is the type of the IQ, payloads is the
// number of its payloads, and p is the first of them.
func (q *Request) validate(session SessionID, typ string, payloads int, p *enable.Payload) {
	refuse := func(typ stanza.ErrorType, c stanza.Condition, text string) {
		q.Refusal = &stanza.Error{Type: typ, Condition: c, Text: map[string]string{"en": text}}
	}
	malformed := func(text string) { refuse(stanza.Modify, stanza.BadRequest, text) }
	account, err := addr.Prepared(session.Account) // hosts may write the account in another form
	if err != nil || account == "" {
		q.badAccount = fmt.Errorf("%w: the SessionID passed to ParseRequest has the Account %q; set it to the client's bare JID", ErrEvent, words.Cut(session.Account, 100))
	}
	if err != nil || !q.isFrom(account) {
		q.from = "" // send the reply to the session, and not to a forged address
		refuse(stanza.Auth, stanza.Forbidden, "send this request to your own account")
		return
	}
	if to, err := addr.Prepared(q.to); err != nil || to != "" && to != account && to != addr.Domain(account) {
		refuse(stanza.Auth, stanza.Forbidden, "send this request to your own account")
		return
	}
	switch {
	case stanzaxml.CheckText(q.id) != nil || q.id == "":
		q.id = ""
		malformed("an IQ needs an id")
		return
	case typ == "get":
		refuse(stanza.Cancel, stanza.NotAllowed, "a request to enable or disable push must have the type set")
		return
	case payloads > 1:
		malformed("an IQ has one payload")
		return
	case p.Push2 && !p.Enable:
		q.Event = PushDisable{Session: session, Key: Key{Node: Push2Node}}
		return
	case p.Service == "":
		malformed(p.ServiceName() + " is missing")
		return
	}
	service, err := jid.Parse(p.Service)
	switch {
	case err != nil:
		malformed(p.ServiceName() + " is not a JID")
		return
	case service.Bare().String() == account:
		malformed(p.ServiceName() + " is the account itself")
		return
	case isUserOfDomain(service.String(), account):
		malformed(p.ServiceName() + " is a user of this server")
		return
	case len(p.Node) > MaxNodeBytes:
		refuse(stanza.Modify, stanza.NotAcceptable, fmt.Sprintf("node is longer than %d bytes", MaxNodeBytes))
		return
	case stanzaxml.CheckText(p.Node) != nil:
		malformed("node is not text")
		return
	case !p.Push2 && strings.HasPrefix(p.Node, Push2Node):
		refuse(stanza.Modify, stanza.NotAcceptable, "node begins with "+Push2Node)
		return
	case p.Fault != nil:
		q.Refusal = p.Fault
		return
	}
	k := Key{Service: service.String(), Node: p.Node}
	if p.Enable {
		ev := PushEnable{Session: session, Key: k, Options: optionsOf(p.Options)}
		if !p.Wishes.Empty() {
			ev.Wishes = &p.Wishes
		}
		q.Event = ev
	} else {
		q.Event = PushDisable{Session: session, Key: k}
	}
}

// isUserOfDomain reports whether the address of a push service is that of a
// user of the account's domain. The server would send that user the client's
// texts in its own name.
func isUserOfDomain(service, account string) bool {
	_, domain, ok := strings.Cut(addr.Bare(service), "@")
	return ok && addr.Same(domain, addr.Domain(account))
}

// optionsOf returns the fields of a form as options for a Registration. It
// returns nil if there are no options.
func optionsOf(fields []enable.Field) (options []Field) {
	for _, f := range fields {
		options = append(options, Field{Var: f.Var, Type: f.Type, Values: f.Values})
	}
	return options
}

// isFrom reports whether the request's from attribute is empty or belongs to
// account.
func (q *Request) isFrom(account string) bool {
	from, err := addr.Prepared(q.from)
	return err == nil && account != "" && (from == "" || addr.Bare(from) == account)
}

// Answer passes the request to h, unless it is refused, and returns the reply
// for the client. It waits for the Store.
//
// If h returns an error, the client receives wait/internal-server-error, or
// modify/not-acceptable if the error wraps ErrUnstorable. The
// documentation of ErrStore says whether the registrations may have changed.
//
// With Config.Strict, h can return an error that wraps ErrMisuse. It reports a
// mistake of the host. The request was handled nevertheless, so the client
// receives a result. Answer.Err has the error.
func (q *Request) Answer(ctx context.Context, h EventHandler) *Answer {
	a := &Answer{Refusal: q.Refusal, Err: q.badAccount, id: q.id, from: q.to, to: q.from}
	switch {
	case q.Refusal != nil:
		return a
	case q.Event == nil:
		a.Err = fmt.Errorf("%w: the Request has neither an Event nor a Refusal; create it with ParseRequest or ReadRequest", ErrEvent)
	case h == nil:
		a.Err = fmt.Errorf("%w: the EventHandler of Request.Answer is nil; pass the Engine", ErrEvent)
	default:
		_, a.Err = h.Handle(ctx, q.Event)
	}
	switch {
	case errors.Is(a.Err, ErrUnstorable):
		a.Refusal = &stanza.Error{Type: stanza.Modify, Condition: stanza.NotAcceptable,
			Text: map[string]string{"en": "this server cannot store the push service and node for this account"}}
	case a.Err != nil && !errors.Is(a.Err, ErrMisuse):
		a.Refusal = &stanza.Error{Type: stanza.Wait, Condition: stanza.InternalServerError}
	}
	return a
}

// Answer is the reply to a Request. Send it on the session that sent the
// request.
type Answer struct {
	// Refusal is the error to send. If nil, the reply is a result.
	Refusal *stanza.Error
	// Err is the error of the Engine, for the host's log. The client does not
	// receive it. If it wraps ErrMisuse, the request was handled. Err is also
	// set if the request was refused because the host has passed a SessionID
	// without a valid account to ParseRequest.
	Err error

	id, from, to string // attributes of the reply
}

// start returns the start element of the reply.
func (a *Answer) start() xml.StartElement {
	start := xml.StartElement{Name: xml.Name{Local: "iq"}, Attr: make([]xml.Attr, 0, 4)}
	add := func(name, value string) {
		if value != "" {
			start.Attr = append(start.Attr, xml.Attr{Name: xml.Name{Local: name}, Value: value})
		}
	}
	typ := stanza.ResultIQ
	if a.Refusal != nil {
		typ = stanza.ErrorIQ
	}
	add("type", string(typ))
	add("to", a.to)
	add("from", a.from)
	add("id", a.id)
	return start
}

// AppendXML appends the XML of the reply to dst. The reply has no namespace
// declaration, because it has the namespace of the stream.
func (a *Answer) AppendXML(dst []byte) []byte {
	dst = append(dst, `<iq`...)
	for _, at := range a.start().Attr {
		dst = append(dst, ' ')
		dst = append(dst, at.Name.Local...)
		dst = append(dst, `="`...)
		dst = appendEscaped(dst, at.Value)
		dst = append(dst, '"')
	}
	if a.Refusal == nil {
		return append(dst, `/>`...)
	}
	dst = append(dst, `><error type="`...)
	dst = appendEscaped(dst, string(a.Refusal.Type))
	dst = append(dst, `"><`...)
	dst = append(dst, a.Refusal.Condition...)
	dst = append(dst, ` xmlns="`+stanza.NSError+`"/>`...)
	if text := a.Refusal.Text["en"]; text != "" {
		dst = append(dst, `<text xmlns="`+stanza.NSError+`" xml:lang="en">`...)
		dst = appendEscaped(dst, text)
		dst = append(dst, `</text>`...)
	}
	return append(dst, `</error></iq>`...)
}

// TokenReader implements xmlstream.Marshaler.
func (a *Answer) TokenReader() xml.TokenReader {
	if a.Refusal == nil {
		return xmlstream.Wrap(nil, a.start())
	}
	return xmlstream.Wrap(a.Refusal.TokenReader(), a.start())
}

// WriteXML implements xmlstream.WriterTo.
func (a *Answer) WriteXML(w xmlstream.TokenWriter) (int, error) {
	return xmlstream.Copy(w, a.TokenReader())
}

// MarshalXML implements xml.Marshaler.
func (a *Answer) MarshalXML(e *xml.Encoder, _ xml.StartElement) error {
	_, err := a.WriteXML(e)
	return err
}

const nsPubsub = "http://jabber.org/protocol/pubsub"

// These constants limit the message that ParseAffiliation reads. A larger
// message is not treated as an affiliation notice.
const (
	maxNoticeBytes    = 8192
	maxNoticeChildren = 16 // child elements of the message
)

// errNotNotice is returned for a message that is not an affiliation notice.
var errNotNotice = fmt.Errorf("%w: not an affiliation notice", ErrNotPush)

// ParseAffiliation reads the message by which a push service announces that an
// account may no longer publish to a node (XEP-0357 §8). It is sent from the
// service to the account's bare JID, and has one <pubsub/> with the affiliation
// "none" for this account.
//
// Check that the attribute from contains the sender's real address. Otherwise a
// forged message could remove a registration. Then pass the event to
// [Engine.Handle] if the account belongs to the host.
//
// The error wraps ErrNotPush if the message is something else, or ErrStanza if
// data is not a stanza.
func ParseAffiliation(data []byte) (AffiliationNone, error) {
	return readAffiliation(stanzaxml.Parse(data))
}

// ReadAffiliation does the same as ParseAffiliation, but reads the message from
// r, which must be positioned before the message's start element. After an
// error it may not have read the whole message.
func ReadAffiliation(r xml.TokenReader) (AffiliationNone, error) {
	return readAffiliation(stanzaxml.New(r))
}

// readAffiliation implements ParseAffiliation and ReadAffiliation.
func readAffiliation(r *stanzaxml.Reader) (AffiliationNone, error) {
	if r.Limit = maxNoticeBytes; !r.Open() {
		return AffiliationNone{}, r.Err()
	}
	account, _ := addr.Prepared(r.SharedAttr("to"))
	service, _ := addr.Prepared(r.SharedAttr("from"))
	if kindOf(r) != KindMessage || r.SharedAttr("type") == "error" ||
		account == "" || addr.Bare(account) != account || service == "" || addr.Bare(service) == account {
		return AffiliationNone{}, errNotNotice
	}
	a := AffiliationNone{Account: account, Key: Key{Service: service}}
	children, pubsubs, found := 0, 0, false
	readEntry := func(node string) {
		if r.Is(nsPubsub, "affiliation") && r.SharedAttr("affiliation") == "none" &&
			addr.Same(r.SharedAttr("jid"), account) {
			a.Node, found = node, true
		}
	}
	for range r.Children {
		if children++; children > maxNoticeChildren {
			return AffiliationNone{}, errNotNotice
		}
		if !r.Is(nsPubsub, "pubsub") {
			continue
		}
		pubsubs++
		node := r.Attr("node")
		for range r.Children {
			if readEntry(node); r.Is(nsPubsub, "affiliations") {
				node := r.Attr("node") // as in XEP-0060 §8.9.4
				for range r.Children {
					readEntry(node)
				}
			}
		}
	}
	if err := r.Close(); err != nil {
		return AffiliationNone{}, err
	}
	if !found || pubsubs > 1 || len(a.Node) > MaxNodeBytes {
		return AffiliationNone{}, errNotNotice
	}
	return a, nil
}

// Offer describes what a host offers its clients in addition to XEP-0357.
// Filters by JID and by room, priorities, encrypted payloads and calls are
// always offered. The fields are for features that depend on the host.
type Offer struct {
	// Contacts reports whether the host implements Contacts. Clients can then
	// ask not to be notified of strangers' messages.
	Contacts bool
	// Presence reports whether the host raises SessionPresence. Clients can
	// then ask to be notified while all sessions are away.
	Presence bool
	// Push2 reports whether the host passes on requests of Push 2.0, and error
	// messages of push services.
	Push2 bool
	// Archive reports whether the host has an archive (XEP-0313). Push 2.0 can
	// then notify of archived messages only.
	Archive bool
	// Content reports whether the host sets Stanza.XML. Push 2.0 can then
	// include the encrypted stanza.
	Content bool
}

// Features returns the features that an account announces in the disco#info of
// its bare JID (XEP-0357 §4.1).
func (o Offer) Features() []string {
	fs := []string{NS, enable.NSMuted, enable.NSGroupchat, enable.NSPriority, enable.NSEncrypt,
		"tigase:push:encrypt:" + wishes.AES128GCM, enable.NSJingle}
	if o.Contacts {
		fs = append(fs, enable.NSIgnoreUnknown)
	}
	if o.Presence {
		fs = append(fs, enable.NSAway)
	}
	if !o.Push2 {
		return fs
	}
	fs = append(fs, NSPush2, NSMatch+wishes.MatchAll.String(), NSMatch+wishes.MatchImportant.String())
	if o.Archive {
		fs = append(fs, NSMatch+wishes.MatchArchived.String(), NSMatch+wishes.MatchArchivedWithBody.String())
	}
	fs = append(fs, NSNotifyOnly)
	if o.Content {
		fs = append(fs, NSEncrypted)
	}
	return fs
}

// ErrTooManyOpen is returned if more publishes wait for a reply than
// Router.Limit allows. The publish was not sent.
var ErrTooManyOpen = errors.New("push: too many publishes wait for a reply")

// errNoNotification is returned for a nil Notification.
var errNoNotification = errors.New("push: the Notification is nil; use the one that was passed to the Publisher")

// ErrWebPush is returned by a Publisher for a registration with a Web Push
// endpoint (Key.IsWebPush) if the host does not use package webpush. It counts
// as a refusal. The registration is disabled if that continues for long.
var ErrWebPush = fmt.Errorf("push: the registration has a Web Push endpoint, which only package webpush publishes to: %w",
	&ReplyError{Type: "cancel", Condition: "not-allowed"})

// errNoReply is returned if there is no reply in time.
var errNoReply = errors.New("push: no reply from the push service")

// Router is a Publisher for servers that route stanzas and receive replies
// later on any stream. It is safe for simultaneous use. Set its fields before
// the first use.
//
// Call HandleReply, ReadReply or Reply with every IQ of type result or error
// that is addressed to Host. For Push 2.0, also do so with every message of
// type error. The Router accepts a reply if its ID and its sender match a
// pending publish. IDs cannot be guessed. Other stanzas are left to the host.
type Router struct {
	// Host is the server's domain. Publishes are sent from it.
	Host string
	// Send routes a stanza to a JID. The stanza is an IQ, or for Push 2.0 a
	// message. The Router calls Send from several goroutines. Send should only
	// wait until the stanza is queued. iq is valid until Send returns. An error
	// means that the stanza was not sent.
	Send func(ctx context.Context, to string, iq []byte) error
	// Limit is the number of publishes that may wait for a reply. If zero, the
	// default of 16384 is used.
	Limit int
	// Settle is how long to wait for an error after a publish of Push 2.0. Such
	// a publish is a message, which is answered only in case of an error. If
	// there is no error in that time, the publish counts as accepted, and later
	// errors are ignored. Nothing else is published to the registration
	// meanwhile. If zero, the default of 2 seconds is used: time for a round
	// trip to the push service, and for another from the push service to a
	// vendor.
	Settle time.Duration

	mu sync.Mutex
	// open contains the publishes that wait for a reply. The key is the ID of
	// the publish's stanza. mu must be held to use the map.
	open map[string]*openPublish
	// free contains unused values of type *openPublish.
	free sync.Pool
}

// openPublish is a publish that waits for its reply.
type openPublish struct {
	// service is the JID of the push service.
	service string
	// isMessage is set if the publish is a message of Push 2.0. The push
	// service replies to it only if there is an error.
	isMessage bool
	// iq is the stanza. It is only kept so that its memory can be used again.
	iq []byte
	// reply receives the reply, which is nil if the publish was accepted. Only
	// the goroutine that has removed the publish from Router.open may send to
	// reply. The channel has a buffer, so it does not block.
	reply chan *ReplyError
}

// Publish implements Publisher.
func (r *Router) Publish(ctx context.Context, n *Notification) error {
	switch {
	case r.Send == nil:
		return errors.New("push: Router.Send is nil; set it to the function that routes a stanza")
	case r.Host == "":
		return errors.New("push: Router.Host is empty; set it to the server's domain")
	case n == nil:
		return errNoNotification
	case ctx == nil:
		ctx = context.Background()
	}
	if n.IsWebPush() {
		return ErrWebPush
	}
	if n.IsPush2() {
		return r.publishMessages(ctx, n)
	}
	s, _ := r.free.Get().(*openPublish)
	if s == nil {
		s = &openPublish{reply: make(chan *ReplyError, 1)}
	}
	s.service = n.Service
	id := rand.Text()
	if !r.add(id, s) {
		r.free.Put(s)
		return ErrTooManyOpen
	}
	returned := false // whether Send has returned
	defer func() {
		if returned {
			r.free.Put(s)
		} else { // Send has panicked or called runtime.Goexit
			r.take(id)
		}
	}()
	s.iq = n.AppendStanza(s.iq[:0], r.Host, id)
	if err := r.Send(ctx, n.Service, s.iq); err != nil {
		if r.take(id) == nil {
			<-s.reply // a reply has arrived nevertheless; empty the channel before s is used again
		}
		returned = true
		return fmt.Errorf("push: publish not sent: %w", err)
	}
	returned = true
	select {
	case re := <-s.reply:
		return asError(re)
	case <-ctx.Done():
		if r.take(id) == nil {
			return asError(<-s.reply) // the reply has just arrived
		}
		return fmt.Errorf("%w: %w", errNoReply, context.Cause(ctx))
	}
}

// publishMessages sends a message for each stanza in the notification, and then
// waits for error replies.
func (r *Router) publishMessages(ctx context.Context, n *Notification) error {
	parts := n.Split()
	replies := make(chan *ReplyError, len(parts)) // has room for all replies, so that no sender blocks
	ids := make([]string, 0, len(parts))
	defer func() {
		for _, id := range ids {
			r.take(id)
		}
	}()
	var stanza []byte
	for i := range parts {
		id := uuid.New()
		if !r.add(id, &openPublish{service: n.Service, isMessage: true, reply: replies}) {
			return ErrTooManyOpen
		}
		ids = append(ids, id)
		stanza = parts[i].AppendStanza(stanza[:0], r.Host, id)
		if err := r.Send(ctx, n.Service, stanza); err != nil {
			return fmt.Errorf("push: publish not sent: %w", err)
		}
	}
	settled := time.NewTimer(durationOrDefault(r.Settle, 2*time.Second))
	defer settled.Stop()
	select {
	case re := <-replies:
		return asError(re)
	case <-settled.C:
	case <-ctx.Done(): // the messages were sent, and there was no error in time
	}
	return nil
}

// asError returns re as an error, or nil if re is nil.
func asError(re *ReplyError) error {
	if re == nil {
		return nil // a nil *ReplyError would be a non-nil error
	}
	return re
}

// add adds a publish to r.open. It returns false if r.open already contains too
// many publishes.
func (r *Router) add(id string, s *openPublish) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.open == nil {
		r.open = make(map[string]*openPublish)
	}
	if len(r.open) >= orDefault(r.Limit, 16384) {
		return false
	}
	r.open[id] = s
	return true
}

// take removes a publish from r.open and returns it. If there is no publish
// with that ID, take returns nil. Otherwise the caller must send a reply to the
// publish's channel, unless no goroutine waits for it any more.
func (r *Router) take(id string) *openPublish {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.open[id]
	delete(r.open, id)
	return s
}

// isExpected reports whether a publish waits for a reply with the given sender
// and ID. isMessage is set if the reply is a message, and not an IQ. isResult
// is set if the reply is not an error.
func (r *Router) isExpected(sender, id string, isMessage, isResult bool) bool {
	r.mu.Lock()
	s := r.open[id]
	var service string
	if s != nil && s.isMessage == isMessage && !(isMessage && isResult) {
		service = s.service
	}
	r.mu.Unlock()
	if service == "" {
		return false
	}
	return addr.Same(sender, service)
}

// Reply passes the reply to a publish to the Router. It is for servers that
// have already parsed the stanza. The arguments from and id are its attributes.
// The argument e is nil for a result. Reply returns false if no publish waits
// for the stanza. The host then handles the stanza as usual.
func (r *Router) Reply(from, id string, e *ReplyError) bool {
	return r.deliver(from, id, e, false) || r.deliver(from, id, e, true)
}

// deliver passes a reply to the publish that waits for it, and reports whether
// there is one. The arguments are the same as for Reply and isExpected.
func (r *Router) deliver(sender, id string, e *ReplyError, isMessage bool) bool {
	if !r.isExpected(sender, id, isMessage, e == nil) {
		return false
	}
	s := r.take(id)
	if s == nil {
		return false
	}
	if e != nil {
		e = e.sanitized()
	}
	s.reply <- e
	return true
}

// HandleReply does the same as Reply, but parses the XML of the stanza. It
// returns false for stanzas that are not replies to a publish. Its errors wrap
// ErrStanza.
func (r *Router) HandleReply(iq []byte) (bool, error) {
	return r.readReply(stanzaxml.Parse(iq), true)
}

// ReadReply does the same as Reply, but reads the stanza from t, which must be
// positioned before the stanza's start element. It does not always read the
// stanza to its end.
func (r *Router) ReadReply(t xml.TokenReader) (bool, error) {
	return r.readReply(stanzaxml.New(t), false)
}

// readReply implements HandleReply and ReadReply. Unless readAll is set, it
// reads only the start of a result.
func (r *Router) readReply(x *stanzaxml.Reader, readAll bool) (bool, error) {
	if !x.Open() || !isReply(x) {
		return false, x.Err()
	}
	sender, id := x.SharedAttr("from"), x.SharedAttr("id")
	isMessage, isResult := kindOf(x) == KindMessage, x.SharedAttr("type") == "result"
	if !r.isExpected(sender, id, isMessage, isResult) {
		return false, nil
	}
	var re *ReplyError
	if !isResult {
		re = readReplyError(x)
	}
	if (readAll || !isResult) && x.Close() != nil {
		return false, x.Err()
	}
	return r.deliver(sender, id, re, isMessage), nil
}

// ReadReply reads the reply to a publish from r, which must be positioned
// before the stanza's start element. The reply is an IQ of type result or error
// or, for Push 2.0, a message of type error. ReadReply returns the attribute
// from as written, and the error reply, which is nil for a result. It is for a
// host's own Publisher.
//
// The error wraps ErrNotPush if the stanza is not such a reply, and ErrStanza
// if r does not contain a stanza.
func ReadReply(r xml.TokenReader) (from string, e *ReplyError, err error) {
	x := stanzaxml.New(r)
	if !x.Open() || !isReply(x) {
		return "", nil, cmp.Or(x.Err(), ErrNotPush)
	}
	if from = x.Attr("from"); x.SharedAttr("type") == "error" {
		e = readReplyError(x)
	}
	return from, e, x.Err()
}

// isReply reports whether the stanza that r has opened can be the reply to a
// publish. In Push 2.0, the only replies are messages of type error.
func isReply(r *stanzaxml.Reader) bool {
	kind, typ := kindOf(r), r.SharedAttr("type")
	return kind == KindIQ && (typ == "result" || typ == "error") || kind == KindMessage && typ == "error"
}

// readReplyError reads the error in a stanza of type error (RFC 6120 §8.3). It
// ignores the other children. Some services include a copy of the publish
// there.
func readReplyError(r *stanzaxml.Reader) *ReplyError {
	var e ReplyError
	for range r.Children {
		if r.Local != "error" || !message.IsStanzaNS(r.Space) || e != (ReplyError{}) {
			continue
		}
		e.Type = r.Attr("type")
		for range r.Children {
			if r.Space == stanza.NSError && r.Local != "text" && e.Condition == "" ||
				r.Is(nsPubsub+"#errors", "payload-too-big") {
				e.Condition = strings.Clone(r.Local)
			}
		}
	}
	return e.sanitized()
}

// sanitized returns a copy of e without characters that are unsafe to store or
// to display.
func (e *ReplyError) sanitized() *ReplyError {
	s := ReplyError{Type: e.Type, Condition: cmp.Or(e.Condition, "undefined-condition")}
	switch stanza.ErrorType(s.Type) {
	case stanza.Cancel, stanza.Modify, stanza.Auth, stanza.Wait, stanza.Continue:
	default:
		s.Type = "cancel"
	}
	for i := range len(s.Condition) {
		if b := s.Condition[i]; i == 64 || b != '-' && (b < 'a' || b > 'z') {
			s.Condition = "undefined-condition"
			break
		}
	}
	return &s
}

// ReplyError is an error reply of a push service (RFC 6120 §8.3).
type ReplyError struct {
	// Type is "cancel", "modify", "auth", "wait" or "continue". Condition is
	// the defined condition. If the error also has a condition of XEP-0060 that
	// Reply.Classify knows, such as "payload-too-big", Condition is that one.
	Type, Condition string
}

func (e *ReplyError) Error() string {
	if e == nil {
		return "push: nil *ReplyError: the push service accepted the publish"
	}
	return "push: the push service answered " + words.Cut(e.Type, 20) + "/" + words.Cut(e.Condition, 64)
}

// ReplyOf returns the Reply for an error of a Publisher. An error reply is a
// *ReplyError, a stanza.Error or a *stanza.Error, possibly wrapped. A nil
// pointer of these types stands for a reply of type result.
func ReplyOf(err error) Reply {
	if isNoError(err) {
		return Reply{}
	}
	e, _ := errors.AsType[*ReplyError](err)
	if s, ok := errors.AsType[stanza.Error](err); e == nil && ok {
		e = &ReplyError{string(s.Type), string(s.Condition)}
	}
	if s, _ := errors.AsType[*stanza.Error](err); e == nil && s != nil {
		e = &ReplyError{string(s.Type), string(s.Condition)}
	}
	if e == nil {
		return Reply{Missing: true}
	}
	return Reply{Type: cmp.Or(e.Type, "cancel"), Condition: e.Condition}
}

// isNoError reports whether err is nil, or consists only of nil pointers to
// error replies.
func isNoError(err error) bool {
	switch e := err.(type) {
	case *ReplyError:
		return e == nil
	case *stanza.Error:
		return e == nil
	case interface{ Unwrap() error }:
		return e.Unwrap() != nil && isNoError(e.Unwrap())
	case interface{ Unwrap() []error }:
		errs := e.Unwrap()
		return len(errs) > 0 && !slices.ContainsFunc(errs, func(err error) bool { return err == nil || !isNoError(err) })
	}
	return err == nil
}
