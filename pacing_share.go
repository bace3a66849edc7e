package push

// This file limits the slots of a push service that one account can use.
//
// A publish without a reply keeps its slot for Policy.ReplyTimeout. An account
// can cause many such publishes, because it can replace its registrations while
// their publishes are in flight. Without a limit, the notifications of all
// other accounts would wait behind them.

// maxShare limits Policy.share, whatever Policy.ServiceInFlight is.
const maxShare = 16

// share returns how many publishes of one account may be queued or in flight at
// one push service. A call has a higher limit, so that it does not wait behind
// the account's other publishes.
func (p *Policy) share(call bool) int {
	n := min(max(p.ServiceInFlight/2, 1), maxShare)
	if call {
		n += (n + 1) / 2
	}
	return n
}

// shareCounter applies Policy.share in a loop over the registrations of an
// account. The registrations are ordered by service, so shareCounter counts the
// publishes to each service only once.
type shareCounter struct {
	end  int // index of the first registration after those of the current service
	used int // publishes that count for the current service
}

// admits reports whether the registration a.regs[i] may be queued. The index
// must not be lower than in the previous call.
func (c *shareCounter) admits(a *Account, i int) bool {
	if i >= c.end {
		c.count(a, i)
	}
	return c.used < a.policy.share(a.regs[i].pace.cannotWait())
}

// count makes the service of a.regs[i] the current one. Publishes of removed
// registrations count for every service.
func (c *shareCounter) count(a *Account, i int) {
	service := a.regs[i].Service
	for i > 0 && a.regs[i-1].Service == service {
		i--
	}
	c.used = 0
	if a.removedInFlight != nil {
		c.used = len(*a.removedInFlight)
	}
	for ; i < len(a.regs) && a.regs[i].Service == service; i++ {
		if a.regs[i].pace.state != paceIdle {
			c.used++
		}
	}
	c.end = i
}
