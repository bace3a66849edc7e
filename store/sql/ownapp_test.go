package sqlstore_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/ownapp"
	"github.com/xmpp-push/push/store/sql"
)

// This file tests package ownapp on each Store. Users change phones, and phones
// change tokens, while the Store fails.

const (
	appService  = "apns.example.com"
	appAccounts = 4
	appPhones   = 5
)

// A tokenStore is a Store with the method for package ownapp.
type tokenStore interface {
	push.Store
	Holders(context.Context, push.Key) ([]string, error)
}

// An unreliableStore lets some calls fail, before or after their change.
type unreliableStore struct {
	tokenStore

	mu     sync.Mutex // guards random
	random *rand.Rand
}

var errUnreliable = errors.New("the database has failed")

func (s *unreliableStore) fails() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.random.IntN(25) == 0
}

func callUnreliably[T any](s *unreliableStore, call func() ([]T, error)) ([]T, error) {
	if s.fails() {
		return nil, errUnreliable
	}
	result, err := call()
	if s.fails() {
		return nil, errUnreliable
	}
	return result, err
}

func (s *unreliableStore) List(ctx context.Context, account string) ([]push.Registration, error) {
	return callUnreliably(s, func() ([]push.Registration, error) {
		return s.tokenStore.List(ctx, account)
	})
}

func (s *unreliableStore) Enable(
	ctx context.Context, r push.Registration, limit int,
) ([]push.Registration, error) {
	return callUnreliably(s, func() ([]push.Registration, error) {
		return s.tokenStore.Enable(ctx, r, limit)
	})
}

func (s *unreliableStore) Remove(
	ctx context.Context, account string, k push.Key,
) ([]push.Key, error) {
	return callUnreliably(s, func() ([]push.Key, error) {
		return s.tokenStore.Remove(ctx, account, k)
	})
}

func (s *unreliableStore) Holders(ctx context.Context, k push.Key) ([]string, error) {
	return callUnreliably(s, func() ([]string, error) { return s.tokenStore.Holders(ctx, k) })
}

// An appRequest registers a token. If token is empty, the user signs out.
type appRequest struct{ account, phone, token string }

func randomAppRequest(random *rand.Rand) appRequest {
	r := appRequest{
		account: account(random.IntN(appAccounts)),
		phone:   fmt.Sprint("a", random.IntN(appPhones)),
	}
	if random.IntN(4) > 0 {
		r.token = fmt.Sprint(r.phone, "0", random.IntN(2))
	}
	return r
}

// send repeats r until it succeeds, as an app must. It returns the number of
// failed tries.
func (r appRequest) send(t *testing.T, devices *ownapp.Devices) (failures int) {
	var err error
	for failures = range 100 {
		if r.token == "" {
			err = devices.Unregister(t.Context(), r.account, r.phone)
		} else {
			tokens := ownapp.Tokens{Service: appService, Token: r.token}
			err = devices.Register(t.Context(), r.account, r.phone, tokens)
		}
		if err == nil {
			return failures
		}
	}
	t.Errorf("%v always fails: %v", r, err)
	return failures
}

func TestOverlappingTokenRequests(t *testing.T) {
	t.Run("memory", func(t *testing.T) { overlapTokenRequests(t, push.NewMemoryStore()) })
	backends(t, func(t *testing.T, d database) {
		testenv.Long(t)
		overlapTokenRequests(t, d.fast().open(t, &sqlstore.Options{IndexTokens: true}))
	})
}

// overlapTokenRequests makes 3,000 requests, ten at a time.
func overlapTokenRequests(t *testing.T, store tokenStore) {
	unreliable := &unreliableStore{tokenStore: store, random: rand.New(rand.NewPCG(1, 1))}
	devices := startOwnApp(t, unreliable)
	random := rand.New(rand.NewPCG(2, 2))
	failures := 0
	for range 300 {
		requests := make([]appRequest, 10)
		failed := make([]int, len(requests))
		var running sync.WaitGroup
		for i := range requests {
			requests[i] = randomAppRequest(random)
			running.Go(func() { failed[i] = requests[i].send(t, devices) })
		}
		running.Wait()
		checkAppTokens(t, store, requests)
		for _, n := range failed {
			failures += n
		}
	}
	assert.Greater(t, failures, 300, "the Store must fail often")
}

// The process that gets the DELETE has cached the account before the PUT.
func TestSignOutInAnotherProcess(t *testing.T) {
	backends(t, func(t *testing.T, d database) {
		first := d.open(t, &sqlstore.Options{IndexTokens: true, Owner: "first"})
		second := d.open(t, &sqlstore.Options{IndexTokens: true, Owner: "second"})
		_, err := second.List(t.Context(), account(1))
		require.NoError(t, err)
		tokens := ownapp.Tokens{Service: appService, Token: "aa01"}
		require.NoError(t, startOwnApp(t, first).Register(t.Context(), account(1), "a", tokens))
		require.NoError(t, startOwnApp(t, second).Unregister(t.Context(), account(1), "a"))
		holders, err := first.Holders(t.Context(), push.Key{Service: appService, Node: "aa01"})
		require.NoError(t, err)
		assert.Empty(t, holders)
	})
}

// startOwnApp starts a server that gets no messages, and so calls no vendor.
func startOwnApp(t *testing.T, store tokenStore) *ownapp.Devices {
	own := ownapp.Config{
		APNs: []ownapp.App{{
			Service: appService, URL: "https://apns.invalid", BundleID: "com.example.chat",
			AccessToken: func(context.Context) (string, error) { return "", errors.New("no key") },
		}},
		Holders: store.Holders,
	}
	cfg := push.Config{Host: "example.com", Store: store, Policy: push.Policy{CarryStanzas: true}}
	host, _, devices, err := ownapp.Start(own, cfg, push.New)
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		assert.NoError(t, host.Close(ctx))
	})
	return devices
}

// checkAppTokens checks the Store after the requests have succeeded.
func checkAppTokens(t *testing.T, store push.Store, requests []appRequest) {
	holderOf := make(map[string]string)
	tokenOf := make(map[[2]string]string) // by account and phone
	for i := range appAccounts {
		all, err := store.List(t.Context(), account(i))
		require.NoError(t, err)
		for _, r := range all {
			device := [2]string{r.Account, r.Client}
			require.Empty(t, holderOf[r.Node], "the token %s has two accounts", r.Node)
			require.Empty(t, tokenOf[device], "the device %v has two tokens", device)
			holderOf[r.Node] = r.Account
			tokenOf[device] = r.Node
		}
	}
	// If a phone has made only one request, the result is certain.
	count := make(map[string]int)
	for _, r := range requests {
		count[r.phone]++
	}
	for _, r := range requests {
		if count[r.phone] == 1 {
			require.Equal(t, r.token, tokenOf[[2]string{r.account, r.phone}], "after %v", r)
		}
	}
}
