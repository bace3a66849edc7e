package ownapp

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

func TestWakeUpOnAndroid(t *testing.T) {
	with(t, tablet, func(t *testing.T, w *world) {
		w.host.Raise(push.Ping{Account: juliet})
		assert.JSONEq(t, `{"message": {"token": "cc03",
			"android": {"priority": "normal", "ttl": "604800s", "collapse_key": "wake"},
			"data": {"kind": "wake", "account": "juliet@example.com", "badge": "0"}}}`,
			string(w.one(time.Minute).body))
	})
}

func TestRetriedCallExpiresEarlier(t *testing.T) {
	with(t, tablet, func(t *testing.T, w *world) {
		w.answerNext(down)
		w.receive(romeo, callPropose)
		w.one(time.Second)
		assert.Regexp(t, `"ttl":"5[5-7]s"`, string(w.one(5*time.Second).body))
	})
}

// iPhoneAtFCM is a device of the App that addIOSAtFCM adds.
var iPhoneAtFCM = push.Key{Service: "fcm-ios.example.com", Node: "Id:Token"}

func addIOSAtFCM(s *setup) {
	a := s.own.FCM[0]
	a.Service = iPhoneAtFCM.Service
	a.BundleID = s.own.APNs[0].BundleID
	s.own.FCM = append(s.own.FCM, a)
}

// An iOSMessage is what FCM gets for an iOS app.
type iOSMessage struct {
	Android fcmAndroid
	Data    object
	APNs    struct {
		Headers map[string]string
		Payload object
	}
}

func iOSMessageIn(t *testing.T, e exchange) iOSMessage {
	var body struct{ Message iOSMessage }
	require.NoError(t, json.Unmarshal(e.body, &body))
	return body.Message
}

// requestsOfEachKind returns the requests for a device without a VoIP token.
func requestsOfEachKind(t *testing.T, device push.Key, edit func(*Message)) (all []exchange) {
	inWorld(t, func(_ *testing.T, w *world) {
		w.enable(device.Service, device.Node, "")
		for _, content := range []string{textHi, callPropose, callRetract} {
			w.receive(romeo, content)
			all = append(all, w.one(10*time.Second))
		}
		w.host.Raise(push.Ping{Account: juliet})
		all = append(all, w.one(time.Hour))
	}, addIOSAtFCM, func(s *setup) { s.own.Edit = edit })
	return all
}

func TestIOSGetsTheSameThroughFCM(t *testing.T) {
	for _, edit := range []func(*Message){nil, editSoundAndChannel} {
		wrapped := requestsOfEachKind(t, iPhoneAtFCM, edit)
		for i, direct := range requestsOfEachKind(t, iPhone, edit) {
			assert.Equal(t, iPhoneAtFCM.Node, wrapped[i].token)
			m := iOSMessageIn(t, wrapped[i])
			var want object
			require.NoError(t, json.Unmarshal(direct.body, &want))
			assert.Equal(t, object{"aps": want["aps"]}, m.APNs.Payload)
			assert.Equal(t, want["data"], m.Data)
			direct.header.Del("Authorization")
			direct.header.Del("Content-Type")
			for name := range direct.header {
				assert.Equal(t, direct.header.Get(name), m.APNs.Headers[strings.ToLower(name)])
			}
		}
	}
}

func TestAndroidAtServiceForIOSGetsCallInTime(t *testing.T) {
	with(t, iPhoneAtFCM, func(t *testing.T, w *world) {
		w.receive(romeo, callPropose)
		m := iOSMessageIn(t, w.one(time.Second))
		assert.Equal(t, fcmAndroid{Priority: "high", TTL: "60s"}, m.Android)
	}, addIOSAtFCM)
}

func TestLongTextLeavesRoomForFieldsOfFCM(t *testing.T) {
	with(t, iPhoneAtFCM, func(t *testing.T, w *world) {
		w.receive(romeo, "<body>"+strings.Repeat(`"`, 3000)+"</body>")
		m := iOSMessageIn(t, w.one(time.Second))
		maps.Copy(m.APNs.Payload, m.Data)
		forApple, err := json.Marshal(m.APNs.Payload)
		require.NoError(t, err)
		assert.Greater(t, len(forApple), 3500)
		assert.Less(t, len(forApple), 4096-130)
	}, addIOSAtFCM)
}

