package pushhttp

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/token"
)

// This file finds the accounts of a device token, and keeps tokens out of
// addresses. An address ends up in a browser's history and a proxy's log.

// searchForm answers the form of a search, which uses POST because its text can
// be a token. name is the page that shows the result.
func (p *Handler) searchForm(w http.ResponseWriter, r *http.Request, operator, name string) {
	r.Body = http.MaxBytesReader(w, r.Body, maxQuery)
	if r.ParseForm() != nil {
		p.fail(w, r, badForm.status, operator, badForm.why)
		return
	}
	text := r.PostForm.Get("q")
	if name != "find" || !token.IsIn(text) {
		p.redirect(w, name+"?"+changeQuery(r.PostForm, "q", token.Hide(text)).Encode())
		return
	}
	r = r.Clone(r.Context()) // the text can also be an ID, which must stay whole
	r.URL.RawQuery = r.PostForm.Encode()
	p.get(w, r, operator, name)
}

// holdersPage lists the accounts that have or had a token.
type holdersPage struct {
	page
	Holders []link `json:"holders"`
	// Unsearched says where the token could not be searched.
	Unsearched string `json:"not_searched,omitempty"`

	node string // one that was found, or its pseudonym if that was searched for
}

// findHolders searches the history and the Store for the token v.Asked. Each
// link selects the device, and the time at unless that is zero.
func (p *Handler) findHolders(ctx context.Context, v *holdersPage, at time.Time) {
	pattern := token.Parse(v.Asked)
	found := make(map[string]push.Key)
	add := func(account string, k push.Key) {
		node := k.Node
		if !pattern.Matches(node) {
			node = p.shown().key(k).Node
		}
		if _, known := found[account]; !known && pattern.Matches(node) {
			found[account] = k
			v.node = node
		}
	}
	var rs []push.Registration
	err := push.ErrNoLister
	if e, ok := p.cfg.Engine.(push.NodeFinder); ok {
		rs, err = e.FindNodes(ctx, pattern.Prefix, pattern.Suffix, maxGivenUp)
	}
	for _, r := range rs {
		add(r.Account, r.Key)
	}
	for l := range p.cfg.History.walk {
		add(l.account.name, l.key)
	}
	for _, account := range slices.Sorted(maps.Keys(found)) {
		user := p.userLink(account)
		user.To = accountAt(user.Text, at, "device", deviceKey(p.shown().key(found[account])))
		v.Holders = append(v.Holders, user)
	}
	switch {
	case errors.Is(err, push.ErrNoLister):
		v.Unsearched = "This server’s database cannot search for a token."
	case err != nil, len(rs) == maxGivenUp:
		v.Unsearched = "The search for a token in the database did not finish."
	case p.cfg.Cluster != nil:
		v.Unsearched = "The devices of the other nodes were not searched for a token."
	}
}

// showHolders leads to the only account of a token, or else lists the accounts.
// The address of the list has the masked form of a whole token, because the
// short form can also be that of another user's token.
func (p *Handler) showHolders(w http.ResponseWriter, r *http.Request, v holdersPage, at time.Time) {
	switch masked := token.Masked(v.node); {
	case len(v.Holders) == 1 && v.Unsearched == "":
		p.redirect(w, v.Holders[0].To)
	case v.Asked != masked && token.IsIn(v.Asked):
		p.redirect(w, pageURL("find", "q", masked, "at", formText(at)))
	case r.Method == http.MethodPost: // a browser could not go back to the page
		p.redirect(w, pageURL("find", "q", v.Asked, "at", formText(at)))
	default:
		v.Live = false // each update would read the whole database
		p.render(w, r, http.StatusOK, "holders", &v)
	}
}
