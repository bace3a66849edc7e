package docs

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// firstCalls returns the calls of steps 1 to 4 in the table of hosts.md.
func firstCalls(t *testing.T) (calls []string) {
	table := findAll(t, "hosts.md", `(?s)\| step \| calls \|.*?\n\| 5\. `)[0][0]
	for _, m := range regexp.MustCompile("`([\\w.]+)`").FindAllStringSubmatch(table, -1) {
		calls = append(calls, m[1])
	}
	return calls
}

// TestSectionsOfFindings checks the sections to which Strict and Integration
// link. TestSkippedDuties checks that a section has the step of its finding.
func TestSectionsOfFindings(t *testing.T) {
	for _, m := range findAll(t, "../internal/base/guide/guide.go", `Section += "(.*)"`) {
		page, anchor, _ := strings.Cut(m[1], "#")
		assert.Contains(t, anchors(page), anchor)
	}
}

// TestFirstCalls makes exactly the calls that a reader finds first. They must
// ring a phone that has logged out, whether the server has an archive or not.
func TestFirstCalls(t *testing.T) {
	for _, archiveID := range []string{"archive-1", ""} {
		synctest.Test(t, func(t *testing.T) {
			made := make(map[string]bool)
			var published []string
			router := &push.Router{Host: "example.com"}
			router.Send = func(_ context.Context, to string, iq []byte) error {
				published = append(published, string(iq))
				sent, _ := push.ParseStanza("", iq)
				reply := fmt.Appendf(nil, `<iq type="result" from=%q id=%q/>`, to, sent.MessageID)
				_, err := router.HandleReply(reply)
				return err
			}
			cfg := push.Config{Host: "example.com", Publisher: router, Strict: true}
			cfg.Store = push.NewMemoryStore()
			host, _, err := pushhost.New(cfg, push.New)
			require.NoError(t, err)
			made["pushhost.New"] = true
			require.Contains(t, push.Offer{Presence: true}.Features(), "urn:xmpp:push:0")
			made["Offer.Features"] = true

			phone := host.Open(pushhost.Client{JID: juliet + "/phone"})
			made["Host.Open"] = true
			answer := phone.FromClient(pushhost.XML(enable))
			made["Session.FromClient"] = true
			phone.ToClient(answer)
			made["Session.ToClient"] = true
			phone.Close()
			made["Session.Close"] = true

			stanza := pushhost.XML(pushhost.AddStanzaID([]byte(message), juliet, archiveID))
			made["pushhost.AddStanzaID"] = true
			host.Message(juliet, archiveID, stanza)
			made["Host.Message"] = true
			host.Offline(juliet, stanza)
			made["Host.Offline"] = true
			require.NoError(t, host.Close(t.Context()))
			made["Host.Close"] = true

			require.Len(t, published, 1, "archive ID %q", archiveID)
			made["Router.HandleReply"] = true
			assert.Contains(t, published[0], "New Message!")
			assert.Regexp(t, `message-count.><value>1<`, published[0])
			assert.ElementsMatch(t, slices.Collect(maps.Keys(made)), firstCalls(t))
		})
	}
}

// TestStopAndStart takes the steps of "Start and stop" with a sleeping phone
// and a connected laptop. Strict must accept them, and the phone rings once.
func TestStopAndStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var rings atomic.Int32
		ring := func(context.Context, *push.Notification) error {
			rings.Add(1)
			return nil
		}
		cfg := push.Config{Host: "example.com", Publisher: push.PublisherFunc(ring), Strict: true}
		cfg.Store = push.NewMemoryStore()
		host, _, err := pushhost.New(cfg, push.New)
		require.NoError(t, err)
		const enabled = `<enabled xmlns="urn:xmpp:sm:3" resume="true"/>`
		phone := host.Open(pushhost.Client{JID: juliet + "/phone"})
		phone.ToClient(phone.FromClient(pushhost.XML(enable)))
		phone.ToClient(pushhost.XML(enabled))
		phone.Disconnected()
		laptop := host.Open(pushhost.Client{JID: juliet + "/laptop"})
		laptop.ToClient(pushhost.XML(enabled))
		stanza := pushhost.XML(pushhost.AddStanzaID([]byte(message), juliet, "archive-1"))
		host.Message(juliet, "archive-1", stanza)
		phone.ToClient(stanza)
		laptop.ToClient(stanza)

		laptop.Disconnected()
		queue := []pushhost.Element{stanza}
		stored := []pushhost.Client{
			{JID: juliet + "/phone", State: phone.State(), Queue: queue},
			{JID: juliet + "/laptop", State: laptop.State(), Queue: queue},
		}
		require.NoError(t, host.Close(t.Context()))

		host, _, err = pushhost.New(cfg, push.New)
		require.NoError(t, err)
		for _, client := range stored {
			host.Open(client)
		}
		synctest.Sleep(time.Minute)
		assert.NoError(t, host.Close(t.Context()))
		assert.EqualValues(t, 1, rings.Load())
	})
}
