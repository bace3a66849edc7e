package main

import (
	"cmp"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/xmpp-push/push/examples/server/internal/element"
	"mellium.im/xmpp/jid"
)

// This file implements an account's message archive (XEP-0313) and the
// preferences for it (XEP-0441).

const (
	nsMAM = "urn:xmpp:mam:2"
	nsRSM = "http://jabber.org/protocol/rsm"
	// maxPage limits the number of messages in the result of a query.
	maxPage = 250
	// maxPageBytes limits the approximate size of the result of a query.
	maxPageBytes = 1 << 20
)

// archive stores a message in the archive, if it belongs there. It adds the
// message's ID in the archive (XEP-0359). If offline is set, the message is
// also stored offline, in the same write.
func (a *account) archive(m *message, offline bool) {
	m.el = m.el.Copy()
	kept := belongsInArchive(m.el) && a.prefs.shouldArchive(a, a.peerOf(m))
	if kept {
		m.el.Add(element.New(nsStanID, "stanza-id", "id", m.id, "by", a.jid))
	}
	m.xml = m.el.AppendAlone(nil)
	if kept {
		m.archived, m.offline = true, offline
		a.saveMessage(m)
	}
	a.reportMessage(m)
}

// peerOf returns the bare JID with which the account has exchanged a message.
func (a *account) peerOf(m *message) string {
	for _, attr := range []string{"from", "to"} {
		if j, err := a.srv.addresses.parse(m.el.Get(attr)); err == nil && j.bare != a.jid {
			return j.bare
		}
	}
	return a.jid
}

// belongsInArchive reports whether a message contains text from a person, or
// information that is needed to understand the conversation.
func belongsInArchive(st *element.Element) bool {
	switch st.Get("type") {
	case "error", "headline", "groupchat":
		return false
	}
	if st.Child(nsHints, "no-store") != nil || st.Child(nsHints, "no-permanent-store") != nil {
		return false
	}
	return st.Child(nsHints, "store") != nil ||
		st.Child("", "body") != nil || st.Child("", "subject") != nil ||
		st.Child("urn:xmpp:eme:0", "encryption") != nil ||
		st.Child("urn:xmpp:receipts", "received") != nil ||
		st.Child("urn:xmpp:chat-markers:0", "") != nil ||
		isCall(st) ||
		st.Child("jabber:x:conference", "x") != nil || isInvitation(st)
}

// isCall reports whether a message belongs to a call (XEP-0353, XEP-0482).
func isCall(st *element.Element) bool {
	return st.Child("urn:xmpp:jingle-message:0", "") != nil ||
		st.Child("urn:xmpp:call-invites:0", "") != nil
}

// isInvitation reports whether a message is an invitation that a room has
// forwarded (XEP-0045 §7.8.2).
func isInvitation(st *element.Element) bool {
	return st.Child("http://jabber.org/protocol/muc#user", "x").Child(
		"http://jabber.org/protocol/muc#user", "invite",
	) != nil
}

// archiveIQ answers requests to the archive from the account's own clients.
func (x *session) archiveIQ(iq *element.Element) *element.Element {
	get := iq.Get("type") == "get"
	switch iq.First().Name.Local {
	case "query":
		if get {
			return element.Result(
				iq,
				element.New(nsMAM, "query").Add(element.Form(
					"form", nsMAM, "with", "", "start", "", "end", "",
				)),
			)
		}
		return x.query(iq)
	case "prefs":
		return x.prefsIQ(iq)
	}
	return element.Error(iq, "cancel", "service-unavailable")
}

// archivePrefs says which messages to archive (XEP-0441). The zero value
// archives all.
type archivePrefs struct {
	// Default is "always", "never" or "roster". If empty, "always" is used.
	Default string
	// Always and Never contain the bare JIDs to which Default does not apply.
	Always, Never []string
}

// shouldArchive reports whether to archive messages from and to the bare JID
// peer.
func (p *archivePrefs) shouldArchive(a *account, peer string) bool {
	switch {
	case slices.Contains(p.Never, peer):
		return false
	case slices.Contains(p.Always, peer):
		return true
	case p.Default == "roster":
		c := a.roster[peer]
		return c != nil && c.item(peer) != nil
	}
	return p.Default != "never"
}

