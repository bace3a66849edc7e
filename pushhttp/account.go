package pushhttp

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

type accountPage struct {
	page
	JID      string        `json:"jid"`
	Reach    time.Time     `json:"history_since,omitzero"`
	Whole    bool          `json:"history_whole"`
	First    sentence      `json:"summary"`
	Heads    []sentence    `json:"-"`
	Told     sentence      `json:"-"` // the text below the headlines
	Axis     *accountAxis  `json:"-"`
	Groups   []deviceGroup `json:"-"`
	Columns  []string      `json:"-"` // the devices with a column in the table of messages
	Messages []messageView `json:"messages,omitempty"`
	Entries  []entry       `json:"events,omitempty"`
	Devices  []deviceView  `json:"devices"`
	Sessions []sessionView `json:"sessions"`
	// ID is the connection to describe, if any, and Steps is its history.
	ID       string     `json:"id,omitempty"`
	Steps    []stepView `json:"steps,omitempty"`
	Older    string     `json:"older,omitempty"`
	Filter   filter     `json:"-"`
	Silent   int        `json:"silent_hidden,omitempty"`
	Ticket   string     `json:"-"`
	Download string     `json:"-"`
	Did      string     `json:"-"`
	query    url.Values
	sought   *message // the message nearest to the time that was looked up
	wrong    int      // the number of messages with a problem in the minute of sought
	// Unavailable is set if the registrations could not be read. Deferred is
	// the number of events that wait for the registrations. These events are
	// not on the page.
	Unavailable bool `json:"unavailable,omitempty"`
	Deferred    int  `json:"events_waiting,omitempty"`
	// Unkept says that the history does not reach back to the selected time.
	Unkept sentence `json:"not_kept,omitempty"`
	// Kept is the time at which the history starts.
	Kept time.Time `json:"-"`
}

// messageView is a row of the table of messages.
type messageView struct {
	Key     string       `json:"-"`
	At      time.Time    `json:"at"`
	ID      string       `json:"id,omitempty"`
	From    string       `json:"from,omitempty"`
	Kind    string       `json:"kind"`
	Class   string       `json:"class"`
	Silent  bool         `json:"silent,omitempty"`
	Trouble bool         `json:"trouble"`
	Sought  bool         `json:"looked_up,omitempty"`
	Marks   []answerView `json:"devices"`
	Story   string       `json:"story"`
	message *message
}

// filter selects messages or events.
type filter struct {
	Device   string
	Only     string // "", "untold", "trouble" or "silent"
	Events   bool   // show events instead of messages
	From, To string // as in the form, in Zone
	Zone     *time.Location
	Set      bool
	// at is the time that was looked up. The fields since and till contain the
	// same times as From and To. If Before is not zero, only messages with a
	// smaller number are shown.
	at, since, till time.Time
	Before          uint64
}

const (
	formTime    = "2006-01-02T15:04:05"
	pageEntries = 50 // messages on a page
	pageEvents  = 25 // events on a page
)

func filterOf(q url.Values) filter {
	f := filter{
		Device: q.Get("device"), Only: q.Get("only"), From: q.Get("from"), To: q.Get("to"),
		Events: q.Get("view") == "events", Zone: zoneOf(q.Get("tz")), at: formDate(q.Get("at"), time.UTC),
	}
	if f.Only == "no" { // the name in earlier versions
		f.Only = "untold"
	}
	f.since, f.till = formDate(f.From, f.Zone), formDate(f.To, f.Zone)
	f.Before, _ = strconv.ParseUint(q.Get("before"), 10, 64)
	f.Set = f.Device != "" || f.Only != "" || f.From != "" || f.To != ""
	return f
}

// formDate reads a time from a form. Browsers omit the seconds if they are
// zero.
func formDate(s string, zone *time.Location) time.Time {
	t, err := time.ParseInLocation(formTime, s, zone)
	if err != nil {
		t, _ = time.ParseInLocation(formTime[:len("2006-01-02T15:04")], s, zone)
	}
	return t
}

// zoneOf returns a time zone by its name, or by its offset east of UTC in
// minutes.
func zoneOf(s string) *time.Location {
	if m, err := strconv.Atoi(s); err == nil && m > -24*60 && m < 24*60 {
		return time.FixedZone("", m*60)
	}
	if z, err := time.LoadLocation(s); err == nil && s != "Local" && len(s) <= 64 {
		return z
	}
	return time.UTC
}

// Sought reports whether the filter belongs to a time that was looked up.
func (f filter) Sought() bool { return !f.at.IsZero() }

