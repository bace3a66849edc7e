package test

import (
	"context"
	"reflect"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// storeMethods are the methods of a Store that concern all accounts.
var storeMethods = []string{"Disabled", "Count", "Revive"}

// TestEveryHookHasFaults checks that each function of a host is tested with
// faults.
func TestEveryHookHasFaults(t *testing.T) {
	tested := slices.Concat(faultHooks, storeMethods)
	check := func(hook reflect.Type) {
		for i := range hook.NumMethod() {
			assert.Contains(t, tested, hook.Method(i).Name,
				"no fault is tested for this method of %v", hook)
		}
	}
	for i := range reflect.TypeFor[Config]().NumField() {
		if f := reflect.TypeFor[Config]().Field(i); f.Type.Kind() == reflect.Interface {
			check(f.Type)
		}
	}
	check(reflect.TypeFor[Keeper]())
	check(reflect.TypeFor[Reviver]())
	check(reflect.TypeFor[DisabledLister]())
}

// faultyLists is a Store in which one of the storeMethods has a fault while
// broken is true.
type faultyLists struct {
	*MemoryStore
	method string
	fault  func()
	broken atomic.Bool
}

func (s *faultyLists) call(method string) {
	if s.method == method && s.broken.Load() {
		s.fault()
	}
}

func (s *faultyLists) Disabled(ctx context.Context, limit int) ([]Registration, error) {
	s.call("Disabled")
	return s.MemoryStore.Disabled(ctx, limit)
}

func (s *faultyLists) Count(ctx context.Context) (RegistrationCounts, error) {
	s.call("Count")
	return s.MemoryStore.Count(ctx)
}

func (s *faultyLists) Revive(ctx context.Context, r Revival) ([]string, error) {
	s.call("Revive")
	return s.MemoryStore.Revive(ctx, r)
}

// TestDisabledCountReviveFaults tests faults of these methods. The caller must
// get an error in time, and the next call must succeed if the method works
// again.
func TestDisabledCountReviveFaults(t *testing.T) {
	for _, method := range storeMethods {
		for how, fault := range map[string]func(){
			"panics": func() { panic("the host's") },
			"exits":  runtime.Goexit,
			"hangs":  func() { time.Sleep(time.Hour) },
		} {
			t.Run(method+" "+how, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					store := &faultyLists{
						MemoryStore: NewMemoryStore(), method: method, fault: fault,
					}
					store.broken.Store(true)
					e := newEngine(t, Config{Publisher: &service{}, Store: store})
					call := func() error {
						ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
						defer cancel()
						switch method {
						case "Disabled":
							_, err := e.Disabled(ctx, 1)
							return err
						case "Count":
							_, err := e.Count(ctx)
							return err
						}
						_, err := e.Revive(ctx, Revival{Service: "push.example.net"})
						return err
					}
					began := time.Now()
					require.ErrorIs(t, call(), ErrStore)
					assert.LessOrEqual(t, time.Since(began), time.Minute+time.Second)
					assert.Equal(t, "Store."+method, e.Hooks()[0].Hook)
					store.broken.Store(false)
					pass(time.Hour)
					require.NoError(t, call())
					require.NoError(t, e.Close(t.Context()))
				})
			})
		}
	}
}