// prefsIQ answers a client that reads or changes the archive preferences.
func (x *session) prefsIQ(iq *element.Element) *element.Element {
	a := x.acct
	a.mu.Lock()
	defer a.mu.Unlock()
	if iq.Get("type") == "set" {
		set := iq.First()
		p := archivePrefs{Default: set.Get("default")}
		if !slices.Contains([]string{"always", "never", "roster"}, p.Default) {
			return element.Error(iq, "modify", "bad-request")
		}
		for list, jids := range map[string]*[]string{"always": &p.Always, "never": &p.Never} {
			for _, c := range set.Child(nsMAM, list).Children() {
				j, err := jid.Parse(c.Text())
				if err != nil {
					return element.Error(iq, "modify", "jid-malformed")
				}
				*jids = append(*jids, j.Bare().String())
			}
		}
		if len(p.Always)+len(p.Never) > 1000 {
			return element.Error(iq, "cancel", "not-acceptable")
		}
		a.prefs = p
		a.srv.db.Do(
			"INSERT INTO preference VALUES (?, ?) ON CONFLICT (account) DO UPDATE SET json = excluded.json",
			a.jid, toJSON(p),
		)
	}
	prefs := element.New(nsMAM, "prefs", "default", cmp.Or(a.prefs.Default, "always"))
	for _, l := range []struct {
		name string
		jids []string
	}{{"always", a.prefs.Always}, {"never", a.prefs.Never}} {
		list := element.New(nsMAM, l.name)
		for _, j := range l.jids {
			list.Add(element.New(nsMAM, "jid").Add(j))
		}
		prefs.Add(list)
	}
	return element.Result(iq, prefs)
}

// archived is a message that was read from the archive.
type archived struct {
	n  int64
	id string
	at time.Time
	el *element.Element
}

