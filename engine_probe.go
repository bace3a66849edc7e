package push

import "github.com/xmpp-push/push/internal/probe"

// This file tells a cluster about a session what SessionStatus does not show.

func init() {
	probe.InRoom = func(account any, session string) bool {
		s := account.(*Account).session(session)
		return s != nil && s.inRoom
	}
}
