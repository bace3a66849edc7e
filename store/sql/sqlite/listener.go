package sqlite

import (
	"context"
	"errors"
	"time"

	"github.com/xmpp-push/push/internal/hostcall"
	"github.com/xmpp-push/push/store/sql"
)

// Listener notices when another process calls Store.Announce, as the command
// pushstore does. It does not notice the changes of other servers. It updates
// only the cache of the Store. An Engine has its own copy of the registrations,
// so set Changed too.
type Listener struct {
	// Store is the Store whose cache the Listener keeps up to date. It is
	// required.
	Store *sqlstore.Store
	// Changed is called after a change. It has to call RefreshAll of each
	// Engine that uses the Store. If Changed is nil, a restored device can stay
	// silent while its user has a session. account is always empty, and exists
	// so that the same function can be used for a postgres.Listener.
	Changed func(ctx context.Context, account string)
	// Problem, if not nil, is called with errors of the database.
	Problem func(error)
}

// callTimeout limits how long the Listener waits for Changed or Problem to
// return.
const callTimeout = time.Minute

// Run checks the database once a second until ctx is done, and returns the
// error of ctx.
func (l *Listener) Run(ctx context.Context) error {
	if l.Store == nil {
		return errors.New("sqlite: Listener.Store is nil")
	}
	changed := hostcall.New("Listener.Changed", nil)
	problem := hostcall.New("Listener.Problem", nil)
	last, err := l.Store.Announced(ctx)
	known := err == nil
	every := time.NewTicker(time.Second)
	defer every.Stop()
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-every.C:
		}
		mark, err := l.Store.Announced(ctx)
		switch {
		case ctx.Err() != nil:
		case err != nil:
			if l.Problem != nil {
				_ = problem.Call("", callTimeout, func() error {
					l.Problem(err)
					return nil
				})
			}
		case !known || mark != last:
			known = true
			last = mark
			l.Store.ForgetAll()
			if l.Changed != nil {
				_ = changed.Call("", callTimeout, func() error {
					l.Changed(ctx, "")
					return nil
				})
			}
		}
	}
}
