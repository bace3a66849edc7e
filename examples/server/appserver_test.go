package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/examples/server/internal/launch"
	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
	"github.com/xmpp-push/push/internal/test/freeport"
)

// TestAppServer sends notifications to mod_push_appserver in a real Prosody. It
// uses the node and secret that mod_push_appserver has given to a device, and
// wrong ones. The module comes from the authors of Prosody's push support, and
// is not part of any distribution:
//
//	git clone https://github.com/tmolitor-stud-tu/mod_push_appserver && apt-get install lua-penlight
//	PUSH_TEST_APPSERVER=$PWD/mod_push_appserver go test -run TestAppServer ./examples/server
func TestAppServer(t *testing.T) {
	modules := os.Getenv("PUSH_TEST_APPSERVER")
	if modules == "" {
		t.Skip("PUSH_TEST_APPSERVER is not set to the path of mod_push_appserver")
	}
	own, err := filepath.Abs("testdata")
	if err != nil {
		t.Fatal(err)
	}
	port := fmt.Sprint(freeport.Addr().Port)
	p, err := launch.Prosody("server.localhost", "secret", "pw", fmt.Sprintf(`
plugin_paths = { "/usr/lib/prosody/modules", %q, %q }
http_ports = { %s }
http_interfaces = { "127.0.0.1" }
http_default_host = "apps.localhost"
https_ports = {}
Component "apps.localhost" "push_appserver"
	modules_enabled = { "push_appserver_test" }
	push_appserver_debugging = true
`, modules, own, port))
	if err != nil {
		t.Fatal(err)
	}
	defer p.Stop()
	defer func() {
		if t.Failed() {
			t.Log(p.Log())
		}
	}()
	reply, err := http.PostForm("http://127.0.0.1:"+port+"/push_appserver/v1/register",
		url.Values{"type": {"test"}, "node": {"n1"}, "token": {"t1"}})
	if err != nil {
		t.Fatal(err)
	}
	b, _ := io.ReadAll(reply.Body)
	reply.Body.Close()
	given := strings.Fields(string(b)) // OK, node and secret
	if len(given) != 3 || given[0] != "OK" {
		t.Fatalf("register: got %s %s, want OK, a node and a secret", reply.Status, b)
	}

	conn, err := net.Dial("tcp", p.Components)
	if err != nil {
		t.Fatal(err)
	}
	router := &push.Router{Host: "server.localhost"}
	component, err := peer.ConnectComponent(conn, "server.localhost", "secret",
		func(e *element.Element) {
			if _, err := router.HandleReply(e.AppendAlone(nil)); err != nil {
				t.Error(err)
			}
		})
	if err != nil {
		t.Fatal(err)
	}
	defer component.Close()
	router.Send = func(_ context.Context, _ string, iq []byte) error {
		st, err := element.Parse(iq)
		if err != nil {
			return err
		}
		return component.Send(st.Set("from", "server.localhost"))
	}
	publish := func(node, secret string) string {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		err := router.Publish(ctx, &push.Notification{
			Account: "juliet@localhost", Key: push.Key{Service: "apps.localhost", Node: node},
			Class: push.ClassImportant, Count: 1, Unread: 1, Body: "New Message!", Try: 1,
			Options: []push.Field{
				{Var: "FORM_TYPE", Type: "hidden", Values: []string{
					"http://jabber.org/protocol/pubsub#publish-options",
				}}, {Var: "secret", Values: []string{secret}},
			},
		})
		var refused *push.ReplyError
		switch {
		case err == nil:
			return "accepted"
		case errors.As(err, &refused):
			return refused.Type + " " + refused.Condition
		}
		return err.Error()
	}
	if got := publish("n1", given[2]); got != "accepted" {
		t.Errorf("publish with the correct secret: %s, want accepted", got)
	}
	if got := publish("n1", "made up"); got != "cancel item-not-found" {
		t.Errorf("publish with a wrong secret: %s, want item-not-found", got)
	}
	if got := publish("n2", given[2]); got != "cancel item-not-found" {
		t.Errorf("publish to another node: %s, want item-not-found", got)
	}
	if log := p.Log(); !strings.Contains(log, "pushed to t1: New Message!") {
		t.Errorf("mod_push_appserver did not forward the notification: %s", log)
	}
}