// query answers a query of the archive with a page of messages.
func (x *session) query(iq *element.Element) *element.Element {
	q := iq.First()
	a := x.acct
	if err := a.srv.db.Settle(); err != nil {
		return element.Error(iq, "wait", "internal-server-error")
	}
	f, ok := a.parseFilter(q.Child(element.NSForm, "x"))
	if !ok {
		return element.Error(iq, "modify", "bad-request")
	}
	p, err := a.page(f, q.Child(nsRSM, "set"))
	if err != nil {
		a.srv.log.Error("archive", "account", a.jid, "err", err)
		return element.Error(iq, "wait", "internal-server-error")
	}
	if p == nil {
		return element.Error(iq, "cancel", "item-not-found")
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if !x.usesArchive {
		x.usesArchive = true
		x.save()
	}
	for _, m := range p.items {
		x.sendNew(element.New("", "message", "from", a.jid, "to", x.jid.String()).Add(
			element.New(nsMAM, "result", "id", m.id, "queryid", q.Get("queryid")).Add(
				element.New("urn:xmpp:forward:0", "forwarded").Add(element.Delay("", m.at), m.el))))
	}
	fin := element.New(nsMAM, "fin")
	if p.complete {
		fin.Set("complete", "true")
	}
	return element.Result(iq, fin.Add(p.summary))
}

// startTag is an SQL expression for the start tag of a stored message. In the
// values of its attributes, the characters > and ' are escaped.
const startTag = "CAST(substr(xml, 1, instr(xml, x'3e')) AS TEXT)"

// filter is an SQL condition for messages, with its arguments.
type filter struct {
	where string
	args  []any
}

func (f filter) and(where string, args ...any) filter {
	return filter{f.where + " AND " + where, append(slices.Clip(f.args), args...)}
}

// parseFilter reads the form of a query (XEP-0313 §4.1). It returns false if
// the form is invalid.
func (a *account) parseFilter(form *element.Element) (filter, bool) {
	var f filter
	if with := form.Field("with"); with != "" {
		j, err := jid.Parse(with)
		if err != nil {
			return f, false
		}
		if bare := j.Bare().String(); bare != a.jid || j.Resourcepart() == "" {
			f = f.and("peer = ?", bare)
		}
		if j.Resourcepart() != "" { // §4.1.1
			value := string(element.Escape(nil, j.String())) + "'"
			f = f.and("(instr("+startTag+", ?) OR instr("+startTag+", ?))", " from='"+value, " to='"+value)
		}
	}
	for field, where := range map[string]string{"start": "at >= ?", "end": "at <= ?"} {
		if text := form.Field(field); text != "" {
			at, err := time.Parse(time.RFC3339, text)
			if err != nil {
				return f, false
			}
			f = f.and(where, at.UnixMilli())
		}
	}
	return f, true
}

// errPageFull ends the reading of rows when a page is complete.
var errPageFull = errors.New("enough")

type page struct {
	items    []archived
	complete bool
	summary  *element.Element
}

// page returns a page of the messages that match f (XEP-0059). rsm can limit
// the page to the first messages after a certain message, or to the last
// messages before one. If the archive does not contain that message, page
// returns nil.
func (a *account) page(f filter, rsm *element.Element) (*page, error) {
	size := maxPage
	if n, err := strconv.Atoi(rsm.Child(nsRSM, "max").Text()); err == nil && n >= 0 {
		size = min(n, size)
	}
	f = filter{"account = ? AND archived = 1" + f.where, append([]any{a.jid}, f.args...)}
	number := func(sql string, f filter) (n int64, err error) {
		err = a.srv.db.Read(func(scan func(...any) error) error {
			return scan(&n)
		}, "SELECT "+sql+" FROM message WHERE "+f.where, f.args...)
		return n, err
	}
	all, err := number("count(*)", f)
	if err != nil {
		return nil, err
	}
	part := f
	before := rsm.Child(nsRSM, "before")
	for _, bound := range []struct {
		at    *element.Element
		where string
	}{{rsm.Child(nsRSM, "after"), "n > ?"}, {before, "n < ?"}} {
		id := bound.at.Text()
		if id == "" {
			continue
		}
		n, err := number(
			"coalesce(max(n), 0)",
			filter{"account = ? AND archived = 1 AND id = ?", []any{a.jid, id}},
		)
		if n == 0 || err != nil {
			return nil, err
		}
		part = part.and(bound.where, n)
	}
	order := "n"
	if before != nil {
		order = "n DESC"
	}
	bytes := 0
	p := &page{summary: element.New(nsRSM, "set").Add(element.New(nsRSM, "count").Add(
		strconv.FormatInt(all, 10),
	))}
	err = a.srv.db.Read(func(scan func(...any) error) error {
		var m archived
		var at int64
		var xml []byte
		err := scan(&m.n, &m.id, &at, &xml)
		if bytes += len(xml); err == nil && bytes > maxPageBytes && len(p.items) > 0 {
			size = min(size, len(p.items)) // the page is full, and there are more messages
			p.items = append(p.items, m)
			return errPageFull
		}
		if err == nil {
			m.el, err = element.Parse(xml)
		}
		m.at = time.UnixMilli(at)
		p.items = append(p.items, m)
		return err
	}, "SELECT n, id, at, xml FROM message WHERE "+part.where+" ORDER BY "+order+" LIMIT ?",
		append(part.args, size+1)...)
	if err != nil && err != errPageFull {
		return nil, err
	}
	p.complete = len(p.items) <= size
	p.items = p.items[:min(size, len(p.items))]
	if before != nil {
		slices.Reverse(p.items)
	}
	if len(p.items) > 0 {
		first, last := p.items[0], p.items[len(p.items)-1]
		index, err := number("count(*)", f.and("n < ?", first.n))
		if err != nil {
			return nil, err
		}
		p.summary.Add(
			element.New(nsRSM, "first", "index", strconv.FormatInt(index, 10)).Add(first.id),
			element.New(nsRSM, "last").Add(last.id),
		)
	}
	return p, nil
}
