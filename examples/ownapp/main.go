// Command ownapp shows a server that notifies its own app through Google's FCM
// and Apple's APNs. It plays a short story against stand-ins for both vendors,
// and prints their requests. It opens no connection.
//
// The function run shows how a server uses package ownapp. See
// https://github.com/xmpp-push/push/blob/main/docs/own-app.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/ownapp"
	"github.com/xmpp-push/push/pushhost"
)

const juliet = "juliet@example.com"

// Juliet has an iPhone, with a second token for calls, and an Android tablet.
// Their apps send these bodies.
var tokens = map[string]string{
	"iPhone": `{"service": "apns.example.com", "token": "aa01", "voip": "bb02"}`,
	"tablet": `{"service": "fcm.example.com", "token": "cc03"}`,
}

// A scene is a message to Juliet.
type scene struct {
	title   string
	message string
	// withoutAndroid is set if the Android app is gone in this scene.
	withoutAndroid bool
}

var story = []scene{{
	title: "Romeo writes.",
	message: `<message type="chat" id="r1" from="romeo@example.net/orchard">
		<body>Are you awake?</body></message>`,
}, {
	title: "The nurse writes.",
	message: `<message type="chat" id="n1" from="nurse@example.com/kitchen">
		<body>Your mother says "now".</body></message>`,
}, {
	title: "Tybalt writes in a room.",
	message: `<message type="groupchat" id="t1" from="ball@rooms.example.com/Tybalt"
		to="juliet@example.com"><body>Juliet, who was that?</body>
		<stanza-id xmlns="urn:xmpp:sid:0" by="ball@rooms.example.com" id="b1"/></message>`,
}, {
	title: "Romeo calls.",
	message: `<message type="chat" id="r2" from="romeo@example.net/orchard">
		<propose xmlns="urn:xmpp:jingle-message:0" id="c1">
		<description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/></propose></message>`,
}, {
	title: "Romeo hangs up.",
	message: `<message type="chat" id="r3" from="romeo@example.net/orchard">
		<retract xmlns="urn:xmpp:jingle-message:0" id="c1"/></message>`,
}, {
	title: "Juliet removes the app from her tablet, and Romeo writes.",
	message: `<message type="chat" id="r4" from="romeo@example.net/orchard">
		<body>Call me.</body></message>`,
	withoutAndroid: true,
}, {
	title: "Romeo writes again.",
	message: `<message type="chat" id="r5" from="romeo@example.net/orchard">
		<body>Good night.</body></message>`,
	withoutAndroid: true,
}}

func main() {
	flag.Parse()
	if flag.NArg() > 0 {
		log.Fatal("this program takes no arguments")
	}
	slog.SetLogLoggerLevel(slog.LevelWarn)
	if err := run(os.Stdout, slog.Default()); err != nil {
		log.Fatal(err)
	}
}

// run starts a server, plays the story, and writes the requests to w.
func run(w io.Writer, logger *slog.Logger) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	vendors := &standIns{}
	store := push.NewMemoryStore()

	// A real server has the vendors' URLs and real access tokens, and leaves
	// Client nil.
	accessToken := func(context.Context) (string, error) { return "made-up-key", nil }
	own := ownapp.Config{
		FCM: []ownapp.App{{
			Service:     "fcm.example.com",
			URL:         "https://fcm.invalid/v1/projects/chat/messages:send",
			AccessToken: accessToken,
		}},
		APNs: []ownapp.App{{
			Service:     "apns.example.com",
			URL:         "https://apns.invalid",
			BundleID:    "com.example.chat",
			AccessToken: accessToken,
		}},
		Holders: store.Holders,
		Client:  &http.Client{Transport: vendors},
	}
	cfg := push.Config{Host: "example.com", Store: store, Logger: logger}
	own.IncludeSender = true // if Apple and Google may learn who writes to whom
	cfg.Policy.CarryStanzas = true
	cfg.Policy.IncludeBody = true // if Apple and Google may read the texts
	host, engine, devices, err := ownapp.Start(own, cfg, push.New)
	if err != nil {
		return err
	}
	mux := http.NewServeMux()
	mux.Handle("/push/tokens", devices.Handler(authenticate))

	s := server{host: host, engine: engine, mux: mux, vendors: vendors}
	err = s.play(ctx, w)
	return errors.Join(err, host.Close(ctx))
}

// authenticate accepts every request as Juliet's. A real server checks the
// request's credentials.
func authenticate(r *http.Request) (account, device string, err error) {
	return juliet, r.Header.Get("Device"), nil
}

// A server stands for your XMPP server.
type server struct {
	host    *pushhost.Host
	engine  *push.Engine
	mux     *http.ServeMux
	vendors *standIns
}

// play registers Juliet's devices, and plays the scenes.
func (s *server) play(ctx context.Context, w io.Writer) error {
	for device, body := range tokens {
		if err := s.sendTokens(device, body); err != nil {
			return err
		}
	}
	for i, scene := range story {
		fmt.Fprintf(w, "# %s\n\n", scene.title)
		s.vendors.withoutAndroid.Store(scene.withoutAndroid)
		archiveID := fmt.Sprint("a", i+1)
		s.host.Message(juliet, archiveID, pushhost.XML(scene.message))
		if err := s.waitUntilSent(ctx); err != nil {
			return err
		}
		s.vendors.print(w)
	}
	return nil
}

// sendTokens makes the request of the app on one of Juliet's devices.
func (s *server) sendTokens(device, body string) error {
	r := httptest.NewRequest(http.MethodPut, "/push/tokens", strings.NewReader(body))
	r.Header.Set("Device", device)
	response := httptest.NewRecorder()
	s.mux.ServeHTTP(response, r)
	if response.Code != http.StatusNoContent {
		return fmt.Errorf("cannot register the %s: %s", device, response.Body)
	}
	return nil
}

// waitUntilSent waits until no notification is pending, to keep scenes apart.
func (s *server) waitUntilSent(ctx context.Context) error {
	if err := s.host.Wait(ctx, juliet); err != nil {
		return err
	}
	// This interval does not divide a second. So a check never coincides with a
	// timer of the library, and the output in virtual time is always the same.
	const interval = 7 * time.Millisecond
	for len(s.engine.Waiting()) > 0 {
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
