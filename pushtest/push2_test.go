package pushtest

import (
	"context"
	"crypto/rand"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/element"
)

// messenger is a push.Publisher for Push 2.0 as a host might write it. It is
// correct except for its mistake.
type messenger struct {
	service func([]byte) [][]byte
	mistake string
}

func (p messenger) Publish(ctx context.Context, n *push.Notification) error {
	parts := n.Split()
	if p.mistake == "the notification is not split" {
		parts = []push.Notification{*n}
	}
	var first error
	for i := range parts {
		id := rand.Text()
		if p.mistake == "IDs are short" {
			id = rand.Text()[:4]
		}
		for _, r := range p.service(parts[i].AppendStanza(nil, Host, id)) {
			e, err := parse(r)
			typ := e.Get("type")
			switch {
			case err != nil, typ == "" &&
				p.mistake != "a message without an error counts as an error":
			case e.Name.Local != "message" && p.mistake != "an IQ counts as a reply":
			case e.Get("from") != Service && p.mistake != "the sender of a reply is ignored",
				e.Get("id") != id && p.mistake != "the ID of a reply is ignored":
			case p.mistake == "errors are ignored", first != nil:
			case p.mistake == "only errors to the first message are returned" && i > 0:
			default:
				first = &push.ReplyError{
					Type: e.Find("error").Get("type"), Condition: condition(e),
				}
			}
		}
	}
	if p.mistake == "Publish waits for a result" && first == nil {
		<-ctx.Done()
		return ctx.Err()
	}
	return first
}

func condition(e *element.Element) string {
	if c := e.Find("error").Children(); len(c) > 0 {
		return c[0].Name.Local
	}
	return ""
}

// TestPush2PublisherFindsMistakes tests a publisher for each mistake, and one
// without.
func TestPush2PublisherFindsMistakes(t *testing.T) {
	for mistake, want := range map[string]string{
		"":                              "",
		"the notification is not split": "1 messages with 1 different IDs were sent, want 3",
		"IDs are short":                 "a notification: sent {}message",
		"a message without an error counts as an error": "a message that is no error: ",
		"an IQ counts as a reply":                       "an error that is an IQ was accepted",
		"the sender of a reply is ignored":              "an error from elsewhere was accepted",
		"the ID of a reply is ignored":                  "an error to another was accepted",
		"errors are ignored":                            "forbidden: Publish returned <nil>",
		"only errors to the first message are returned": "an error to the last of three: Publish returned <nil>",
		"Publish waits for a result":                    "a notification: Publish has not returned",
	} {
		t.Run(mistake, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				got := failing(t, func(t testing.TB) {
					Push2Publisher(t,
						func(_ testing.TB, service func([]byte) [][]byte) push.Publisher {
							return messenger{service, mistake}
						})
				})
				if want == "" && got != "" || !strings.Contains(got, want) {
					t.Errorf("Push2Publisher reported these failures:\n%.3000s\nwant one that contains %q, or none if that is empty", got, want)
				}
				time.Sleep(time.Hour)
			})
		})
	}
}
