package pushhttp

import (
	"slices"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/words"
)

// This file shows why apps could not enable push. Either Policy.AllowedServices
// lacks their push service, or their command to register there has failed. In
// the second case, the Engine does not learn of the app.

// barredView counts what was prevented at a push service that is not allowed.
type barredView struct {
	Service string `json:"service"`
	// Requests is the number of times that an app could not enable push.
	Requests int `json:"requests_refused"`
	// Withheld is the number of events that did not notify a device that was
	// registered earlier.
	Withheld int `json:"notifications_withheld"`
	// At and JID are the time and the account of the latest case.
	At  time.Time `json:"at"`
	JID string    `json:"jid"`
}

// barredList contains the latest push services that were not allowed.
type barredList []barredView

// add counts what a line says about services that are not allowed. The lines
// must be added from the newest to the oldest. account is the line's account.
func (b *barredList) add(l *line, account string) {
	if l.refusesEnable() {
		b.of(l.key.Service, l, account).Requests++
	}
	for i := range l.verdicts {
		if v := &l.verdicts[i]; v.Reason == push.ReasonServiceNotAllowed {
			b.of(v.Service, l, account).Withheld++
		}
	}
}

// of returns the counts of a service. If the service is new, l is its latest
// line. Clients choose the services, so those beyond a limit are not listed.
func (b *barredList) of(service string, l *line, account string) *barredView {
	for i := range *b {
		if v := &(*b)[i]; v.Service == service {
			return v
		}
	}
	if len(*b) == shownServices {
		return new(barredView)
	}
	*b = append(*b, barredView{Service: service, At: l.at(), JID: account})
	return &(*b)[len(*b)-1]
}

// barred returns the services in the whole history that were not allowed.
func (p *Handler) barred() barredList {
	var all barredList
	p.cfg.History.walk(func(l *line) bool {
		all.add(l, l.account.name)
		return true
	})
	for i := range all {
		all[i].Service = p.shownService(all[i].Service)
		all[i].JID = p.shownJID(all[i].JID)
	}
	return all
}

// refusedServices returns the services at which the account's apps were not
// allowed to enable push, and have not enabled it since.
func (a *accountInfo) refusedServices() barredList {
	var all barredList
	enabled := make(map[string]bool)
	for i := range slices.Backward(a.lines) {
		l := &a.lines[i]
		if l.change == push.ChangeAdded || l.change == push.ChangeUpdated {
			enabled[l.key.Service] = true
		}
		if l.refusesEnable() && !enabled[l.key.Service] {
			all.add(l, a.jid)
		}
	}
	return all
}

// trouble returns a headline about the refused requests of one account.
func (v *barredView) trouble() trouble {
	return trouble{
		Head: phrase("*This server does not allow* %v", v.Service),
		More: phrase("An app asked for notifications through %v, and this server refused "+
			plural(v.Requests, "time")+", last at %v. "+allowService, v.Service, v.At),
	}
}

// failedCommand is the latest command of an account that has failed.
type failedCommand struct {
	at               time.Time
	account, service string
	cause            string
}

// maxFailedCommands limits the accounts for which a History keeps a command.
const maxFailedCommands = 64

// CommandFailed records that a command (XEP-0050) from a client of an account
// to another domain has failed. Most apps register at their push service with
// such a command. The pages show the cause for a day, or until the account
// enables push at that domain. The cause must not contain secrets.
//
// Set pushlink.Config.CommandFailed to this method. Calls can overlap.
func (h *History) CommandFailed(account, service string, cause error) {
	c := failedCommand{at: h.now(), account: account, service: cut(service)}
	if cause != nil {
		c.cause = words.Cut(cause.Error(), maxDetail)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.commands = slices.DeleteFunc(h.commands, func(old failedCommand) bool {
		return old.account == account
	})
	h.commands = slices.Insert(h.commands, 0, c)
	h.commands = h.commands[:min(len(h.commands), maxFailedCommands)]
}

// forgetCommand removes the failed command of an account that has enabled push
// at a service. h.mu must be held.
func (h *History) forgetCommand(account, service string) {
	h.commands = slices.DeleteFunc(h.commands, func(c failedCommand) bool {
		return addr.Same(c.account, account) && addr.Same(c.service, addr.Domain(service))
	})
}

// failedCommands returns the commands that have failed in the last day, as the
// pages show them. The latest is first. If account is empty, the commands of
// all accounts count.
func (p *Handler) failedCommands(account string, now time.Time) (all []failedCommand) {
	h := p.cfg.History
	if h == nil {
		return nil
	}
	h.mu.Lock()
	commands := slices.Clone(h.commands)
	h.mu.Unlock()
	for _, c := range commands {
		if now.Sub(c.at) >= aDay || account != "" && !addr.Same(c.account, account) {
			continue
		}
		c.account = p.shownJID(c.account)
		c.service = p.shownService(c.service)
		if p.cfg.Pseudonyms {
			c.cause = "" // the text of an error can name anything
		}
		all = append(all, c)
	}
	return all
}

// trouble returns a headline about the command.
func (c *failedCommand) trouble() trouble {
	return trouble{
		Head: phrase("*An app could not register* at %v", c.service),
		More: phrase("The app’s command failed at %v. If the command was for notifications, "+
			"the app gets none until it tries again.%v", c.at, quote(c.cause)),
	}
}
