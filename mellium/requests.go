package mellium

import (
	"cmp"
	"context"
	"encoding/xml"
	"time"

	"mellium.im/xmlstream"
	"mellium.im/xmpp/disco/info"
	"mellium.im/xmpp/mux"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/shell/hostcall"
)

// This file contains the options for a mux, and their handlers.

// RequestHandler answers requests to enable and disable push on streams of
// clients. It is safe for simultaneous use.
type RequestHandler struct {
	// Engine receives the events. Required.
	Engine push.EventHandler
	// Session returns the session that sent an IQ. It returns false if the IQ
	// does not come from a session of a local account. The request is then
	// refused. Required.
	//
	// mellium does not tell a handler which connection an IQ comes from. There
	// are two ways to find the session. A host can create a mux and a
	// RequestHandler for each connection. Session then returns the session that
	// was authenticated on that connection. Or the host can set the attribute
	// "from" of each stanza to the client's full JID. Session then looks up the
	// session with this JID. Do not trust a "from" that a client has set.
	//
	// Nothing else is read from the stream until Session returns.
	Session func(iq stanza.IQ) (push.SessionID, bool)
	// Offer is what clients can use besides XEP-0357. It determines the
	// announced features.
	Offer push.Offer
	// Timeout limits each call of the Engine. During the call, nothing else is
	// read from the stream. If zero or negative, the default of 30 seconds is
	// used.
	Timeout time.Duration
}

// HandleRequests returns an option that registers h in a mux. It panics if a
// required field of h is missing.
//
// If disco.Handle is used on the same mux, it also announces the features of
// package push. XEP-0357 §4.1 requires that the account's bare JID announces
// them. A host that answers disco#info requests for accounts in another way
// must add the result of Offer.Features there.
func HandleRequests(h RequestHandler) mux.Option {
	if h.Engine == nil || h.Session == nil {
		panic("mellium: RequestHandler needs an Engine and a Session")
	}
	return func(m *mux.ServeMux) {
		for _, typ := range []stanza.IQType{stanza.SetIQ, stanza.GetIQ} {
			for _, ns := range []string{push.NS, push.NSPush2} {
				if ns == push.NSPush2 && !h.Offer.Push2 {
					continue // the mux answers with an error
				}
				mux.IQ(typ, xml.Name{Space: ns, Local: "enable"}, h)(m)
				mux.IQ(typ, xml.Name{Space: ns, Local: "disable"}, h)(m)
			}
		}
	}
}

// These values make the calls of the host's functions. They return a panic as
// an error. Otherwise a panic in a goroutine that reads or writes a stream
// would end the program.
var (
	sessionCalls = hostcall.New("RequestHandler.Session", nil)
	accountCalls = hostcall.New("AffiliationHandler.Account", nil)
	engineCalls  = hostcall.New("EventHandler.Handle", nil)
	forwardCalls = hostcall.New("Session.Reply or the Link of Session.Forward", nil)
	connCalls    = hostcall.New("the connection of an xmpp.Session", nil)
)

// guardConn calls f, which uses a connection, and then done with its result. If
// the connection panics or ends the goroutine, done gets an error.
func guardConn(f func() error, done func(error)) {
	err := errConnExited // unless Guard returns
	defer func() { done(err) }()
	err = connCalls.Guard(f)
}

// errConnExited is the result of a connection's method that has called
// runtime.Goexit.
var errConnExited = connCalls.Error(hostcall.ErrPanicked)

// defaultTimeout is the default of the handlers' field Timeout.
const defaultTimeout = 30 * time.Second

// limitedHandler is an EventHandler with a time limit for each call. The host's
// EventHandler is not always an Engine, so it may hang.
type limitedHandler struct {
	push.EventHandler
	timeout time.Duration // if zero, defaultTimeout
}

func (h limitedHandler) Handle(ctx context.Context, ev push.Event) (push.Decision, error) {
	handle := func(ctx context.Context) (push.Decision, error) {
		return h.EventHandler.Handle(ctx, ev)
	}
	timeout := cmp.Or(max(h.timeout, 0), defaultTimeout)
	return hostcall.Ask(ctx, engineCalls, ev.Subject().Account, timeout, handle)
}

