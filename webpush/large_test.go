package webpush_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/device"
	"github.com/xmpp-push/push/webpush"
)

func TestRequestLargerThanStanzaIsRefused(t *testing.T) {
	p, err := webpush.New(newVendor(t).config(t))
	require.NoError(t, err)
	endpoint := "https://" + vendorName + "/" + strings.Repeat("x", push.MaxStanzaBytes)
	for _, iq := range []string{register(endpoint, device.New()), enable2(endpoint, "all", "")} {
		q, err := p.ParseRequest(phone, []byte(iq))
		require.NoError(t, err)
		assert.Nil(t, q.Event)
		assert.Equal(t, stanza.NotAcceptable, q.Refusal.Condition)
	}
}
