package jetstream

import (
	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/redact"
)

// redact removes from ev the data that must not be in the log. If the policy
// does not include texts in notifications, these are the texts and the XML of
// all stanzas. l.mu must be held.
func (l *localPartition) redact(ev push.Event) push.Event {
	if l.n.policy.IncludeBody {
		return ev
	}
	return redact.Event(ev, l.local.Nicks)
}
