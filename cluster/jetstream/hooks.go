package jetstream

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/hostcall"
)

// hooks contains the host's functions that a Node calls.
type hooks struct {
	vetoStanza, vetoPublish, unread, publish, resume, observer hostcall.Func

	timeout time.Duration // Config.Push.HookTimeout or its default
}

func (hs *hooks) all() []*hostcall.Func {
	return []*hostcall.Func{&hs.vetoStanza, &hs.vetoPublish, &hs.unread, &hs.publish, &hs.resume,
		&hs.observer}
}

// maxHanging limits the calls of a hook that have exceeded Push.HookTimeout and
// are still running. At the limit, the Node no longer calls the hook. The limit
// is low, because each of these calls has delayed the events of a partition by
// HookTimeout.
const maxHanging = 4

// maxHangingPublishes replaces maxHanging for the Publisher. Its calls do not
// delay the events of a partition.
const maxHangingPublishes = 1024

func (hs *hooks) init(timeout time.Duration, log *slog.Logger) {
	hs.timeout = cmp.Or(timeout, 5*time.Second)
	hs.vetoStanza.Name = "Vetoer.VetoStanza"
	hs.vetoPublish.Name = "Vetoer.VetoPublish"
	hs.unread.Name = "UnreadCounter.Unread"
	hs.publish.Name = "Publisher.Publish"
	hs.resume.Name = "Resumption.ResumeTimeout"
	hs.observer.Name = "Observer"
	report := func(hook, panicked, stack string) {
		const text = "the host's code panicked; later panics of this hook are only counted"
		panicked = fmt.Sprintf("%.200s", panicked)
		log.Error("push cluster: "+text, "hook", hook, "panic", panicked, "stack", stack)
	}
	for _, h := range hs.all() {
		h.MaxHanging = maxHanging
		h.Report = report
	}
	hs.publish.MaxHanging = maxHangingPublishes
}

// status returns the hooks that have failed.
func (hs *hooks) status() (list []push.HookStatus) {
	for _, h := range hs.all() {
		if st, wrong := h.Status(); wrong {
			list = append(list, push.HookStatus(st))
		}
	}
	return list
}

// callHook runs f, which calls the hook h for an account. It waits at most
// Push.HookTimeout, or until the Node is closed, and reports whether f has
// returned in time. If the call is not about a single account, account is
// empty.
//
// After a timeout, f may still be running. So f must not access variables that
// the caller continues to use.
func (n *Node) callHook(h *hostcall.Func, account string, f func()) bool {
	call := func(context.Context) (struct{}, error) {
		f()
		return struct{}{}, nil
	}
	_, err := hostcall.Ask(n.ctx, h, account, n.hooks.timeout, call)
	return err == nil
}

// observe runs f, which calls the Observer. See callHook.
func (n *Node) observe(f func()) { n.callHook(&n.hooks.observer, "", f) }

// vetoStanza calls the host's Vetoer. If that fails, there is no veto, because
// a missed notification is worse than an extra one.
func (n *Node) vetoStanza(r *push.Registration, st push.Stanza) string {
	own := *r
	var why string
	call := func() { why = n.cfg.Push.Veto.VetoStanza(&own, st) }
	if !n.callHook(&n.hooks.vetoStanza, own.Account, call) {
		return ""
	}
	return why
}
