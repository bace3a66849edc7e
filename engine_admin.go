package push

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/xmpp-push/push/internal/hostcall"
)

// This file contains the methods with which an operator lists and repairs the
// registrations of all accounts.

// ErrNoReviver is returned by Revive if the Store is not a Reviver. Disabled
// registrations are then enabled again by their clients.
var ErrNoReviver = errors.New("push: the Store is not a Reviver")

// Revive enables the disabled registrations that r selects, and returns the
// number of their accounts. The devices receive new notifications, but not the
// notifications that they missed. If the push service still refuses
// notifications for a registration, it is disabled again.
func (e *Engine) Revive(ctx context.Context, r Revival) (accounts int, err error) {
	if !e.ensureStarted() {
		return 0, errNotCreated
	}
	s, ok := findAbility[Reviver](e.cfg.Store)
	if !ok {
		return 0, ErrNoReviver
	}
	if r.Service == "" {
		return 0, fmt.Errorf("%w: Revival without a Service", ErrEvent)
	}
	names, err := callStoreMethod(ctx, &e.hooks.revive, maxDuration,
		func(ctx context.Context) ([]string, error) { return s.Revive(ctx, r) })
	for _, name := range names {
		err = errors.Join(err, e.Refresh(ctx, name))
	}
	return len(names), err
}

// ErrNoLister is returned by Engine.Disabled and Engine.Count if the Store does
// not support them.
var ErrNoLister = errors.New("push: the Store cannot list disabled registrations")

// Disabled returns the disabled registrations of all accounts, the most
// recently disabled first. The parameter limit is the maximum number of
// results. The error is ErrNoLister if the Store is not a DisabledLister, or
// wraps ErrStore.
func (e *Engine) Disabled(ctx context.Context, limit int) ([]Registration, error) {
	if !e.ensureStarted() {
		return nil, errNotCreated
	}
	l, ok := findAbility[DisabledLister](e.cfg.Store)
	if !ok {
		return nil, ErrNoLister
	}
	return callStoreMethod(ctx, &e.hooks.disabled, e.cfg.StoreTimeout,
		func(ctx context.Context) ([]Registration, error) { return l.Disabled(ctx, limit) })
}

// Count returns the number of registrations in the Store by state. The error is
// ErrNoLister if the Store cannot count, or wraps ErrStore.
func (e *Engine) Count(ctx context.Context) (RegistrationCounts, error) {
	if !e.ensureStarted() {
		return RegistrationCounts{}, errNotCreated
	}
	s, ok := findAbility[interface {
		Count(ctx context.Context) (RegistrationCounts, error)
	}](e.cfg.Store)
	if !ok {
		return RegistrationCounts{}, ErrNoLister
	}
	return callStoreMethod(ctx, &e.hooks.count, e.cfg.StoreTimeout, s.Count)
}

// callStoreMethod calls a method of the Store that does not concern a single
// account. If ctx ends or the call takes longer than limit, callStoreMethod
// returns an error.
func callStoreMethod[T any](ctx context.Context, h *hostcall.Func, limit time.Duration,
	f func(ctx context.Context) (T, error)) (T, error) {
	v, err := hostcall.Ask(contextOrBackground(ctx), h, "", limit, f)
	if err != nil {
		err = fmt.Errorf("%w: %w", ErrStore, err)
	}
	return v, err
}