func (f *filter) within(at time.Time) bool {
	return !at.Before(f.since) && (f.till.IsZero() || at.Before(f.till.Add(time.Second)))
}

// accountInfo contains the state and the history of an account.
type accountInfo struct {
	*Handler
	jid      string // as shown on the pages
	now      time.Time
	status   push.AccountStatus
	err      error // the error of Inspect
	lines    []line
	track    *tracker
	names    names
	services []serviceView
	messages []*message
}

func (p *Handler) info(r *http.Request, name string, now time.Time) *accountInfo {
	a := &accountInfo{Handler: p, jid: p.shownJID(name), now: now}
	a.status, a.err = p.cfg.Engine.Inspect(r.Context(), name)
	if h := p.cfg.History; h != nil {
		a.lines = h.linesOf(name)
	}
	p.hideAccount(a)
	a.services, _, _ = p.currentState(r.Context(), now)
	a.deriveFields()
	return a
}

// deriveFields sets the fields that depend on the lines and the status.
func (a *accountInfo) deriveFields() {
	a.track = newTracker(a.lines, &a.status)
	a.messages = messagesOf(a.lines, a.track)
	a.names = namesOf(&a.status, a.track)
	addStatus(a.messages, &a.status, a.now)
}

func (p *Handler) account(w http.ResponseWriter, r *http.Request, operator string) {
	q := r.URL.Query()
	asked := strings.TrimSpace(q.Get("jid"))
	name, ok := p.resolve(asked)
	switch spelt := p.shownJID(name); {
	case asked == "":
		p.redirect(w, "./")
		return
	case !ok:
		p.fail(w, r, http.StatusNotFound, operator, "This server does not know a user with this name. Look up the user’s address instead.", nil)
		return
	case spelt != asked: // another spelling, or a JID instead of its pseudonym
		p.names.remember(name)
		p.redirect(w, "account?"+changeQuery(q, "jid", spelt).Encode())
		return
	}
	v := accountPage{page: p.page(visible(asked), "account", operator), JID: asked, Whole: true,
		Filter: filterOf(q)}
	a := p.info(r, name, v.Now)
	st := &a.status
	if a.err == nil && len(st.Registrations)+len(st.Sessions)+len(a.lines)+st.Deferred == 0 {
		p.fail(w, r, http.StatusNotFound, operator, p.server()+" knows nothing about "+visible(asked)+
			". Such a user has no device, no connection and no recent messages here. Check the spelling.", p.similarNames(name))
		return
	}
	v.Did = map[string]string{
		"ping":    "This server is waking the device. The list of messages shows the result.",
		"disable": "You have switched the device off. Its app can switch notifications on again.",
	}[q.Get("did")]
	db := p.database(v.Now)
	v.Unavailable = a.err != nil || len(st.Registrations) == 0 && (st.Deferred > 0 ||
		db != nil && db.State == "does not answer")
	v.Devices = a.devices(v.Unavailable)
	v.Sessions = a.sessions()
	v.sought, v.wrong = a.nearest(a.messages, v.Filter.at)
	var strips map[push.Key]*strip
	if h := p.cfg.History; h != nil {
		var whole bool
		if v.Kept, whole = h.keptSince(name); len(a.lines) > 0 {
			v.Reach, v.Whole = a.lines[0].at(), whole
		}
		v.Axis = accountAxisOf(v.Now, v.Kept, &v.Filter)
		strips = a.strips(&v)
	}
	v.Groups = groups(v.Devices, strips)
	v.Deferred, v.Unkept = st.Deferred, p.unkept(name, v.Filter.till)
	if v.ID = q.Get("session"); v.ID != "" {
		v.Steps = p.steps(a.lines, v.ID)
	}
	v.query = changeQuery(q, "before", "", "did", "")
	list := map[bool]func(*accountInfo) uint64{true: v.events, false: v.rows}[v.Filter.Events]
	if before := list(a); before > 0 {
		v.Older = v.Here("before", strconv.FormatUint(before, 10))
	}
	v.columns()
	a.summary(&v)
	v.Ticket = v.Here("to", cmp.Or(v.Filter.To, v.Now.In(v.Filter.Zone).Add(time.Second).Format(formTime)))
	if !p.cfg.Pseudonyms && len(a.lines) > 0 {
		v.Download = pageURL("trace", "jid", asked)
	}
	p.render(w, r, http.StatusOK, "account", &v)
}

