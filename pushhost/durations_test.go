package pushhost_test

import (
	"context"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"math"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/pushhost"
)

// This file tests the largest value of each duration, which hosts write for
// "never". A deadline must not overflow, and so lie in the past.

// largestDurations has a row for each duration that a host can set in the
// packages push and pushhost.
var largestDurations = map[string]struct {
	// prevents lists the stories of neverStories that must not come true,
	// because they wait for the duration. All others must come true.
	prevents []string
	// isRefused is set if Policy.Validate refuses the value.
	isRefused bool
}{
	"Host.AckTimeout":        {prevents: []string{"a hanging phone rings"}},
	"Config.HookTimeout":     {},
	"Config.StoreTimeout":    {},
	"Router.Settle":          {},
	"Policy.AskAgain":        {},
	"Policy.ChatInterval":    {prevents: []string{"a chat rings again"}},
	"Policy.Delay":           {prevents: []string{"a sleeping phone is woken"}},
	"Policy.DisableAfter":    {},
	"Policy.Expire":          {},
	"Policy.ExpireImportant": {},
	"Policy.ExpireUrgent":    {},
	"Policy.Grace":           {prevents: []string{"a phone rings beside a laptop"}},
	"Policy.MaxResume":       {},
	"Policy.MinInterval": {
		prevents: []string{"a chat rings again", "a failed publish is repeated"},
	},
	"Policy.ProbeEvery":      {},
	"Policy.RememberFor":     {},
	"Policy.ReplyTimeout":    {},
	"Policy.RetryDisabled":   {},
	"Policy.RetryMax":        {},
	"Policy.RetryMin":        {isRefused: true}, // it exceeds RetryMax
	"Policy.WakeBefore":      {isRefused: true}, // it exceeds MaxResume
	"ServiceTraits.Interval": {isRefused: true}, // it exceeds an hour
}

func TestLargestDurations(t *testing.T) {
	require.ElementsMatch(t, settableDurations(t), slices.Collect(maps.Keys(largestDurations)),
		"largestDurations needs a row for each duration")

	for field, c := range largestDurations {
		t.Run(field, func(t *testing.T) {
			if c.isRefused {
				_, name, _ := strings.Cut(field, ".")
				assert.ErrorContains(t, newNeverServer(t, field).start(), name)
				return
			}
			for name, story := range neverStories {
				isTrue := playNever(t, story, field)
				assert.Equal(t, !slices.Contains(c.prevents, name), isTrue, name)
			}
		})
	}

	t.Run("their sums", func(t *testing.T) {
		fields := []string{"Policy.RetryMin"} // RetryMax now allows it
		for field, c := range largestDurations {
			if !c.isRefused {
				fields = append(fields, field)
			}
		}
		assert.True(t, playNever(t, neverStories["a lost connection rings"], fields...))
		assert.False(t, playNever(t, neverStories["a failed publish is repeated"], fields...))
	})
}

// settableDurations returns the exported fields of type time.Duration that the
// sources of both packages have, such as "Policy.Grace".
func settableDurations(t *testing.T) (fields []string) {
	files, err := filepath.Glob("*.go")
	require.NoError(t, err)
	ofRoot, err := filepath.Glob("../*.go")
	require.NoError(t, err)
	for _, name := range append(files, ofRoot...) {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		require.NoError(t, err)
		for node := range ast.Preorder(file) {
			spec, ok := node.(*ast.TypeSpec)
			if ok && spec.Name.IsExported() && spec.Name.Name != "Advice" { // only a result
				fields = append(fields, durationsOf(spec)...)
			}
		}
	}
	return fields
}

// durationsOf returns the exported fields of type time.Duration that a type has.
func durationsOf(spec *ast.TypeSpec) (fields []string) {
	s, ok := spec.Type.(*ast.StructType)
	if !ok {
		return nil
	}
	for _, field := range s.Fields.List {
		for _, name := range field.Names {
			if name.IsExported() && types.ExprString(field.Type) == "time.Duration" {
				fields = append(fields, spec.Name.Name+"."+name.Name)
			}
		}
	}
	return fields
}

