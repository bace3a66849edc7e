package simulation

import (
	"context"
	"log/slog"
	"slices"
	"strings"
)

// This file contains the server's hooks. They record how long each call has
// taken, for the oracle.

// The hooks have the names that package double reports.
const (
	hookUnread        part = "Unread"
	hookSubscriptions part = "PendingSubscriptions"
	hookElsewhere     part = "Elsewhere"
	hookChat          part = "Chat"
	hookContact       part = "Contact"
	hookVetoStanza    part = "VetoStanza"
	hookVetoPublish   part = "VetoPublish"
	hookResumeTimeout part = "ResumeTimeout"
	hookObserver      part = "Observer"
	hookQuick         part = "Quick"
	hookLogger        part = "Logger"
)

var (
	hooks = []part{
		hookUnread, hookSubscriptions, hookElsewhere, hookChat, hookContact, hookVetoStanza,
		hookVetoPublish, hookResumeTimeout, hookObserver, hookQuick, hookLogger,
	}
	// publishHooks are called before a publish.
	publishHooks = []part{hookUnread, hookSubscriptions, hookVetoPublish}
)

// callHook is called first by each hook.
func (p *process) callHook(ctx context.Context, name, account string) error {
	hook := part(name)
	p.lock()
	defer p.unlock()
	if !p.isCalled(hook) {
		return errEnded
	}
	u := p.byJID[account]
	tr := p.troubleOf(hook, u)
	if tr == nil {
		return nil
	}
	defer p.occupy(p.line(hook), hookSlots, hookTurn)()
	if u != nil {
		call := u.hookCalls.add(p.now(), p.now()+hookTurn)
		defer func() { call.to = min(call.to, p.now()) }()
		if slices.Contains(publishHooks, hook) {
			u.excuseSlowStart(call)
		}
	}
	if hook == hookVetoStanza {
		p.excuseTroubledVeto(u, tr)
	}
	return p.suffer(ctx, tr)
}

// logger is the handler of a process's log.
type logger struct{ *process }

func (l logger) Enabled(context.Context, slog.Level) bool { return true }
func (l logger) WithAttrs([]slog.Attr) slog.Handler       { return l }
func (l logger) WithGroup(string) slog.Handler            { return l }

func (l logger) Handle(ctx context.Context, r slog.Record) error {
	var account string
	var text strings.Builder
	for a := range r.Attrs {
		text.WriteString(a.Value.String())
		if a.Key == "account" {
			account = a.Value.String()
		}
	}
	l.lock()
	l.checkLog(l.byJID[account], r.Message+text.String())
	l.unlock()
	return l.callHook(ctx, string(hookLogger), account)
}
