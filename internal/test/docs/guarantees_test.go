package docs

import (
	"context"
	"log"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/pushtest"
)

// TestOrderlyStop runs the code of guarantees.md.
func TestOrderlyStop(t *testing.T) {
	var service pushtest.Recorder
	host, _, err := pushhost.New(push.Config{
		Host:      "example.com",
		Store:     push.NewMemoryStore(),
		Publisher: &service,
	}, push.New)
	require.NoError(t, err)
	phone := host.Open(pushhost.Client{JID: juliet + "/phone"})
	phone.FromClient(pushhost.XML(`<iq type="set" id="1">
		<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="phone"/></iq>`))
	phone.Close()
	host.Message(juliet, "archive-1", pushhost.XML(message))

	ctx, cancel := context.WithTimeout(context.Background(), 8*time.Second)
	defer cancel()
	if err := host.Close(ctx); err != nil {
		log.Print(err)
	}

	assert.Len(t, service.Take(), 1)
}