// A neverStory plays a story, and reports whether it has come true.
type neverStory func(s *neverServer) bool

var neverStories = map[string]neverStory{
	"a lost connection rings": func(s *neverServer) bool {
		phone := s.phone("phone")
		s.chat("1", phone)
		phone.Disconnected()
		return s.alerts() == 1
	},
	"a hanging phone rings": func(s *neverServer) bool {
		s.chat("1", s.phone("phone"))
		return s.alerts() == 1
	},
	"an open app is quiet": func(s *neverServer) bool {
		phone := s.phone("phone")
		s.chat("1", phone)
		time.Sleep(time.Second)
		phone.FromClient(ack(1))
		return s.alerts() == 0
	},
	"a chat rings again": func(s *neverServer) bool {
		s.phone("phone").Close()
		s.chat("1")
		require.Equal(s, 1, s.alerts())
		s.chat("2")
		return s.alerts() == 1
	},
	"a message rings once": func(s *neverServer) bool {
		phone := s.phone("phone")
		phone.Disconnected()
		m := s.chat("1", phone)
		require.Equal(s, 1, s.alerts())
		phone.Close()
		s.Offline(juliet, m)
		return s.alerts() == 0
	},
	"a call rings": func(s *neverServer) bool {
		s.phone("phone").Close()
		s.Message(juliet, "1", el(`<message type="chat" from="romeo@example.net/a">%s</message>`,
			callStep("propose")))
		time.Sleep(time.Second)
		published := s.service.Take()
		return len(published) == 1 && published[0].Class == push.ClassUrgent
	},
	"a phone rings beside a laptop": func(s *neverServer) bool {
		s.phone("phone").Close()
		laptop := s.login("laptop")
		s.Raise(push.SessionActive{Session: laptop.ID()})
		s.chat("1", laptop)
		laptop.FromClient(ack(1))
		return s.alerts() == 1
	},
	"a sleeping phone is woken": func(s *neverServer) bool {
		phone := s.phone("phone")
		phone.Disconnected()
		phone.ToClient(el(`<iq type="get" id="v" from="romeo@example.net/a">` +
			`<query xmlns="jabber:iq:version"/></iq>`))
		time.Sleep(time.Minute)
		return len(s.service.Take()) == 1
	},
	"a failed publish is repeated": func(s *neverServer) bool {
		s.phone("phone").Close()
		s.serviceIsBusy.Store(true)
		s.chat("1")
		time.Sleep(time.Second)
		s.serviceIsBusy.Store(false)
		return s.alerts() == 2
	},
	"Push 2.0 waits for an error": func(s *neverServer) bool {
		phone := s.login("phone")
		require.Nil(s, phone.FromClient(el(`<iq type="set" id="e">%s</iq>`, asPush2App)).Refusal)
		phone.Close()
		s.chat("1")
		time.Sleep(time.Second)
		return len(s.engine.Waiting()) == 1 && s.alerts() == 1
	},
	"refused messages ring after an outage": func(s *neverServer) bool {
		const accounts = 5
		for i := range accounts {
			_, err := s.store.Enable(s.Context(), push.Registration{
				Account: fmt.Sprintf("user%d@example.com", i),
				Service: "push.example.net", Node: fmt.Sprint(i),
				Enabled: time.Now(),
			}, 0)
			require.NoError(s, err)
		}
		s.storeIsDown.Store(true)
		for i := range accounts {
			s.Message(fmt.Sprintf("user%d@example.com", i), "1",
				el(`<message type="chat" from="romeo@example.net/a"><body>Hi</body></message>`))
			time.Sleep(10 * time.Second)
		}
		s.storeIsDown.Store(false)
		return s.alerts() == accounts
	},
	"an account leaves the Host's memory": func(s *neverServer) bool {
		phone := s.phone("phone")
		s.chat("1", phone)
		phone.Close()
		time.Sleep(24 * time.Hour)
		return s.Sizes()["accounts"] == 1 // the nurse is still logged in
	},
}

