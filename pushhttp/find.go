package pushhttp

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/trace"
	"mellium.im/xmpp/jid"
)

// findPage redirects to the page about the text in the search field. That can
// be:
//
//   - a user's JID in any spelling, its local part, or an xmpp: URI
//   - the JID of a sender without an account here, which leads to the sender's
//     latest message
//   - a push service, or the node of a device
//   - the ID of a message or session
//   - a time, alone, or before or after a JID
//
// Long names can be shortened as on the pages.
func (p *Handler) findPage(w http.ResponseWriter, r *http.Request, operator string) {
	q := r.URL.Query()
	asked := strings.TrimSpace(q.Get("q"))
	if asked == "" {
		p.redirect(w, "./")
		return
	}
	skew := p.skew()
	now := p.cfg.Now().Add(skew).In(zoneOf(q.Get("tz")))
	what, at := splitTime(asked, now)
	if first, rest, _ := strings.Cut(asked, " "); at.IsZero() {
		if rest, t := splitTime(rest+" "+first, now); !t.IsZero() {
			what, at = rest, t
		}
	}
	if !at.IsZero() {
		at = at.Add(-skew) // people read the time from the machine's clock
	}
	if what == "" {
		p.redirect(w, pageURL("accounts", "at", at.UTC().Format(formTime)))
		return
	}
	what = strings.Trim(what, `<>"`)
	if jid, ok := strings.CutPrefix(what, "xmpp:"); ok {
		what, _, _ = strings.Cut(jid, "?")
	}
	if target := p.lookUp(r, what, at); target != "" {
		p.redirect(w, target)
		return
	}
	check := "Check the spelling."
	if strings.Contains(what, " ") {
		check = "To look up a user at a certain time, write the address and the time like this: juliet@example.com 14:02, or juliet@example.com 2026-01-31 14:02."
	}
	p.fail(w, r, http.StatusNotFound, operator,
		p.server()+" knows nothing about “"+visible(abbreviate(what, 200))+
			"”. It found no user, message, connection, device or push service with this name. "+check, p.similarNames(what))
}

// lookUp returns the address of the page about a text, or "". It searches for
// users before messages and devices, because strangers can choose the IDs of
// messages and the nodes of devices. Such an ID could be the same text as a
// user's JID.
func (p *Handler) lookUp(r *http.Request, what string, at time.Time) string {
	if strings.HasPrefix(what, pseudonymPrefix) {
		if name, ok := p.resolve(what); ok && name != what {
			return accountAt(p.shownJID(name), at)
		}
	}
	if what == "" {
		return ""
	}
	services, _, _ := p.currentState(r.Context(), p.cfg.Now())
	if i := slices.IndexFunc(services, func(s serviceView) bool {
		return strings.EqualFold(s.Service, p.shownService(what))
	}); i >= 0 {
		return services[i].Link
	}
	address, host := what, ""
	if e, ok := p.cfg.Engine.(interface{ Host() string }); ok {
		host = e.Host()
	}
	named := strings.Contains(what, "@")
	if !named && host != "" {
		address += "@" + host // "juliet" alone
	}
	j, err := jid.Parse(address)
	target := ""
	if err == nil {
		address = j.Bare().String()
		name := p.cfg.History.spelling(address)
		known, sure := p.knowsAccount(r, name)
		if known || !sure {
			target = accountAt(p.shownJID(name), at)
		}
		if known || !sure && named {
			return target
		}
	}
	if p.cfg.History == nil {
		return target
	}
	return cmp.Or(p.search(r, what, address, at, err == nil && named && j.Domainpart() == host), target)
}

// knowsAccount reports whether an account has registrations, sessions or a
// history. sure is false if the database does not answer.
func (p *Handler) knowsAccount(r *http.Request, name string) (known, sure bool) {
	if h := p.cfg.History; h != nil && h.knows(name) {
		return true, true
	}
	st, err := p.cfg.Engine.Inspect(r.Context(), name)
	return len(st.Registrations)+len(st.Sessions) > 0, err == nil
}

// searchPeriod returns the period in which to search for an event, given the
// time that a user remembers.
func searchPeriod(at time.Time) (from, till time.Time) {
	return at.Add(-5 * time.Minute), at.Add(10 * time.Minute)
}

