package pushlink

import (
	"errors"
	"fmt"
	"time"

	"github.com/xmpp-push/push"
)

// This file limits what each account can make the Link do.

const (
	// usagePeriod is the time for which the limits of an account apply.
	usagePeriod = 10 * time.Minute
	// maxNewDomains limits the peers that an account creates.
	maxNewDomains = 16
	// maxForwarded limits the bytes that an account forwards.
	maxForwarded = 64 << 10
	// maxWarnings limits the log records about an account's failed commands.
	maxWarnings = 4
)

// errLimit is wrapped by the errors for all limits of an account.
var errLimit = errors.New("the account has reached a limit")

var (
	errDomains   = limitError("it has used too many domains")
	errForwarded = limitError("it has forwarded too much")
	errWaiting   = limitError("too many of its stanzas wait for the stream")
)

func limitError(cause string) error {
	return fmt.Errorf("%w: %w: %s; try again later", push.ErrUnsendable, errLimit, cause)
}

// A purpose says why a stanza is sent. Its text names the stanza in errors.
type purpose string

const (
	forPublish purpose = "publish"
	forCommand purpose = "command" // an app registers at its push service
	forQuery   purpose = "query"   // any other request of a client
	forPing    purpose = "ping"    // the Link or the operator tests the way
)

// A user is an account that sends stanzas for one purpose. Each purpose has
// limits of its own. So a laptop that queries many domains can stop neither the
// account's notifications nor the registration of its phone.
type user struct {
	account string
	purpose purpose
}

// usage is what a user has used in the current period.
type usage struct {
	domains  int
	bytes    int
	warnings int
}

// usageOf returns the usage of u, which the caller may change. l.mu must be
// held.
func (l *Link) usageOf(u user) *usage {
	if now := time.Now(); now.Sub(l.usageFrom) >= usagePeriod {
		l.usage = make(map[user]*usage)
		l.usageFrom = now
	}
	if l.usage[u] == nil {
		l.usage[u] = new(usage)
	}
	return l.usage[u]
}

// spend adds n to *used, unless the sum would exceed limit. It reports whether
// it has added n.
func spend(used *int, n, limit int) bool {
	if *used+n > limit {
		return false
	}
	*used += n
	return true
}
