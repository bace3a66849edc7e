package test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	. "github.com/xmpp-push/push"
)

// TestConfig passes invalid configurations. The error must contain all faults
// in a fixed order, and no other fields.
func TestConfig(t *testing.T) {
	publisher := PublisherFunc(func(context.Context, *Notification) error { return nil })
	send := func(context.Context, string, []byte) error { return nil }
	var none *faultyHost
	for name, c := range map[string]struct {
		cfg  Config
		says []string // the beginnings of the error's lines
	}{
		"empty":                      {Config{}, []string{"push: Config.Host is empty", "push: Config.Publisher is nil"}},
		"required fields only":       {Config{Host: "example.com", Publisher: publisher}, nil},
		"Router":                     {Config{Host: "example.com", Publisher: &Router{Host: "example.com", Send: send}}, nil},
		"empty Router":               {Config{Host: "example.com", Publisher: &Router{}}, []string{"push: Config.Publisher is a Router without Host", "push: Config.Publisher is a Router without Send"}},
		"Router of another host":     {Config{Host: "example.com", Publisher: &Router{Host: "example.org", Send: send}}, []string{`push: Config.Publisher is a Router of "example.org"`}},
		"Router, but no Host":        {Config{Publisher: &Router{Host: "example.org", Send: send}}, []string{"push: Config.Host is empty"}},
		"Router with negative Limit": {Config{Host: "example.com", Publisher: &Router{Host: "example.com", Send: send, Limit: -1}}, []string{"push: Config.Publisher is a Router with a negative Limit"}},
		"nil pointers in interfaces": {Config{Host: "example.com", Publisher: publisher, Unread: none, Veto: none}, []string{"push: Config.Unread holds a nil *test.faultyHost", "push: Config.Veto holds a nil *test.faultyHost"}},
		"nil PublisherFunc":          {Config{Host: "example.com", Publisher: PublisherFunc(nil)}, []string{"push: Config.Publisher holds a nil push.PublisherFunc"}},
		"unknown KeepMode":           {Config{Host: "example.com", Publisher: publisher, Keep: KeepAll + 1}, []string{"push: Config.Keep is 3"}},
		"negative durations":         {Config{Host: "example.com", Publisher: publisher, HookTimeout: -1, StoreTimeout: -time.Hour}, []string{"push: Config.HookTimeout is negative", "push: Config.StoreTimeout is negative"}},
		"negative number":            {Config{Host: "example.com", Publisher: publisher, MaxDeferred: -1}, []string{"push: Config.MaxDeferred is negative"}},
		"invalid Policy":             {Config{Publisher: publisher, Policy: Policy{Expire: -1}}, []string{"push: Config.Host is empty", "push: Policy.Expire is negative"}},
	} {
		t.Run(name, func(t *testing.T) {
			for range 10 { // New iterates over a map
				err := c.cfg.Validate()
				if len(c.says) == 0 {
					assert.NoError(t, err)
					continue
				}
				lines := strings.Split(err.Error(), "\n")
				if assert.Len(t, lines, len(c.says), err) {
					for i, text := range c.says {
						assert.True(t, strings.HasPrefix(lines[i], text), lines[i])
					}
				}
			}
		})
	}
}

// TestErrorTexts checks the error texts that appear in a host's log.
func TestErrorTexts(t *testing.T) {
	for text, err := range map[string]error{
		"push: the push service answered wait/resource-constraint":             &ReplyError{Type: "wait", Condition: "resource-constraint"},
		"push: closed with 2 notifications unsent":                             &UnsentError{Unsent: make([]Unsent, 2)},
		"push: closed with 0 notifications unsent and 1 events undecided":      &UnsentError{Undecided: make([]Event, 1)},
		"push: closed with 1 notifications unsent and 3 events undecided":      &UnsentError{Unsent: make([]Unsent, 1), Undecided: make([]Event, 3)},
		"push: the push service answered " + strings.Repeat("x", 20) + "/gone": &ReplyError{Type: strings.Repeat("x", 20), Condition: "gone"},
	} {
		assert.EqualError(t, err, text)
	}
	assert.Equal(t, Reply{Type: "cancel", Condition: "gone"},
		ReplyOf(&ReplyError{Condition: "gone"}), "want type cancel if the ReplyError has no type")
	assert.Equal(t, Reply{Type: "wait", Condition: "gone"},
		ReplyOf(&ReplyError{Type: "wait", Condition: "gone"}))
	assert.Equal(t, Reply{Missing: true}, ReplyOf(errors.New("no answer")))
	assert.Equal(t, Reply{}, ReplyOf(nil))
}
