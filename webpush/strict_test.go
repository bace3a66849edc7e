package webpush_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/device"
	"github.com/xmpp-push/push/webpush"
)

// TestStrict enables push for a browser with Config.Strict.
func TestStrict(t *testing.T) {
	v := newVendor(t)
	p, err := webpush.New(v.config(t))
	require.NoError(t, err)
	defer p.Close()
	e, err := push.New(push.Config{Host: "capulet.example", Publisher: p, Strict: true})
	require.NoError(t, err)
	defer e.Close(t.Context())
	_, err = e.Handle(t.Context(),
		push.SessionOpen{Session: phone, JID: "juliet@capulet.example/browser"})
	require.NoError(t, err)
	d := device.New()
	for _, iq := range []string{
		register("https://"+vendorName+"/p/1", d),
		enable2("https://"+vendorName+"/p/2", "important", whole(d)),
	} {
		q, err := p.ParseRequest(phone, []byte(iq))
		require.NoError(t, err)
		a := q.Answer(t.Context(), e)
		assert.NoError(t, a.Err)
		assert.Nil(t, a.Refusal)
	}
	assert.Empty(t, e.Misuses())
}
