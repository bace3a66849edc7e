package pushhttp

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"sync"

	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
)

// This file hides names if Config.Pseudonyms is set.

// pseudonyms replaces JIDs by pseudonyms. A JID keeps its pseudonym for the
// life of the Handler. Nobody can compute the JID from it.
type pseudonyms struct {
	key []byte
	mu  sync.Mutex
	// lookedUp maps pseudonyms to JIDs, for the JIDs that an operator has
	// looked up. The history may not contain these accounts.
	lookedUp map[string]string
}

func newPseudonyms() pseudonyms { return pseudonyms{key: []byte(rand.Text())} }

const pseudonymPrefix = "user-"

// ofAccount returns the pseudonym of a JID's account.
func (n *pseudonyms) ofAccount(jid string) string { return n.hash(pseudonymPrefix, addr.Bare(jid)) }

// hash returns a pseudonym with the given prefix, or "" for an empty name. The
// pseudonyms of one name with different prefixes are unrelated.
func (n *pseudonyms) hash(prefix, name string) string {
	if name == "" {
		return ""
	}
	m := hmac.New(sha256.New, n.key)
	m.Write([]byte(prefix + name))
	return prefix + hex.EncodeToString(m.Sum(nil)[:8])
}

// remember stores the JID of a pseudonym. It stores at most a thousand JIDs.
func (n *pseudonyms) remember(jid string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.lookedUp == nil || len(n.lookedUp) >= 1000 {
		n.lookedUp = make(map[string]string)
	}
	n.lookedUp[n.ofAccount(jid)] = jid
}

// shownJID returns a JID as the pages show it.
func (p *Handler) shownJID(jid string) string {
	if p.cfg.Pseudonyms {
		return p.names.ofAccount(jid)
	}
	return jid
}

// shownID returns the ID of a session or stanza as the pages show it. Some
// hosts use JIDs in IDs.
func (p *Handler) shownID(id string) string {
	if p.cfg.Pseudonyms && strings.Contains(id, "@") {
		return p.names.hash("id-", id)
	}
	return id
}

// shownService returns the address of a push service as the pages show it. A
// client can name any JID as its service. Only domains and the origins of Web
// Push endpoints are shown unchanged.
func (p *Handler) shownService(service string) string {
	if p.cfg.Pseudonyms && strings.ContainsAny(strings.TrimPrefix(service, "https://"), "@/") {
		return p.names.hash("service-", service)
	}
	return service
}

// shownKey returns the key of a registration as the pages show it. A node can
// be an address or contain a resource.
func (p *Handler) shownKey(k push.Key) push.Key {
	if p.cfg.Pseudonyms {
		return push.Key{Service: p.shownService(k.Service), Node: p.names.hash("device-", k.Node)}
	}
	return k
}

// shownText returns a text from the host as the pages show it. Such a text can
// contain addresses.
func (p *Handler) shownText(text string) string {
	if p.cfg.Pseudonyms && strings.Contains(text, "@") {
		return hiddenText
	}
	return text
}

// hiddenText replaces a text that can contain addresses.
const hiddenText = "hidden, because it can contain addresses"

// The methods below whose names begin with "hide" prepare data for a page. They
// work on copies of the data from the Engine and the History. They replace keys
// by pseudonyms, and remove the names that clients have chosen. Accounts and
// IDs remain, because the pages need them for look-ups. Without
// Config.Pseudonyms, they change nothing.

func (p *Handler) hideRegistration(r *push.Registration) {
	if !p.cfg.Pseudonyms {
		return
	}
	r.Key = p.shownKey(r.Key)
	r.Client = ""
	r.Options = nil
	if r.Wishes != nil {
		r.Wishes = new(*r.Wishes)
		r.Wishes.Name = ""
		r.Wishes.Identity = ""
	}
}

func (p *Handler) hideFailure(f *failure) {
	if p.cfg.Pseudonyms {
		f.said = "" // the text of an error can name anything
	}
}

func (p *Handler) hideAccount(a *accountInfo) {
	if !p.cfg.Pseudonyms {
		return
	}
	st := &a.status
	st.Registrations = slices.Clone(st.Registrations)
	for i := range st.Registrations {
		p.hideRegistration(&st.Registrations[i].Registration)
		st.Registrations[i].LastError.Detail = ""
	}
	st.Sessions = slices.Clone(st.Sessions)
	for i := range st.Sessions {
		s := &st.Sessions[i]
		s.Bound = p.shownKey(s.Bound)
		s.Client = ""
		s.Resource = ""
	}
	for i := range a.lines {
		p.hideLine(&a.lines[i])
	}
}

func (p *Handler) hideLine(l *line) {
	l.key = p.shownKey(l.key)
	if l.kind != isAction && !l.operator { // operators have no pseudonyms
		l.text = p.shownText(l.text)
	}
	if !l.accepted() { // the text of an error can name anything
		l.said = ""
	}
	for i := range l.verdicts {
		v := &l.verdicts[i]
		v.Key = p.shownKey(v.Key)
		v.Detail = p.shownText(v.Detail)
	}
	switch e := l.event.(type) {
	case push.SessionOpen:
		l.event = push.SessionOpen{Session: e.Session}
	case push.SessionRestored:
		e.JID = ""
		e.Client = ""
		e.Bound = p.shownKey(e.Bound)
		l.event = e
	case push.PushEnable:
		l.event = push.PushEnable{Session: e.Session}
	default:
	}
}

// resolve returns the account for a pseudonym or a JID. The JID can have any
// spelling and a resource.
func (p *Handler) resolve(name string) (string, bool) {
	isPseudonym := strings.HasPrefix(name, pseudonymPrefix) && !strings.Contains(name, "@")
	if p.cfg.Pseudonyms && isPseudonym {
		account := p.resolvePseudonym(name)
		return account, account != ""
	}
	h := p.cfg.History
	if h != nil && h.knows(name) {
		return name, true // the host's own spelling
	}
	if j, err := jid.Parse(name); err == nil && j.Localpart() != "" {
		return h.spelling(j.Bare().String()), true
	}
	return name, name != ""
}

// resolvePseudonym returns the account that has a pseudonym, or "".
func (p *Handler) resolvePseudonym(pseudonym string) string {
	p.names.mu.Lock()
	account := p.names.lookedUp[pseudonym]
	p.names.mu.Unlock()
	if account != "" || p.cfg.History == nil {
		return account
	}
	return p.cfg.History.findAccount(func(jid string) bool {
		return p.names.ofAccount(jid) == pseudonym
	})
}