// HandleIQ implements mux.IQHandler. HandleIQ only returns an error if the
// stream is broken, or if the stanza exceeds push.MaxStanzaBytes or
// push.MaxStanzaDepth.
func (h RequestHandler) HandleIQ(
	iq stanza.IQ, t xmlstream.TokenReadEncoder, start *xml.StartElement,
) error {
	if !push.IsRequest(start.Name) || !isRequest(iq) {
		return nil
	}
	whole := iq.Wrap(xmlstream.MultiReader(xmlstream.Token(*start), t))
	q, err := push.ReadRequest(h.sender(iq), whole)
	if err != nil {
		return err
	}
	_, err = q.Answer(context.Background(), limitedHandler{h.Engine, h.Timeout}).WriteXML(t)
	return err
}

// sender returns the session that sent an IQ. If h.Session does not know the
// session or panics, sender returns the zero value, whose requests are refused.
func (h RequestHandler) sender(iq stanza.IQ) push.SessionID {
	var session push.SessionID
	var ok bool
	err := sessionCalls.Call("", 0, func() error {
		session, ok = h.Session(iq)
		return nil
	})
	if err != nil || !ok {
		return push.SessionID{}
	}
	return session
}

// Features returns an option that adds the features of an offer to a mux, so
// that disco.Handle announces them. Use that mux for the IQs that a client
// sends to its own account (XEP-0357 §4.1).
func Features(offer push.Offer) mux.Option {
	return mux.Feature(RequestHandler{Offer: offer})
}

// ForFeatures implements info.FeatureIter.
func (h RequestHandler) ForFeatures(node string, f func(info.Feature) error) error {
	if node != "" {
		return nil
	}
	for _, v := range h.Offer.Features() {
		if err := f(info.Feature{Var: v}); err != nil {
			return err
		}
	}
	return nil
}

// AffiliationHandler handles messages in which a push service revokes a
// registration (XEP-0357 §8), called affiliation notices. Use it on streams of
// other servers and of components. Do not use it on streams of clients, unless
// the host sets or checks the attribute "from" of their stanzas.
// AffiliationHandler is safe for simultaneous use.
type AffiliationHandler struct {
	// Engine receives the events. Required. The handler ignores errors of the
	// Engine, because the push service's reply to the next publish has the same
	// effect as the notice.
	Engine push.EventHandler
	// Account reports whether a bare JID is an account of this host. Notices
	// for other accounts are ignored. If nil, the Engine receives all notices.
	// Notices for other accounts then have no effect, because the Engine's
	// Store has no registrations for them. If Account takes longer than
	// Timeout, the notice is ignored.
	Account func(bare string) bool
	// Timeout limits each call of the Engine. During the call, nothing else is
	// read from the stream. If zero or negative, the default of 30 seconds is
	// used.
	Timeout time.Duration
}

// HandleAffiliations returns an option that registers a handler of affiliation
// notices. It panics if h.Engine is nil.
func HandleAffiliations(h AffiliationHandler) mux.Option {
	if h.Engine == nil {
		panic("mellium: AffiliationHandler needs an Engine")
	}
	return func(m *mux.ServeMux) {
		name := xml.Name{Space: "http://jabber.org/protocol/pubsub", Local: "pubsub"}
		mux.Message(stanza.NormalMessage, name, h)(m)
		mux.Message(stanza.HeadlineMessage, name, h)(m)
	}
}

// isLocalAccount reports whether the account belongs to this host. It returns
// false if h.Account does not return in time.
func (h AffiliationHandler) isLocalAccount(account string) bool {
	if h.Account == nil {
		return true
	}
	ask := func(context.Context) (bool, error) { return h.Account(account), nil }
	timeout := cmp.Or(max(h.Timeout, 0), defaultTimeout)
	isLocal, err := hostcall.Ask(context.Background(), accountCalls, account, timeout, ask)
	return err == nil && isLocal
}

// HandleMessage implements mux.MessageHandler. It ignores messages that are not
// notices, because an error would end the stream. A message with several
// <pubsub/> elements is not a notice. The mux calls HandleMessage for each of
// them.
func (h AffiliationHandler) HandleMessage(_ stanza.Message, t xmlstream.TokenReadEncoder) error {
	ev, err := push.ReadAffiliation(t)
	if err != nil || !h.isLocalAccount(ev.Account) {
		return nil
	}
	_, _ = limitedHandler{h.Engine, h.Timeout}.Handle(context.Background(), ev)
	return nil
}
