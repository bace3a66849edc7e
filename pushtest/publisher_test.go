package pushtest

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"mellium.im/xmpp/stanza"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/element"
)

// This file checks that Publisher and Push2Publisher find the mistakes of a
// Publisher.

// publisher is a push.Publisher as a host might write it. It is correct except
// for its mistake.
type publisher struct {
	service func([]byte) [][]byte
	mistake string

	mu   sync.Mutex
	open map[string]chan error
	n    int
}

func (p *publisher) receive(reply []byte) {
	e, err := parse(reply)
	if err != nil || e.Name.Local != "iq" {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	id := e.Get("id")
	c := p.open[id]
	if p.mistake == "the ID of a reply is ignored" {
		for _, c = range p.open {
		}
	}
	if c == nil || e.Get("from") != Service && p.mistake != "the sender of a reply is ignored" {
		return
	}
	delete(p.open, id)
	if e.Get("type") == "result" {
		c <- nil
		return
	}
	er := push.ReplyError{Type: e.Find("error").Get("type")}
	for _, child := range e.Child("", "error").Children() {
		switch child.Name.Space {
		case stanza.NSError:
			if child.Name.Local != "text" {
				er.Condition = child.Name.Local
			}
		case "http://jabber.org/protocol/pubsub#errors":
			if child.Name.Local == "payload-too-big" {
				er.Condition = child.Name.Local
			}
		}
	}
	switch p.mistake {
	case "error replies are not returned as a ReplyError":
		c <- errors.New("the service said no")
	case "the type of an error is lost":
		er.Type = "cancel"
		c <- &er
	default:
		c <- fmt.Errorf("wrapped: %w", &er)
	}
}

func (p *publisher) Publish(ctx context.Context, n *push.Notification) error {
	id := rand.Text()
	c := make(chan error, 64)
	p.mu.Lock()
	p.n++
	if p.mistake == "IDs are sequential" {
		id = fmt.Sprint("push-", p.n)
	}
	p.open[id] = c
	p.mu.Unlock()
	copied := *n
	switch p.mistake {
	case "options are not sent":
		copied.Options = nil
	case "the node is truncated":
		copied.Node = copied.Node[:min(len(copied.Node), 100)]
	}
	iq := copied.AppendStanza(nil, Host, id)
	switch p.mistake {
	case "XML is not escaped":
		iq = []byte(strings.NewReplacer("&lt;", "<", "&amp;", "&").Replace(string(iq)))
	case "the form has no type":
		iq = []byte(strings.Replace(string(iq), ` type="submit"`, "", 1))
	}
	for _, reply := range p.service(iq) {
		isOwn := strings.Contains(string(reply), id)
		if isOwn || p.mistake != "the replies of other calls are dropped" {
			p.receive(reply)
		}
	}
	switch p.mistake {
	case "Publish does not wait for the reply":
		return nil
	case "a goroutine keeps running":
		go func() { time.Sleep(time.Hour) }()
	case "the context is ignored":
		ctx = context.WithoutCancel(ctx)
	}
	select {
	case err := <-c:
		return err
	case <-time.After(time.Hour):
		return errors.New("timeout")
	case <-ctx.Done():
		p.mu.Lock()
		delete(p.open, id)
		p.mu.Unlock()
		if p.mistake == "a timeout is returned as a ReplyError" {
			return &push.ReplyError{Type: "wait", Condition: "remote-server-timeout"}
		}
		return ctx.Err()
	}
}

// TestPublisherFindsMistakes tests a publisher for each mistake, and one
// without.
func TestPublisherFindsMistakes(t *testing.T) {
	testenv.Slow(t)
	for mistake, want := range map[string]string{
		"":                                 "",
		"the ID of a reply is ignored":     "another ID",
		"the sender of a reply is ignored": "a reply of evil.example",
		"error replies are not returned as a ReplyError": "an unknown node: Publish returned",
		"the type of an error is lost":                   "which means {Missing:false Condition:forbidden Type:cancel",
		"IDs are sequential":                             "can be guessed",
		"options are not sent":                           "want\n",
		"the node is truncated":                          "want\n",
		"XML is not escaped":                             "cannot be parsed",
		"the form has no type":                           "want\n",
		"Publish does not wait for the reply":            "without waiting for the reply",
		"a goroutine keeps running":                      "goroutines before",
		"the context is ignored":                         "has not returned",
		"a timeout is returned as a ReplyError":          "silence: Publish returned",
	} {
		t.Run(mistake, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				all := func(t testing.TB) {
					Publisher(t, func(t testing.TB, service func([]byte) [][]byte) push.Publisher {
						return &publisher{
							service: service, mistake: mistake, open: make(map[string]chan error),
						}
					})
				}
				got := failing(t, all)
				if want == "" && got != "" || !strings.Contains(got, want) {
					t.Errorf("Publisher reported these failures:\n%.3000s\nwant one that contains %q, or none if that is empty", got, want)
				}
				time.Sleep(2 * time.Hour) // until remaining data has expired
			})
		})
	}
}

func TestPublisherNamesDroppedReplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const mistake = "the replies of other calls are dropped"
		began := time.Now()
		got := failing(t, func(t testing.TB) {
			Publisher(t, func(_ testing.TB, service func([]byte) [][]byte) push.Publisher {
				return &publisher{service: service, mistake: mistake, open: map[string]chan error{}}
			})
		})
		assert.Regexp(t, `^31 of 32 .* replies to all IQs.*\n.*$`, got)
		assert.Less(t, time.Since(began), 6*time.Second)
	})
}

// TestSlowPublisher delivers the replies one by one, which takes much longer
// than hangTime.
func TestSlowPublisher(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := &publisher{open: map[string]chan error{}}
		test := &publisherTest{TB: t, Publisher: slow}
		slow.service = func(iq []byte) [][]byte {
			for i, reply := range test.serve(iq) {
				time.AfterFunc(time.Duration(i+1)*time.Second/2, func() { slow.receive(reply) })
			}
			return nil
		}
		publishMany(test)
	})
}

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

// failures is a testing.TB that records failures.
type failures struct {
	testing.TB
	mu   sync.Mutex
	list []string
}

func (f *failures) note(s string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.list = append(f.list, s)
}

func (f *failures) Helper()                         {}
func (f *failures) Log(...any)                      {}
func (f *failures) Skip(...any)                     { runtime.Goexit() }
func (f *failures) Error(args ...any)               { f.note(fmt.Sprint(args...)) }
func (f *failures) Errorf(form string, args ...any) { f.note(fmt.Sprintf(form, args...)) }
func (f *failures) Fatal(args ...any)               { f.Error(args...); runtime.Goexit() }
func (f *failures) Fatalf(form string, args ...any) { f.Errorf(form, args...); runtime.Goexit() }

// failing returns the failures that f reports.
func failing(t *testing.T, f func(t testing.TB)) string {
	tb := &failures{TB: t}
	done := make(chan bool)
	go func() {
		defer close(done)
		f(tb)
	}()
	<-done
	return strings.Join(tb.list, "\n")
}
