package ownapp

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// This file contains the rules of Google's Firebase Cloud Messaging (FCM). The
// names in brackets are pages below
// https://firebase.google.com/docs/cloud-messaging/.

// An fcmMessage is a data message, for which the app shows the alert itself.
type fcmMessage struct {
	// FCM's discovery document of 2026-10-23 deprecates "token" for "fid". But
	// "token" accepts an installation ID too, while a registration token in
	// "fid" is answered as unregistered (firebase/firebase-ios-sdk#16429).
	Token   string     `json:"token"`
	Android fcmAndroid `json:"android"`
	Data    item       `json:"data"`
}

type fcmAndroid struct {
	Priority    string `json:"priority"`
	TTL         string `json:"ttl"`
	CollapseKey string `json:"collapse_key,omitempty"`
}

// sendFCM sends one item of n to a device that has a token of FCM.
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
	app := p.apps[n.Service]
	if app.BundleID != "" {
		payload = func(it item) any { return p.iOSBody(n, it, android) }
		// FCM adds fields of about 130 bytes, such as gcm.message_id, which
		// count for Apple's limit. Counting the headers leaves room for them.
		counted = payload
	}
	body, err := p.encode(n, payload(fit(it, counted)))
	if err != nil {
		return err
	}
	return p.post(ctx, n, request{
		url:         app.URL,
		body:        body,
		accessToken: app.AccessToken,
		translate:   fcmError,
	})
}

// iOSBody returns the body of a request that FCM passes on to APNs. See
// ApnsConfig in FCM's discovery document. The body has the settings for Android
// too, so that an Android app that names this Service gets its calls in time.
func (p *publisher) iOSBody(n *push.Notification, it item, android fcmAndroid) any {
	m := apnsOrdinary(it)
	payload := maps.Clone(p.edited(n, it, m.payload(it)).(object))
	data := payload["data"]
	delete(payload, "data") // FCM puts the fields of data beside "aps"
	return object{"message": object{
		"token":   n.Node,
		"android": android,
		"apns":    object{"headers": m.header(p.apps[n.Service].BundleID), "payload": payload},
		"data":    data,
	}}
}

// An fcmDetail is an element of the details of an error [error-codes].
type fcmDetail struct {
	Type            string `json:"@type"`
	ErrorCode       string
	FieldViolations []struct{ Field string }
	// StatusCode and Reason are the response of APNs, if isFromApple is true.
	StatusCode int
	Reason     string
}

// isFromApple reports whether d has a response of APNs. Google's own details can
// have a reason too. See
// https://firebase.google.com/docs/reference/fcm/rest/v1/ApnsError.
func (d fcmDetail) isFromApple() bool {
	return strings.HasSuffix(d.Type, ".ApnsError") && d.Reason != ""
}

// fcmError translates a response of FCM [error-codes].
func fcmError(status int, body []byte) error {
	var response struct {
		Error struct {
			Status  string
			Message string
			Details []fcmDetail
		}
	}
	_ = json.Unmarshal(body, &response) // the response of a proxy has no reason
	reason := response.Error.Status
	field := ""
	var apple *fcmDetail
	for _, detail := range response.Error.Details {
		if detail.isFromApple() {
			apple = &detail
		}
		if detail.ErrorCode != "" {
			reason = detail.ErrorCode
		}
		if len(detail.FieldViolations) > 0 {
			field = detail.FieldViolations[0].Field
		}
	}
	text := reason
	if field != "" { // a bad token and a bad payload have the same reason
		text += " in " + field
	}
	if response.Error.Message != "" { // INVALID_ARGUMENT has many causes
		text += ": " + response.Error.Message
	}
	switch {
	case reason == "UNREGISTERED":
		return tokenGone(status, text)
	case reason == "THIRD_PARTY_AUTH_ERROR" && apple == nil:
		// The message can blame the server's access token instead
		// (firebase/firebase-admin-node#3215).
		return tryLater(status, reason+": check the Firebase project's key for APNs or Web Push")
	case reason == "THIRD_PARTY_AUTH_ERROR" && apple.Reason == "InvalidProviderToken":
		text = apple.Reason + ": check the Firebase project's key for APNs"
		return tryLater(cmp.Or(apple.StatusCode, status), text)
	case apple != nil:
		return appleError(cmp.Or(apple.StatusCode, status), apple.Reason)
	case status == http.StatusBadRequest && saysTooBig(response.Error.Message):
		return errTooBig
	case reason == "SENDER_ID_MISMATCH", status == http.StatusBadRequest:
		// The token may be good, and the project or the payload wrong.
		return refused(status, text)
	}
	// Google advises against a retry after 401, 403 and 404 too [scale-fcm].
	// But such a request succeeds once the server's key or URL is corrected.
	return tryLater(status, text)
}

// saysTooBig reports whether the message of an error refuses the size of a
// request. FCM has no code for that (firebase/firebase-admin-go#580).
func saysTooBig(message string) bool {
	return strings.Contains(message, "too big") || strings.Contains(message, "too large")
}
