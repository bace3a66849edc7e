package test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/trace"
)

// TestRouterFailures checks that a Reply says whether the Router has sent the
// publish, in words that contain nothing private.
func TestRouterFailures(t *testing.T) {
	n := &push.Notification{
		Account: "juliet@example.org",
		Key:     push.Key{Service: "push.example.net", Node: "her-device-token"},
		Options: []push.Field{{Var: "secret", Values: []string{"open-sesame"}}},
		Body:    "meet me on the balcony",
	}
	tests := []struct {
		sendErr error
		failure push.Failure
		detail  string
	}{
		{nil, 0, "push: no reply from the push service: context canceled"},
		{errors.New("no route"), push.ErrNotReached, "not reached: no route"},
		{fmt.Errorf("%w: big", push.ErrUnsendable), push.ErrUnsendable, "cannot be sent: big"},
		{errors.New("drop meet me on the balcony"), push.ErrNotReached, "not reached: drop […]"},
		{errors.New("<body>meet me</body>"), push.ErrNotReached, "not reached: <body>[…]</body>"},
		{
			errors.New("lost her-device-token with open-sesame and meet me on the balcony"),
			push.ErrNotReached, "not reached: lost […] with […] and […]",
		},
	}
	for _, tt := range tests {
		ctx, cancel := context.WithCancel(t.Context())
		r := &push.Router{Host: "example.org", Send: func(context.Context, string, []byte) error {
			cancel()
			return tt.sendErr
		}}
		err := r.Publish(ctx, n)
		want := push.Reply{Missing: true, Failure: tt.failure, Detail: tt.detail}
		assert.Equal(t, want, n.ReplyOf(err))
		assert.Equal(t, push.Reply{Missing: true}, push.ReplyOf(err))
	}
	assert.Equal(t, push.ErrUnsendable, n.ReplyOf(push.ErrTooManyOpen).Failure)
}

// TestFailureIsRecorded writes each Failure to a recording and reads it again.
func TestFailureIsRecorded(t *testing.T) {
	key := push.Key{Service: "push.example.net", Node: "n1"}
	read := func(line []byte) push.Reply {
		rec, err := trace.NewReader(bytes.NewReader(line)).Next()
		require.NoError(t, err)
		return rec.Reply.Reply
	}
	var line []byte
	for _, f := range []push.Failure{0, push.ErrNotReached, push.ErrUnsendable, push.ErrNoWayBack} {
		reply := push.Reply{Missing: true, Failure: f}
		line = trace.NewWriter(false).Reply(time.Unix(1, 0), "juliet@example.org", key, reply, "")
		assert.Equal(t, reply, read(line))
	}
	line = bytes.Replace(line, []byte("no-way-back"), []byte("of-a-later-version"), 1)
	assert.Equal(t, push.Reply{Missing: true}, read(line))
}
