package double

import (
	"context"
	"strconv"
	"sync"

	"github.com/xmpp-push/push"
)

// feedLength is the number of changes that a FeedStore remembers.
const feedLength = 20_000

// A FeedStore is a FullStore with a push.Feed. It follows the steps of
// docs/stores.md, but reports no change by Revive.
type FeedStore struct {
	FullStore

	mu     sync.Mutex
	latest int                    // the number of the latest change
	log    map[int]push.FeedEntry // by number
}

// NewFeedStore returns an empty FeedStore. The Hook can be nil.
func NewFeedStore(before Hook) *FeedStore {
	return &FeedStore{FullStore: NewStore(before).Full(), log: make(map[int]push.FeedEntry)}
}

// Log adds an entry to the feed.
func (s *FeedStore) Log(entry push.FeedEntry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.latest++
	s.log[s.latest] = entry
	delete(s.log, s.latest-feedLength)
}

// Enable implements push.Store.
func (s *FeedStore) Enable(ctx context.Context, r push.Registration,
	limit int) ([]push.Registration, error) {
	defer s.Log(push.FeedEntry{Tag: push.FeedTag(r.Account), Enabled: r.Enabled})
	return s.FullStore.Enable(ctx, r, limit)
}

// Remove implements push.Store.
func (s *FeedStore) Remove(ctx context.Context, account string, k push.Key) ([]push.Key, error) {
	defer s.Log(push.FeedEntry{Tag: push.FeedTag(account)})
	return s.FullStore.Remove(ctx, account, k)
}

// Update implements push.Store.
func (s *FeedStore) Update(ctx context.Context, account string, k push.Key, u push.Update) error {
	isDisabled := func() bool {
		rs, _ := s.Store.Store.List(ctx, account)
		for _, r := range rs {
			if r.Key == k {
				return !r.Health.Disabled.IsZero()
			}
		}
		return false
	}
	wasDisabled := isDisabled()
	err := s.FullStore.Update(ctx, account, k, u)
	if isDisabled() != wasDisabled {
		s.Log(push.FeedEntry{Tag: push.FeedTag(account)})
	}
	return err
}

// Changes implements push.Feed.
func (s *FeedStore) Changes(ctx context.Context,
	cursor string) (entries []push.FeedEntry, next string, err error) {
	if err := s.before(ctx, "Changes", ""); err != nil {
		return nil, "", err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	next = strconv.Itoa(s.latest)
	seen, err := strconv.Atoi(cursor)
	if err != nil || seen > s.latest || s.latest-seen > len(s.log) {
		return []push.FeedEntry{{}}, next, nil
	}
	for n := seen + 1; n <= s.latest; n++ {
		entries = append(entries, s.log[n])
	}
	return entries, next, nil
}
