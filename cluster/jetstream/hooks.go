package jetstream

import (
	"context"
	"fmt"
	"log/slog"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/hostcall"
)

// hooks contains the host's functions that a Node calls.
type hooks struct {
	vetoStanza, vetoPublish, unread, publish, resume, observer hostcall.Func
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

func (n *Node) initHooks() {
	for i, name := range []string{"Vetoer.VetoStanza", "Vetoer.VetoPublish", "UnreadCounter.Unread",
		"Publisher.Publish", "Resumption.ResumeTimeout", "Observer"} {
		h := n.hooks.all()[i]
		h.Name, h.MaxHanging, h.Report = name, maxHanging, n.logPanic
	}
	n.hooks.publish.MaxHanging = maxHangingPublishes
}

func (n *Node) logPanic(hook, panicked, stack string) {
	n.log.LogAttrs(n.ctx, slog.LevelError, "push cluster: the host's code panicked; later panics of this hook are only counted", slog.String("hook", hook),
		slog.String("panic", fmt.Sprintf("%.200s", panicked)), slog.String("stack", stack))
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
	_, err := hostcall.Ask(n.ctx, h, account, n.hookTimeout,
		func(context.Context) (struct{}, error) { f(); return struct{}{}, nil })
	return err == nil
}