// unkept returns a sentence that says when the history of an account starts, if
// it starts after the given time. Otherwise it returns nil.
func (p *Handler) unkept(name string, at time.Time) (s sentence) {
	if p.cfg.History == nil || at.IsZero() {
		return nil
	}
	since, start := p.cfg.History.keptSince(name)
	if !at.Before(since) {
		return nil
	}
	s.add("*These pages show nothing from before* %v", since)
	if start {
		s.say(", when this server was started")
	} else {
		s.say(", because older entries were deleted")
	}
	s.say(". For earlier times, look at the server’s log. If the server makes recordings, the command pushreplay shows these pages for them.")
	return s
}

// Here returns the page's address with a changed query.
func (v *accountPage) Here(change ...string) string {
	return "account?" + changeQuery(v.query, change...).Encode()
}

// events adds the events of a page, newest first. If there are older events, it
// returns the value of filter.Before for the next page. Otherwise it returns
// zero.
func (v *accountPage) events(a *accountInfo) (before uint64) {
	for _, e := range slices.Backward(a.entries(a.lines)) {
		if f := &v.Filter; f.Before > 0 && e.Seq >= f.Before || !f.includesEntry(&e) {
			continue
		}
		if len(v.Entries) == pageEvents {
			return v.Entries[pageEvents-1].Seq
		}
		v.Entries = append(v.Entries, e)
	}
	return 0
}

// rows adds the messages of a page, newest first. If there are older messages,
// it returns the value of filter.Before for the next page. Otherwise it returns
// zero.
func (v *accountPage) rows(a *accountInfo) (before uint64) {
	f := &v.Filter
	for _, m := range slices.Backward(a.messages) {
		if f.Before > 0 && m.number >= f.Before || !f.within(m.at) {
			continue
		}
		if m.silent && f.Only == "" {
			v.Silent++
			continue
		}
		row := messageView{
			Key: "m" + strconv.FormatUint(m.number, 10), At: m.at, ID: a.shownID(m.id), From: a.shownJID(m.from),
			Kind: m.kind, Class: m.class.String(), Silent: m.silent, Story: a.messageLink(m),
			Sought: m == v.sought, message: m,
		}
		for _, k := range a.answers(m) {
			if k.concerned() || len(m.deliveries) < 2 {
				row.Marks = append(row.Marks, k)
				row.Trouble = row.Trouble || k.trouble(a.now)
			}
		}
		if !f.includes(row.Marks) {
			continue
		}
		if len(v.Messages) == pageEntries {
			return before
		}
		v.Messages = append(v.Messages, row)
		before = m.number
	}
	return 0
}

// columns gives each device with a result on the page a column. A device that
// is gone gets one too, so that its results do not stand under another device.
func (v *accountPage) columns() {
	for _, row := range v.Messages {
		for _, k := range row.Marks {
			if k.Name != "" && len(v.Columns) <= maxColumns && !slices.Contains(v.Columns, k.Name) {
				v.Columns = append(v.Columns, k.Name)
			}
		}
	}
	if slices.Sort(v.Columns); len(v.Columns) > maxColumns {
		v.Columns = nil
	}
	for _, row := range v.Messages {
		for i := range row.Marks {
			row.Marks[i].Column = slices.Index(v.Columns, row.Marks[i].Name)
		}
	}
}

// includes reports whether the filter includes a message. answers says, for
// each device, what became of the message.
func (f *filter) includes(answers []answerView) bool {
	trouble := f.Only == "untold" || f.Only == "trouble"
	return f.Device == "" && !trouble || slices.ContainsFunc(answers, func(a answerView) bool {
		return (f.Device == "" || a.Key() == f.Device) &&
			(!trouble || a.Mark.trouble() || a.Mark == MarkWaiting ||
				f.Only == "trouble" && a.delivery != nil && a.delivery.failures() != nil)
	})
}

func (a *accountInfo) messageLink(m *message) string {
	if m.id != "" {
		return pageURL("story", "jid", a.jid, "stanza", a.shownID(m.id))
	}
	return pageURL("story", "jid", a.jid, "event", strconv.FormatUint(m.number, 10))
}

// changeQuery returns a copy of a query with some fields changed. The changes
// are pairs of a name and a value. Fields with an empty value are omitted.
func changeQuery(q url.Values, change ...string) url.Values {
	c := url.Values{}
	for name := range q {
		change = append([]string{name, q.Get(name)}, change...)
	}
	for i := 0; i+1 < len(change); i += 2 {
		if c.Set(change[i], change[i+1]); change[i+1] == "" {
			c.Del(change[i])
		}
	}
	return c
}

func pageURL(page string, query ...string) string {
	return page + "?" + changeQuery(nil, query...).Encode()
}