// playNever plays a story on a server whose given fields have their largest
// value. All the while, another client owes the server an acknowledgement.
func playNever(t *testing.T, story neverStory, fields ...string) (isTrue bool) {
	synctest.Test(t, func(t *testing.T) {
		s := newNeverServer(t, fields...)
		require.NoError(t, s.start())
		time.Sleep(time.Second) // a sum with zero would not overflow
		nurse := s.Open(pushhost.Client{JID: "nurse@example.com/desk"})
		nurse.ToClient(el(`<enabled xmlns="urn:xmpp:sm:3"/>`))
		nurse.ToClient(el(`<iq type="get" id="p"><ping xmlns="urn:xmpp:ping"/></iq>`))
		nurse.ToClient(el(`<r xmlns="urn:xmpp:sm:3"/>`))

		isTrue = story(s)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		assert.NoError(t, s.Close(ctx))
		assert.Empty(t, s.engine.Hooks())
	})
	return isTrue
}

// neverServer is a world in which some durations have their largest value.
type neverServer struct {
	world
	fields        []string
	router        push.Router
	store         *double.Store
	storeIsDown   atomic.Bool
	serviceIsBusy atomic.Bool
}

func newNeverServer(t *testing.T, fields ...string) *neverServer {
	s := &neverServer{T: t, fields: fields}
	s.router.Host = "example.com"
	s.router.Send = s.reply
	s.service.Reply = s.router.Publish
	s.store = double.NewStore(double.Failing(&s.storeIsDown))
	s.cfg = push.Config{
		Host: "example.com", Publisher: &s.service, Store: s.store.Full(), MaxDeferred: 1,
		Chats: new(double.Hooks), Resumption: new(double.Hooks),
	}
	return s
}

// start starts the Host, and returns the error of pushhost.New.
func (s *neverServer) start() (err error) {
	var traits push.ServiceTraits
	s.maximize(&traits)
	s.cfg.Policy.Services = &push.ServiceTable{"push.example.net": traits}
	s.maximize(&s.cfg.Policy)
	s.maximize(&s.cfg)
	s.maximize(&s.router)
	s.Host, s.engine, err = pushhost.New(s.cfg, push.New)
	if err != nil {
		return err
	}
	s.maximize(s.Host)
	require.Empty(s, s.fields, "start must pass the field's struct to maximize")
	return nil
}

// maximize sets the fields that belong to the struct *p, and removes them from
// s.fields.
func (s *neverServer) maximize(p any) {
	v := reflect.ValueOf(p).Elem()
	s.fields = slices.DeleteFunc(slices.Clone(s.fields), func(field string) bool {
		name, ok := strings.CutPrefix(field, v.Type().Name()+".")
		if ok {
			v.FieldByName(name).SetInt(math.MaxInt64)
		}
		return ok
	})
}

// reply plays the push service.
func (s *neverServer) reply(_ context.Context, to string, data []byte) error {
	if s.serviceIsBusy.Load() {
		return &push.ReplyError{Type: "wait", Condition: "resource-constraint"}
	}
	sent, err := push.ParseStanza("", data)
	if err != nil || sent.Kind != push.KindIQ {
		return err
	}
	_, err = s.router.HandleReply(el(`<iq type="result" from=%q id=%q/>`, to, sent.MessageID))
	return err
}

// alerts lets five minutes pass, and returns the number of alerts that were
// published since the last call.
func (s *neverServer) alerts() (n int) {
	time.Sleep(5 * time.Minute)
	for _, published := range s.service.Take() {
		if published.Class > push.ClassPlain {
			n++
		}
	}
	return n
}
