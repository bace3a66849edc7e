package api

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// wakeAndFetch lets a message notify the sleeping phone with the session s. The
// phone fetches it, and sleeps again.
func wakeAndFetch(a inside.Account, s SessionID, st Stanza, f Facts) {
	a.Handle(ArchiveAdded{Account: juliet, Stanza: st}, f, nil)
	a.Handle(StanzaQueued{Session: s, Stanza: st}, f, nil)
	for _, k := range a.Due(f.Now, nil, nil) {
		a.Begin(k, f.Now, nil)
		a.End(k, Reply{}, f.Now, nil)
	}
	a.Handle(HibernationEnd{Session: s}, f, nil)
	a.Handle(Acknowledged{Session: s, IDs: []string{st.ID}}, f, nil)
	a.Handle(HibernationStart{Session: s}, f, nil)
}

// An account holds little more than the records of three days, even between two
// calls of Prune. A message that has notified takes 80 bytes and an index.
func TestMemoryOfThreeDays(t *testing.T) {
	testenv.Slow(t)
	const perDay = 96
	a, s := phoneAccount(newYear)
	f := Facts{Now: newYear}
	a.Handle(HibernationStart{Session: s}, f, nil)
	empty := bytesHeldBy(a)
	most := 0
	for i := range 6 * perDay {
		f.Now = f.Now.Add(24 * time.Hour / perDay)
		wakeAndFetch(a, s, fromRomeo(i), f)
		most = max(most, bytesHeldBy(a)-empty)
	}
	assert.Less(t, most, 3*perDay*110)

	f.Now = f.Now.Add(60 * time.Hour)
	wakeAndFetch(a, s, fromRomeo(-1), f)
	assert.Less(t, bytesHeldBy(a)-empty, most/4, "quiet days have freed too little")
}

// Before Prune, a message is forgotten only if no queue can contain it.
func TestWhenDeliveredStanzasExpire(t *testing.T) {
	const late = 4 * 24 * time.Hour
	old := fromRomeo(0)
	laptop := SessionID{Account: juliet, ID: "laptop"}
	opens := SessionOpen{Session: laptop}
	sleeps := HibernationStart{Session: laptop}
	presence := Stanza{Kind: KindPresence, From: old.From}
	request := presence
	request.Class = ClassImportant
	request.Content = ContentSubscription
	for name, c := range map[string]struct {
		after     time.Duration
		events    []Event
		inCluster bool
		forgotten bool
	}{
		"three days":  {after: 72*time.Hour + 10*time.Minute},
		"longer":      {after: 72*time.Hour + 11*time.Minute, forgotten: true},
		"a cluster":   {after: late, inCluster: true},
		"connected":   {after: late, events: []Event{opens}},
		"empty queue": {after: late, events: []Event{opens, sleeps}, forgotten: true},
		"resumed":     {after: late, events: []Event{opens, sleeps, HibernationEnd{Session: laptop}}},
		"just ended":  {after: late, events: []Event{opens, SessionClose{Session: laptop}}},
		"a request":   {after: late, events: []Event{Offline{Account: juliet, Stanza: request}}},
		"stuck": {after: late, events: []Event{
			opens, HibernationStart{Session: laptop, Stanzas: []Stanza{old}},
		}},
		"queued later": {after: late, events: []Event{
			opens, sleeps, StanzaQueued{Session: laptop, Stanza: old},
		}},
		"only a presence": {after: late, forgotten: true, events: []Event{
			opens, sleeps, StanzaQueued{Session: laptop, Stanza: presence},
		}},
	} {
		a, s := phoneAccount(newYear)
		f := Facts{Now: newYear, Confirmed: c.inCluster}
		a.Handle(HibernationStart{Session: s}, f, nil)
		wakeAndFetch(a, s, old, f)
		f.Now = f.Now.Add(c.after)
		a.Handle(HibernationEnd{Session: s}, f, nil)
		for _, ev := range c.events {
			a.Handle(ev, f, nil)
		}
		a.Handle(HibernationStart{Session: s}, f, nil)
		wakeAndFetch(a, s, fromRomeo(1), f)
		var d Decision
		a.Handle(Offline{Account: juliet, Stanza: old}, f, &d)
		assert.Equal(t, c.forgotten, d.Notifies(), name)
	}
}
