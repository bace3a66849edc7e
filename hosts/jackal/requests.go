package jackal

import (
	"maps"
	"sync"

	"github.com/jackal-xmpp/stravaganza"
	"github.com/ortuman/jackal/pkg/hook"
	rostermodel "github.com/ortuman/jackal/pkg/model/roster"
	xmpputil "github.com/ortuman/jackal/pkg/util/xmpp"
)

// This file reports the subscription requests that jackal stores (RFC 6121
// §3.1.3). jackal does not tell modules whether a request is already pending
// (processSubscribe in its pkg/module/roster). So the module remembers that
// itself, in memory. If it has forgotten a request, as after a restart, a
// repetition alerts once more, even if its sender is already subscribed.

// request is a subscription request from one bare JID to another.
type request struct{ from, to string }

// maxRequests limits the requests that the module remembers.
const maxRequests = 10_000

// requests contains the pending requests, and the approved ones of accounts.
// The zero value is ready to use.
type requests struct {
	mu      sync.Mutex // guards pending
	pending map[request]bool
}

// add remembers a request, and reports whether it is new.
func (rs *requests) add(r request) bool {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.pending[r] {
		return false
	}
	if rs.pending == nil || len(rs.pending) >= maxRequests {
		rs.pending = make(map[request]bool)
	}
	rs.pending[r] = true
	return true
}

// remove forgets a request.
func (rs *requests) remove(r request) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	delete(rs.pending, r)
}

// removeAccount forgets the requests from and to an account.
func (rs *requests) removeAccount(account string) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	maps.DeleteFunc(rs.pending, func(r request, _ bool) bool {
		return r.from == account || r.to == account
	})
}

// presenceReceived is called when jackal's roster has handled a presence of a
// client or of another server.
func (m *Module) presenceReceived(x *hook.ExecutionContext) error {
	p, ok := elementOf(x).(*stravaganza.Presence)
	if !ok || p.ToJID().IsFull() { // the roster ignores a presence to a full JID
		return nil
	}
	from := p.FromJID().ToBareJID()
	to := p.ToJID()
	switch p.Attribute(stravaganza.Type) {
	case stravaganza.SubscribeType:
		if m.isAccount(to) && m.requests.add(request{from.String(), to.String()}) {
			stored := xmpputil.MakePresence(from, to, stravaganza.SubscribeType, p.AllChildren())
			m.host.Offline(to.String(), element{stored})
		}
	case stravaganza.UnsubscribeType:
		m.requests.remove(request{from.String(), to.String()})
	case stravaganza.SubscribedType:
		// jackal drops a further request of an account that is subscribed.
		if !m.isAccount(to) {
			m.requests.remove(request{to.String(), from.String()})
		}
	case stravaganza.UnsubscribedType:
		m.requests.remove(request{to.String(), from.String()})
	}
	return nil
}

// rosterUpdated is called when an item of a roster has changed. If a user
// removes a contact, the next request between the two is a new one.
func (m *Module) rosterUpdated(x *hook.ExecutionContext) error {
	inf, ok := x.Info.(*hook.RosterInfo)
	if !ok || inf.Subscription != rostermodel.Remove {
		return nil
	}
	for _, host := range m.Hosts.HostNames() {
		account := inf.Username + "@" + host
		m.requests.remove(request{account, inf.JID})
		m.requests.remove(request{inf.JID, account})
	}
	return nil
}
