package ownapp

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"

	"github.com/xmpp-push/push"
)

// This file contains the rules of Google's Firebase Cloud Messaging (FCM). The
// names in brackets are pages below
// https://firebase.google.com/docs/cloud-messaging/.

// An fcmMessage is a data message, for which the app shows the alert itself.
type fcmMessage struct {
	// FCM's discovery document of 2026-10-23 deprecates "token" for "fid".
	Token   string     `json:"token"`
	Android fcmAndroid `json:"android"`
	Data    item       `json:"data"`
}

type fcmAndroid struct {
	Priority    string `json:"priority"`
	TTL         string `json:"ttl"`
	CollapseKey string `json:"collapse_key,omitempty"`
}

// sendFCM sends one item of n to an Android device.
func (p *publisher) sendFCM(ctx context.Context, n *push.Notification, it item) error {
	android := fcmAndroid{Priority: "high", TTL: fmt.Sprintf("%ds", it.lifetime()/time.Second)}
	if it.Kind == kindWake {
		// FCM demotes an app whose urgent messages show nothing
		// [android/message-priority].
		android.Priority = "normal"
		// If 100 messages without a key wait for a phone, FCM drops them all.
		android.CollapseKey = kindWake
	}
	payload := func(it item) any {
		message := fcmMessage{Token: n.Node, Android: android, Data: it}
		return p.edited(n, it, map[string]fcmMessage{"message": message})
	}
	// Only the data counts for the limit [error-codes]. But Config.Edit can add
	// other parts that count.
	counted := func(it item) any { return it }
	if p.edit != nil {
		counted = payload
	}
	body, err := p.encode(n, payload(fit(it, counted)))
	if err != nil {
		return err
	}
	app := p.apps[n.Service]
	return p.post(ctx, n, request{
		url:         app.URL,
		body:        body,
		accessToken: app.AccessToken,
		translate:   fcmError,
	})
}

// fcmError translates an answer of FCM [error-codes].
func fcmError(status int, body []byte) error {
	var answer struct {
		Error struct {
			Status  string
			Message string
			Details []struct{ ErrorCode string }
		}
	}
	_ = json.Unmarshal(body, &answer) // the answer of a proxy has no reason
	reason := answer.Error.Status
	for _, detail := range answer.Error.Details {
		if detail.ErrorCode != "" {
			reason = detail.ErrorCode
		}
	}
	text := reason
	if answer.Error.Message != "" { // INVALID_ARGUMENT has many causes
		text += ": " + answer.Error.Message
	}
	switch {
	case reason == "UNREGISTERED":
		return tokenGone(status, text)
	case reason == "SENDER_ID_MISMATCH", status == http.StatusBadRequest:
		// The token may be good, and the project or the payload wrong.
		return refused(status, text)
	}
	// Google advises against a retry after 401, 403 and 404 too [scale-fcm].
	// But such a request succeeds once the server's key or URL is corrected.
	return tryLater(status, text)
}