// search returns the address of the page about the latest match in the history,
// or "". The text can be the ID of a message or session, or the node of a
// device. Messages from the given sender also match. If a time is given, they
// match only if they are from around that time, and the one that went worst for
// the latest recipient is chosen. If sendersOnly is set, only
// messages from the sender match.
func (p *Handler) search(r *http.Request, text, sender string, at time.Time, sendersOnly bool) (address string) {
	from, till := searchPeriod(at)
	isPseudonym := strings.HasPrefix(text, pseudonymPrefix)
	start, end, shortened := strings.Cut(text, "…")
	same := func(name string) bool {
		return name == text || shortened && start != "" && end != "" &&
			strings.HasPrefix(name, start) && strings.HasSuffix(name, end)
	}
	recipient, by := "", "" // of the sender's message, if a time is given
	p.cfg.History.walk(func(l *line) bool {
		jid, k := p.shownJID(l.account.name), p.shownKey(l.key)
		switch {
		case sendersOnly:
		case same(l.key.Node) || same(k.Node):
			address = pageURL("account", "jid", jid, "device", k.Service+" "+k.Node)
		case l.kind == isEvent && same(l.event.Subject().ID):
			address = pageURL("account", "jid", jid, "session", p.shownID(l.event.Subject().ID)) + "#connection"
		}
		for _, st := range trace.Stanzas(l.event) {
			bySender := addr.Bare(st.From) == sender || isPseudonym && p.shownJID(st.From) == text
			if !sendersOnly && (same(st.ID) || same(st.MessageID)) || bySender && st.ID != "" &&
				st.Kind == push.KindMessage && (at.IsZero() || !l.at().Before(from) && !l.at().After(till)) {
				address = pageURL("story", "jid", jid, "stanza", p.shownID(st.ID))
				if bySender && !at.IsZero() {
					recipient, by = l.account.name, addr.Bare(st.From)
				}
			}
		}
		return address == ""
	})
	if recipient != "" {
		a := p.info(r, recipient, p.cfg.Now())
		others := func(m *message) bool { return addr.Bare(m.from) != by }
		if m, _ := a.nearest(slices.DeleteFunc(a.messages, others), at); m != nil {
			return a.messageLink(m)
		}
	}
	return address
}

// splitTime separates a time from the end of a text. It accepts RFC 3339, and
// 14:02, 14:02:11 or 2:02 pm, with a date before it or a zone after it. Dates
// can be written as on the pages, or as "yesterday". If a time without a year
// would be in the future, it means the previous day or year.
func splitTime(s string, now time.Time) (rest string, at time.Time) {
	fields := strings.Fields(s)
	if i := len(fields) - 2; i >= 0 && strings.EqualFold(fields[i], "yesterday") {
		fields[i] = now.AddDate(0, 0, -1).Format(time.DateOnly)
	}
	for n := min(3, len(fields)); n > 0; n-- {
		text := strings.Join(fields[len(fields)-n:], " ")
		for _, layout := range []string{
			time.RFC3339, "2006-01-02T15:04:05", "2006-01-02T15:04", "2006-01-02 15:04:05",
			"2006-01-02 15:04", "15:04:05", "15:04",
			"3:04 pm", "3:04pm", "3:04 PM", "3:04PM", "15:04:05Z07:00", "15:04Z07:00",
			"15:04:05 UTC", "15:04 UTC", "2006-01-02 15:04:05 UTC", "2006-01-02 15:04 UTC",
			"2 Jan 15:04:05", "2 Jan 15:04",
		} {
			t, err := time.ParseInLocation(layout, text, now.Location())
			if err != nil {
				continue
			}
			if t.Year() == 0 {
				date, years, days := now.In(t.Location()), 0, -1
				if strings.Contains(layout, "Jan") {
					date, years, days = t.AddDate(date.Year(), 0, 0), -1, 0
				}
				t = time.Date(date.Year(), date.Month(), date.Day(), t.Hour(), t.Minute(),
					t.Second(), 0, t.Location())
				if t.After(now) {
					t = t.AddDate(years, 0, days)
				}
			}
			rest = strings.TrimRight(strings.Join(fields[:len(fields)-n], " "), ",;: ")
			return strings.TrimSuffix(rest, " at"), t
		}
	}
	return s, time.Time{}
}

// similarNames returns links to accounts and push services whose names are
// similar to name.
func (p *Handler) similarNames(name string) (links []link) {
	h := p.cfg.History
	local, _, _ := strings.Cut(strings.ToLower(name), "@")
	if h == nil || p.cfg.Pseudonyms || len(local) < 2 || len(local) > 200 {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, n := range slices.Sorted(maps.Keys(h.accounts)) {
		if l, _, _ := strings.Cut(n, "@"); len(links) < 8 &&
			(misspelt(l, local) || strings.Contains(l, local)) {
			links = append(links, link{n, pageURL("account", "jid", n)})
		}
	}
	for _, n := range slices.Sorted(maps.Keys(h.sums.services)) {
		if len(links) < 8 && strings.Contains(n, local) {
			links = append(links, link{n, pageURL("service", "name", n)})
		}
	}
	return links
}

// misspelt reports whether two names differ by one letter, or by two letters
// that are swapped.
func misspelt(a, b string) bool {
	for a != "" && b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for a != "" && b != "" && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	return len(a) <= 1 && len(b) <= 1 || len(a) == 2 && len(b) == 2 && a[0] == b[1] && a[1] == b[0]
}
