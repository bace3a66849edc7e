package pushtest_test

import (
	"context"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushtest"
)

// Without a fault, this test checks the steps of docs/stores.md.
func TestStoreFindsFaultsOfFeed(t *testing.T) {
	const kinds = "the optional Feed reports each kind of change"
	findsFaults(t, "TestFaultyFeed", map[string]string{
		"":                           "the optional Feed",
		"an empty cursor is current": kinds,
		"removals are left out":      kinds,
		"tags are wrong":             kinds,
		"readers share a cursor":     kinds,
		"the cursor stays":           kinds,
		"a change is skipped":        "the optional Feed misses no simultaneous change",
	})
}

// TestFaultyFeed is run by TestStoreFindsFaultsOfFeed.
func TestFaultyFeed(t *testing.T) {
	fault, ok := strings.CutSuffix(os.Getenv("PUSHTEST_FAULT"), ".")
	if !ok {
		t.Skip("only for TestStoreFindsFaultsOfFeed")
	}
	pushtest.Store(t, func(*testing.T) push.Store {
		return &faultyFeed{FeedStore: double.NewFeedStore(nil), fault: fault}
	})
}

// faultyFeed is a Feed with one mistake.
type faultyFeed struct {
	*double.FeedStore
	fault string

	mu      sync.Mutex
	latest  string // the latest cursor that Changes has returned
	entries int    // how many it has found
}

func (s *faultyFeed) Changes(ctx context.Context,
	cursor string) (entries []push.FeedEntry, next string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fault == "readers share a cursor" && cursor != "" {
		cursor = s.latest
	}
	entries, next, err = s.FeedStore.Changes(ctx, cursor)
	s.latest = next
	if cursor == "" && s.fault != "an empty cursor is current" {
		return entries, next, err
	}
	switch s.fault {
	case "an empty cursor is current":
		entries = slices.DeleteFunc(entries, func(e push.FeedEntry) bool { return e.Tag == 0 })
	case "removals are left out":
		entries = slices.DeleteFunc(entries, func(e push.FeedEntry) bool { return e.Enabled.IsZero() })
	case "tags are wrong":
		for i := range entries {
			entries[i].Tag++
		}
	case "the cursor stays":
		next = cursor
	case "a change is skipped":
		entries = slices.DeleteFunc(entries, func(push.FeedEntry) bool {
			s.entries++
			return s.entries == 20
		})
	}
	return entries, next, err
}
