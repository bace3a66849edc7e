package ownapp_test

import (
	"context"
	"crypto/rand"
	"log"
	"log/slog"
	"net/http"
	"strings"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/ownapp"
)

// Your server provides these.
var (
	googleToken, appleToken func(context.Context) (string, error)
	sandboxToken            func(context.Context) (string, error)
	checkLogin              func(*http.Request) (account string, err error)
	mux                     *http.ServeMux
)

// This server has an Android app, and an iOS app with development builds. Its
// alerts have a sound and a channel of their own.
func ExampleStart() {
	store := push.NewMemoryStore() // a real server uses package sqlstore
	own := ownapp.Config{
		FCM: []ownapp.App{{
			Service: "fcm.example.com", AccessToken: googleToken,
			URL: "https://fcm.googleapis.com/v1/projects/PROJECT/messages:send",
		}, { // for iPhones that send a token of FCM
			Service: "fcm-ios.example.com", AccessToken: googleToken,
			URL:      "https://fcm.googleapis.com/v1/projects/PROJECT/messages:send",
			BundleID: "com.example.chat",
		}},
		APNs: []ownapp.App{{
			Service: "apns.example.com", AccessToken: appleToken,
			URL: "https://api.push.apple.com", BundleID: "com.example.chat",
		}, { // for development builds
			Service: "apns-sandbox.example.com", AccessToken: sandboxToken,
			URL: "https://api.sandbox.push.apple.com", BundleID: "com.example.chat",
		}},
		Holders: store.Holders,
	}
	own.Edit = func(m *ownapp.Message) {
		if aps, ok := m.Body["aps"].(map[string]any); ok && aps["sound"] != nil {
			aps["sound"] = "chime.caf"
		}
		if message, ok := m.Body["message"].(map[string]any); ok {
			message["data"].(map[string]any)["channel"] = m.Item["kind"]
		}
		// FlutterFire and React Native Firebase ignore a push or a tap
		// without this field, which only FCM adds. See the method
		// didReceiveNotificationResponse in FLTFirebaseMessagingPlugin.m and in
		// RNFBMessaging+UNUserNotificationCenter.m.
		if strings.HasPrefix(m.Notification.Service, "apns") {
			m.Body["gcm.message_id"] = rand.Text()
		}
	}
	// Your Config keeps its Publisher if you also serve ordinary XMPP apps.
	cfg := push.Config{Host: "example.com", Store: store, Logger: slog.Default()}
	cfg.Policy.CarryStanzas = true
	host, _, devices, err := ownapp.Start(own, cfg, push.New)
	if err != nil {
		log.Fatal(err)
	}
	defer host.Close(context.Background())
	authenticate := func(r *http.Request) (account, device string, err error) {
		account, err = checkLogin(r) // a bare JID, or "" and nil for wrong credentials
		return account, r.Header.Get("Device"), err
	}
	mux.Handle("/push/tokens", devices.Handler(authenticate))
	// The server now reports its sessions and messages to host.
}
