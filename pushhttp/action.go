package pushhttp

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/xmpp-push/push"
)

// Action describes a change that an operator made to a device.
type Action struct {
	At       time.Time
	Operator string
	// Kind is "ping", "disable" or "revive". The kind "revive" concerns all
	// devices that a push service had refused. Account and Node are then empty.
	Kind    string
	Account string
	push.Key
	// Err is nil if the action succeeded.
	Err error
}

// reviver is an Engine that can enable disabled registrations again. A
// [push.Engine] returns [push.ErrNoReviver] if its Store does not support this.
type reviver interface {
	Revive(ctx context.Context, r push.Revival) (accounts int, err error)
}

// performAction performs the action of a form, and redirects to the page of the
// form.
func (p *Handler) performAction(w http.ResponseWriter, r *http.Request, operator, kind string) {
	refuse := func(status int, why string) { p.fail(w, r, status, operator, why, nil) }
	switch {
	case p.cfg.ReadOnly:
		refuse(http.StatusForbidden, "Refused: these pages can only be read. Their settings do not allow changes.")
		return
	case kind != "ping" && kind != "disable" && kind != "revive":
		refuse(http.StatusNotFound, "This page does not exist.")
		return
	case r.ParseForm() != nil || r.PostForm.Get("service") == "":
		refuse(http.StatusBadRequest, "This request does not come from a button on these pages. Load the page again, and try once more.")
		return
	}
	a := Action{At: time.Now(), Operator: operator, Kind: kind,
		Key: push.Key{Service: r.PostForm.Get("service")}}
	if kind == "revive" {
		p.revive(w, r, a, refuse)
		return
	}
	a.Account, _ = p.resolve(r.PostForm.Get("jid"))
	a.Node = r.PostForm.Get("node")
	st, err := p.cfg.Engine.Inspect(r.Context(), a.Account)
	if err != nil {
		refuse(http.StatusServiceUnavailable, "This server could not read the user’s devices. Try again later.")
		return
	}
	i := slices.IndexFunc(st.Registrations, func(r push.RegistrationStatus) bool {
		return r.Key == a.Key || p.shownKey(r.Key) == a.Key
	})
	if i < 0 {
		refuse(http.StatusNotFound, "The user no longer has this device.")
		return
	}
	a.Key = st.Registrations[i].Key
	var ev push.Event = push.PushDisable{Session: push.SessionID{Account: a.Account}, Key: a.Key}
	if kind == "ping" {
		ev = push.Ping{Account: a.Account, Registrations: []push.Key{a.Key}}
	} else if a.Node == "" && len(st.Registrations) > 1 {
		// A PushDisable without a node would remove all registrations of the
		// service (XEP-0357 §6).
		ev = push.AffiliationNone{Account: a.Account, Key: a.Key}
	}
	_, a.Err = p.cfg.Engine.Handle(r.Context(), ev)
	if p.audit(r, a); a.Err != nil {
		refuse(http.StatusServiceUnavailable, "This server could not make the change. Its log says why.")
		return
	}
	if p.cfg.History != nil {
		p.cfg.History.acted(p.cfg.Now(), &a)
	}
	p.redirect(w, pageURL("account", "jid", p.shownJID(a.Account), "did", kind))
}

// audit logs an action and calls Config.Audit.
func (p *Handler) audit(r *http.Request, a Action, more ...slog.Attr) {
	p.off.changedNow()
	p.cfg.Logger.LogAttrs(r.Context(), slog.LevelInfo, "pushhttp: "+a.Kind, append([]slog.Attr{
		slog.String("operator", a.Operator), slog.String("account", a.Account),
		slog.String("service", a.Service), slog.String("node", a.Node), slog.Any("error", a.Err),
	}, more...)...)
	if p.cfg.Audit == nil {
		return
	}
	// Each action has its own name. Otherwise a call that hangs would prevent
	// the calls for later actions.
	err := p.audits.Call(a.At.String(), pageTime, func() error { p.cfg.Audit(a); return nil })
	if err != nil {
		p.cfg.Logger.Error("pushhttp: an action may be missing in the audit record", slog.Any("error", err))
	}
}

// revive enables the devices that were disabled because of a certain reply of a
// push service.
func (p *Handler) revive(w http.ResponseWriter, r *http.Request, a Action,
	refuse func(status int, why string)) {
	e, can := p.cfg.Engine.(reviver)
	since, err := time.ParseDuration(r.PostForm.Get("since"))
	if !can || err != nil || since < 0 {
		refuse(http.StatusBadRequest, "This request does not come from a button on these pages. Load the page again, and try once more.")
		return
	}
	a.Service = cmp.Or(p.givenUp(r.Context()).services[a.Service], a.Service)
	want := push.Revival{Service: a.Service, Cause: r.PostForm.Get("cause")}
	if since > 0 {
		want.Since = a.At.Add(-since)
	}
	accounts := 0
	accounts, a.Err = e.Revive(r.Context(), want)
	p.audit(r, a, slog.String("cause", want.Cause), slog.Time("since", want.Since),
		slog.Int("accounts", accounts))
	switch {
	case errors.Is(a.Err, push.ErrNoReviver):
		refuse(http.StatusNotImplemented, "This server’s database does not support this. Ask the users to open the app. This switches notifications on again.")
	case a.Err != nil:
		refuse(http.StatusServiceUnavailable,
			"This server could not enable all devices. Its log says why.")
	default:
		p.redirect(w, pageURL("service", "name", p.shownService(a.Service), "revived", strconv.Itoa(accounts)))
	}
}
