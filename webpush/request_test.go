package webpush_test

import (
	"encoding/xml"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/webpush"
)

func TestIsRequest(t *testing.T) {
	for name, want := range map[xml.Name]bool{
		{Space: push.NS, Local: "enable"}:               true,
		{Space: push.NSPush2, Local: "disable"}:         true,
		{Space: "p1:push", Local: "push"}:               true,
		{Space: "p1:push", Local: "disable"}:            true,
		{Space: "p1:push", Local: "enable"}:             false,
		{Space: push.NS, Local: "push"}:                 false,
		{Space: "urn:xmpp:carbons:2", Local: "disable"}: false,
	} {
		assert.Equal(t, want, webpush.IsRequest(name), "%v", name)
	}
}

// The converted request would repeat a long namespace for each element.
func TestRequestThatGrowsTooMuch(t *testing.T) {
	withWebClient(t, push.Policy{}, func(t *testing.T, c *webClient) {
		extension := `<x xmlns:p="` + strings.Repeat("n", 2000) + `">` +
			strings.Repeat("<p:a/>", 100) + "</x>"
		iq := strings.Replace(enable2(atMozilla, "all", ""), "</enable>", extension+"</enable>", 1)
		_, err := c.publisher.ParseRequest(phone, []byte(iq))
		require.ErrorIs(t, err, push.ErrStanza)
	})
}
