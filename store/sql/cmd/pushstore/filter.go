package main

import (
	"context"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/setting"
	"github.com/xmpp-push/push/internal/base/words"
	"github.com/xmpp-push/push/internal/wire/addr"
	"github.com/xmpp-push/push/store/sql"
)

// A filter is what the flags of list or purge select.
type filter struct {
	sqlstore.Filter
	older time.Duration
	// hasResource is set if the user has written the account with a resource.
	hasResource bool
	// isWholeAccount is set if -account is the only flag of the filter.
	isWholeAccount bool
}

const resourceProblem = "a resource selects no device; leave it out for all of the " +
	"account's devices, or delete one with `pushstore delete ACCOUNT SERVICE NODE`"

// parseFilter adds the flags of a filter to flags, and parses args.
func (c *cli) parseFilter(flags *flag.FlagSet, args []string) (filter, error) {
	var f filter
	flags.Var((*jidFlag)(&f.Account), "account", "bare `JID`")
	flags.Var((*jidFlag)(&f.Service), "service", "`JID` of the push service")
	flags.BoolVar(&f.Disabled, "disabled", false, "only registrations that errors disabled")
	setting.DurationVar(flags, &f.older, "older", 0, "only registrations without an enable, "+
		"an import or a successful publish for this `time`, such as 180d")
	if err := c.parseFlags(flags, args); err != nil {
		return f, err
	}
	if f.older > 0 {
		f.Before = time.Now().Add(-f.older)
	}
	f.hasResource = strings.Contains(f.Account, "/")
	f.Account = addr.Bare(f.Account)
	f.isWholeAccount = f.Account != ""
	flags.Visit(func(other *flag.Flag) {
		if other.Name != "account" && selects(other) {
			f.isWholeAccount = false
		}
	})
	return f, nil
}

// selects reports whether a flag after a command selects registrations.
func selects(f *flag.Flag) bool { return f.Name != "json" && f.Name != "dry-run" }

// each calls visit with each registration that f selects, and returns their
// number.
func (f filter) each(ctx context.Context, s *sqlstore.Store,
	visit func(push.Registration) error) (n int, err error) {
	for r, err := range s.All(ctx, f.Filter) {
		if err != nil {
			return n, err
		}
		if err := visit(r); err != nil {
			return n, err
		}
		n++
	}
	if n == 0 {
		return 0, f.checkAccount(ctx, s)
	}
	return n, nil
}

// checkAccount returns an error if the user has left out the account's domain.
// A server can store its accounts without "@", so the first stored account
// serves as an example.
func (f filter) checkAccount(ctx context.Context, s *sqlstore.Store) error {
	if f.Account == "" || strings.Contains(f.Account, "@") {
		return nil
	}
	for first, err := range s.All(ctx, sqlstore.Filter{}) {
		if err != nil || !strings.Contains(first.Account, "@") {
			return err
		}
		return fmt.Errorf("-account %s is not an address such as juliet@example.com", f.Account)
	}
	return nil
}

// String describes the selected devices, such as "not used for 6 minutes".
func (f filter) String() string {
	var parts []string
	if f.Account != "" {
		parts = append(parts, "account "+f.Account)
	}
	if f.Service != "" {
		parts = append(parts, "push service "+f.Service)
	}
	if f.Disabled {
		parts = append(parts, "disabled")
	}
	if f.older > 0 {
		parts = append(parts, "not used for "+inWords(f.older))
	}
	return strings.Join(parts, ", ")
}

// inWords returns a duration in the largest unit that divides it.
func inWords(d time.Duration) string {
	for _, unit := range []struct {
		name   string
		length time.Duration
	}{
		{"day", 24 * time.Hour},
		{"hour", time.Hour},
		{"minute", time.Minute},
		{"second", time.Second},
	} {
		if d%unit.length == 0 {
			return words.Plural(int(d/unit.length), unit.name)
		}
	}
	return d.String()
}
