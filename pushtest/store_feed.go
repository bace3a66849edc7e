package pushtest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/xmpp-push/push"
)

// This file tests a Store that is a push.Feed.

// A feedReader reads a Feed, as one Engine does.
type feedReader struct {
	t      *storeTest
	feed   push.Feed
	cursor string
}

// newFeedReader returns a reader that knows all changes so far. If the Store is
// no Feed, ok is false.
func (t *storeTest) newFeedReader() (r *feedReader, ok bool) {
	t.Helper()
	feed, ok := t.Store.(push.Feed)
	if !ok {
		return nil, false
	}
	r = &feedReader{t: t, feed: feed}
	if !slices.Contains(r.read(), push.FeedEntry{}) {
		t.Fatal("Changes with an empty cursor has returned no zero FeedEntry")
	}
	return r, true
}

// read returns the changes since its last call.
func (r *feedReader) read() []push.FeedEntry {
	r.t.Helper()
	entries, next, err := r.feed.Changes(context.Background(), r.cursor)
	if err != nil {
		r.t.Fatalf("Changes(%q): %v", r.cursor, err)
	}
	if next == "" {
		r.t.Fatalf("Changes(%q) has returned an empty cursor", r.cursor)
	}
	r.cursor = next
	return entries
}

// reports reports whether any of the entries concerns an account.
func reports(entries []push.FeedEntry, account string) bool {
	return slices.ContainsFunc(entries, func(e push.FeedEntry) bool {
		return e.Tag == 0 || e.Tag == push.FeedTag(account)
	})
}

func feedReportsChanges(t *storeTest) {
	first, ok := t.newFeedReader()
	if !ok {
		return
	}
	second, _ := t.newFeedReader()
	phone := t.registration("朱丽叶😀", Service, "n1", 0)
	renewed := t.registration("朱丽叶😀", Service, "n1", time.Minute)
	renewed.Options[1].Values = []string{"new"}
	late := baseTime.Add(time.Hour)
	for _, step := range []struct {
		name   string
		change func()
	}{
		{"an enable", func() { t.enable(phone, 5) }},
		{"a new secret", func() { t.enable(renewed, 5) }},
		{"an update that disables", func() { t.update(phone, push.Update{Disabled: late}) }},
		{"a success that enables again", func() { t.update(phone, push.Update{Succeeded: late}) }},
		{"a removal", func() { t.remove(phone.Account, phone.Key) }},
	} {
		step.change()
		if !reports(first.read(), phone.Account) {
			t.Fatalf("Changes has no entry with the account's FeedTag after %s", step.name)
		}
		if !reports(second.read(), phone.Account) {
			t.Fatalf("Changes has reported %s only for one of two cursors", step.name)
		}
		if slices.ContainsFunc(first.read(), func(e push.FeedEntry) bool {
			return e.Tag == push.FeedTag(phone.Account)
		}) {
			t.Fatalf("Changes has reported %s again for the next cursor", step.name)
		}
	}
}

// feedMissesNoChange reads the feed during simultaneous changes, which need not
// be committed in the order in which they began.
func feedMissesNoChange(t *storeTest) {
	reader, ok := t.newFeedReader()
	if !ok {
		return
	}
	const accounts = 32
	errs := make([]error, accounts)
	var all sync.WaitGroup
	for i := range accounts {
		r := t.registration(fmt.Sprint("user", i), Service, "n1", 0)
		all.Go(func() { _, errs[i] = t.Enable(context.Background(), r, 5) })
	}
	defer all.Wait() // also if a read fails
	var entries []push.FeedEntry
	for range accounts {
		entries = append(entries, reader.read()...)
	}
	all.Wait()
	entries = append(entries, reader.read()...)
	for i, err := range errs {
		account := t.account(fmt.Sprint("user", i))
		if err != nil {
			t.Fatalf("Enable for %s: %v", account, err)
		}
		if !reports(entries, account) {
			t.Fatalf("Changes has missed the enable for %s, one of %d at a time", account, accounts)
		}
	}
}