// fcmBodyWithReason returns an error of FCM with a detail of the given type.
func fcmBodyWithReason(detailType string, status int, reason string) []byte {
	const format = `{"error": {"details": [{"errorCode": "INVALID_ARGUMENT"},
		{"@type": "type.googleapis.com/%s", "statusCode": %d, "reason": %q}]}}`
	return fmt.Appendf(nil, format, detailType, status, reason)
}

func TestApplesErrorsThroughFCM(t *testing.T) {
	for reason, status := range map[string]int{
		"BadDeviceToken": 400, "TopicDisallowed": 400, "IdleTimeout": 400,
		"Forbidden": 403, "InvalidProviderToken": 403, "Unregistered": 410, "ExpiredToken": 410,
		"PayloadTooLarge": 413, "TooManyRequests": 429, "Shutdown": 503,
	} {
		want := apnsError(status, []byte(apnsAnswer(status, reason).body))
		body := fcmBodyWithReason("google.firebase.fcm.v1.ApnsError", status, reason)
		assert.Equal(t, want, fcmError(400, body))
	}
	fromGoogle := fcmBodyWithReason("google.rpc.ErrorInfo", 410, "Unregistered")
	assert.Equal(t, refused(400, "INVALID_ARGUMENT"), fcmError(400, fromGoogle))
}

// FCM's message blames the server's own token, although the project lacks a key.
func TestWrongKeyInFirebaseIsNamed(t *testing.T) {
	err := fcmError(401, []byte(`{"error": {"status": "UNAUTHENTICATED",
		"message": "Expected OAuth 2 access token",
		"details": [{"errorCode": "THIRD_PARTY_AUTH_ERROR"}]}}`))
	reply, ok := errors.AsType[*push.ReplyError](err)
	require.True(t, ok)
	assert.Equal(t, "wait", reply.Type, "the device is not at fault")
	assert.Regexp(t, "THIRD_PARTY_AUTH_ERROR.*APNs or Web Push", reply.Text)
	assert.NotContains(t, reply.Text, "OAuth")
}

// For a key that exists but is wrong, FCM passes on Apple's answer.
func TestApplesRefusalOfKeyInFirebaseIsNamed(t *testing.T) {
	err := fcmError(401, []byte(`{"error": {"details": [{"errorCode": "THIRD_PARTY_AUTH_ERROR"},
		{"@type": "type.googleapis.com/google.firebase.fcm.v1.ApnsError",
		"statusCode": 403, "reason": "InvalidProviderToken"}]}}`))
	reply, ok := errors.AsType[*push.ReplyError](err)
	require.True(t, ok)
	assert.Equal(t, "wait/not-authorized", reply.Type+"/"+reply.Condition)
	assert.Regexp(t, "InvalidProviderToken.*Firebase", reply.Text)
}

func TestApplesOtherReasonsDoNotBlameKeyInFirebase(t *testing.T) {
	const body = `{"error": {"details": [{"errorCode": "THIRD_PARTY_AUTH_ERROR"},
		{"@type": "type.googleapis.com/google.firebase.fcm.v1.ApnsError",
		"statusCode": %d, "reason": %q}]}}`
	for reason, status := range map[string]int{"TopicDisallowed": 400, "Unregistered": 410} {
		err := fcmError(401, fmt.Appendf(nil, body, status, reason))
		assert.Equal(t, appleError(status, reason), err, reason)
	}
}

func TestMessageTooLargeForFCM(t *testing.T) {
	for _, message := range []string{"Android message is too big", "The message is too large."} {
		with(t, tablet, func(t *testing.T, w *world) {
			body := `{"error": {"status": "INVALID_ARGUMENT", "message": "` + message + `"}}`
			w.answerNext(answer{status: 400, body: body})
			w.receive(romeo, textHi)
			requests := w.after(time.Hour)
			require.Len(t, requests, 2)
			assert.NotContains(t, string(requests[1].body), "Hi")
		})
	}
}
