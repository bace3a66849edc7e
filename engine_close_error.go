package push

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// This file reports what Close has neither sent nor stored.
//
// If Close has had enough time, an account within the limits of Config.Keep is
// affected only if it was waiting for a hook, the Store or a push service's
// reply.

// UnsentError is returned by Close if notifications were neither sent nor
// stored, if events were not decided, or if phones may ring twice after the
// restart. In the last case, both lists can be empty. Phones may ring twice if
// the Keeper has failed or was too slow, if a publish was still waiting for its
// reply, or if the accounts exceed the limit in [Config.Keep].
type UnsentError struct {
	// Unsent lists the notifications, ordered by account.
	Unsent []Unsent
	// Undecided lists the events that were not decided because the Store did
	// not return the registrations of their accounts. It also lists the
	// removals that the Store has not confirmed. The events of an account are
	// in order. They can be passed to another Engine.
	Undecided []Event

	// unkept is the number of further accounts that were not stored.
	unkept int
	// leftOut describes the histories that Close has not tried to store.
	leftOut leftOutHistories
	// unanswered is the number of publishes without a reply, if there is a
	// Keeper. The next Engine repeats them.
	unanswered int
	// noTime is set if the context of Close had ended before the call.
	noTime bool
	// tooSlow is set if the Keeper has worked, but needed more time.
	tooSlow bool
}

// Unsent is a notification that was not sent before the Engine was closed.
type Unsent struct {
	Account string
	Drop
	// Asked reports whether the notification was sent, but the push service has
	// not replied. It may have accepted the notification.
	Asked bool
}

func (e *UnsentError) Error() string {
	text := fmt.Sprintf("push: closed with %d notifications unsent", len(e.Unsent))
	if len(e.Undecided) > 0 {
		text += fmt.Sprintf(" and %d events undecided", len(e.Undecided))
	}
	if e.unkept > 0 {
		cause := "the Keeper has failed for"
		if e.noTime || e.tooSlow {
			cause = "there was no time to store"
		}
		text += fmt.Sprintf("; %s %d accounts, "+
			"whose phones may ring twice or miss an older notification", cause, e.unkept)
	}
	if e.leftOut.overLimit > 0 {
		text += fmt.Sprintf("; there was no room to store %d or more accounts, "+
			"whose phones may ring twice", e.leftOut.overLimit)
	}
	if e.leftOut.isUnknown {
		text += fmt.Sprintf("; there was no time to check whether %d or more accounts "+
			"are stored, so some phones may ring twice", maxHistories+1)
	}
	if e.unanswered > 0 {
		text += fmt.Sprintf("; %d publishes had no reply yet, "+
			"so their phones may ring twice", e.unanswered)
	}
	if e.noTime {
		text += "; the context of Close had already ended, " +
			"so give Close a new context at the next stop"
	}
	return text
}

// leftOutHistories describes the needed histories that Close has not selected.
type leftOutHistories struct {
	overLimit int  // the number of accounts beyond maxNeededHistories
	isUnknown bool // the time has ended before Close had checked all accounts
}

// compareTime limits the time in which removeAccounts encodes accounts to
// compare them with their snapshots. After that, a snapshot that may be
// outdated counts as outdated.
const compareTime = 20 * time.Millisecond

// removeAccounts removes all accounts from memory. It returns an *UnsentError
// if anything is lost with them, and otherwise nil.
//
// Limit: The deadline does not end this work. Listing the losses of 100,000
// accounts takes over half a second.
func (c *closer) removeAccounts() error {
	e := c.e
	end := e.now()
	lost := UnsentError{leftOut: c.leftOut, noTime: !c.hadTime}
	var spent time.Duration
	for en := range e.accounts {
		lost.Undecided = append(lost.Undecided, e.dropDeferred(en)...)
		isKept := en.isKnownAsKept()
		if !isKept && en.stored.exists && spent < compareTime {
			began := time.Now()
			isKept = en.isSnapshotCurrent()
			spent += time.Since(began)
		}
		if !isKept {
			neededWrite := en.stored.exists || e.keeper != nil && e.needsSnapshot(en)
			if neededWrite && !en.hasUnsent() {
				lost.unkept++
			}
			lost.Unsent = append(lost.Unsent, en.dropUnsent()...)
		}
		en.shard.accounts.Delete(en.name)
		en.shard.queue.Set(en, time.Time{})
	}
	lost.tooSlow = e.keeping.isOnlySlow(end, lost.unkept)
	lost.unkept += int(e.restoring.replaced.Load())
	if e.keeper != nil {
		lost.unanswered = e.dispatcher.scheduler.Unanswered()
	}
	mayRingTwice := lost.unkept+lost.unanswered > 0 || lost.leftOut != leftOutHistories{}
	if len(lost.Unsent)+len(lost.Undecided) == 0 && !mayRingTwice {
		return nil
	}
	slices.SortStableFunc(lost.Unsent, func(a, b Unsent) int {
		return strings.Compare(a.Account, b.Account)
	})
	return &lost
}

// dropDeferred removes the deferred events of an account. If Handle still waits
// for an event, it returns ErrClosed. dropDeferred returns the other events,
// after the unconfirmed removals.
func (e *Engine) dropDeferred(en *entry) (undecided []Event) {
	b := en.backlog
	if b == nil {
		return nil
	}
	for _, rm := range b.removals {
		undecided = append(undecided, rm.ev)
	}
	for _, p := range b.deferred.events {
		if p.isWaiting() {
			p.err = ErrClosed
		} else {
			undecided = append(undecided, p.ev)
		}
		p.release()
		e.countDeferred(en, p, -1)
	}
	b.deferred.events = nil
	return undecided
}

// dropUnsent removes the notifications of an account that are pending or in
// flight, and returns them.
func (en *entry) dropUnsent() (list []Unsent) {
	for _, d := range en.rareFields().removedInFlight {
		list = append(list, Unsent{Account: en.name, Drop: d, Asked: true})
	}
	for _, r := range en.regs {
		if !r.pace.Flight().IsEmpty() {
			d := r.flightDrop(ReasonClosed, "")
			list = append(list, Unsent{Account: en.name, Drop: d, Asked: true})
		}
		if r.hasMissing() {
			count := len(r.missing.stanzas)
			d := Drop{Key: r.Key, Class: ClassImportant, Count: count, Reason: ReasonClosed}
			list = append(list, Unsent{Account: en.name, Drop: d})
		}
		var eff Effects
		r.drop(r.pace.Clear(), ReasonClosed, &eff)
		for _, d := range eff.Drops {
			list = append(list, Unsent{Account: en.name, Drop: d})
		}
	}
	return list
}
