package ownapp

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push"
)

// This file contains the rules of the Apple Push Notification service (APNs).
// Its sources are these pages below https://developer.apple.com/documentation/:
//
//	[requests]   usernotifications/sending-notification-requests-to-apns
//	[responses]  usernotifications/handling-notification-responses-from-apns
//	[keys]       usernotifications/establishing-a-token-based-connection-to-apns
//	[background] usernotifications/pushing-background-updates-to-your-app
//	[voip]       pushkit/responding-to-voip-notifications-from-pushkit

// An apnsMessage is a request to APNs, without its device token.
type apnsMessage struct {
	pushType   string
	priority   int
	expiration int64 // in Unix time; if zero, APNs does not store the message
	collapseID string
	payload    func(item) any
}

// header returns the header of the request for m [requests].
func (m apnsMessage) header(bundleID string) map[string]string {
	header := map[string]string{
		"apns-topic":      bundleID,
		"apns-push-type":  m.pushType,
		"apns-priority":   strconv.Itoa(m.priority),
		"apns-expiration": strconv.FormatInt(m.expiration, 10),
	}
	if m.pushType == "voip" {
		header["apns-topic"] += ".voip"
	}
	if m.collapseID != "" {
		header["apns-collapse-id"] = m.collapseID
	}
	return header
}

type object = map[string]any

// sendAPNs sends one item of n to an Apple device.
func (p *publisher) sendAPNs(ctx context.Context, n *push.Notification, it item) error {
	// Since version 13, iOS ends an app that does not ring for a message to its
	// VoIP token [voip]. So that token must get neither a missed call nor the
	// end of a call.
	if voip := option(n.Options, voipOption); voip != "" && it.Kind == kindCall {
		return p.sendVoIP(ctx, n, voip, it)
	}
	return p.postAPNs(ctx, n, n.Node, it, apnsOrdinary(it))
}

var errVoIPGone = errors.New("the VoIP token is dead, so calls do not ring")

// sendVoIP sends a call to a VoIP token. If that token is bad, the device's
// other token gets the call as an alert.
func (p *publisher) sendVoIP(
	ctx context.Context, n *push.Notification, voip string, it item,
) error {
	voipErr := p.postAPNs(ctx, n, voip, it, apnsCall())
	if voipErr == nil || isTemporary(voipErr) {
		return voipErr
	}
	if err := p.postAPNs(ctx, n, n.Node, it, apnsAlert(it)); err != nil {
		return err
	}
	// The app is still installed, so its VoIP token should not be dead. Other
	// errors have been logged already.
	if isFatal(voipErr) && !errors.Is(voipErr, errNotHex) {
		p.warn(n, http.StatusGone, errVoIPGone)
	}
	return nil
}

// isHex reports whether a token has the form of Apple's tokens [requests].
func isHex(token string) bool {
	_, err := hex.DecodeString(token)
	return err == nil && token != ""
}

// isSilent reports whether an item shows no alert. If a caller gives up, an
// alert shows the missed call, because an offline phone has not rung.
func isSilent(it item) bool {
	if it.Kind == kindCallEnd {
		return it.Action != push.CallRetract.String()
	}
	return it.Kind == kindWake
}

// apnsCall returns the message for a VoIP token. It must not be stored, or the
// phone would ring for a call that is over [voip].
func apnsCall() apnsMessage {
	payload := func(it item) any { return object{"aps": object{}, "data": it} }
	return apnsMessage{pushType: "voip", priority: 10, payload: payload}
}

// apnsOrdinary returns the message for a token that is not a VoIP token.
func apnsOrdinary(it item) apnsMessage {
	if isSilent(it) {
		return apnsSilent(it)
	}
	return apnsAlert(it)
}

// apnsSilent returns a message that only wakes the app. It must not be stored.
// APNs stores one message for a phone, so it could replace an alert [requests].
func apnsSilent(it item) apnsMessage {
	pushType := "background"
	aps := object{"content-available": 1}
	if it.Badge != nil {
		pushType = "alert" // the other type allows no badge [background]
		aps["badge"] = *it.Badge
	}
	payload := func(it item) any { return object{"aps": aps, "data": it} }
	return apnsMessage{pushType: pushType, priority: 5, payload: payload}
}

// apnsAlert returns a message that iOS shows.
func apnsAlert(it item) apnsMessage {
	return apnsMessage{
		pushType:   "alert",
		priority:   10,
		expiration: time.Now().Add(it.lifetime()).Unix(),
		collapseID: collapseID(it),
		payload:    alertPayload,
	}
}

// alertPayload returns the payload of an alert. For an item without a text, iOS
// looks up loc-key in the app's strings.
func alertPayload(it item) any {
	alert := object{}
	if _, nickname, ok := strings.Cut(it.Sender, "/"); ok && it.ChatType == "room" {
		alert["subtitle"] = nickname
	}
	switch {
	case it.Kind == kindCallEnd:
		alert["loc-key"] = kindMissedCall
	case it.Text == "":
		alert["loc-key"] = it.Kind
	default:
		alert["body"] = it.Text
	}
	// With mutable-content, an extension of the app can add the sender's name,
	// or fetch and decrypt the text.
	aps := object{"alert": alert, "mutable-content": 1}
	if it.Chat != "" {
		alert["title"] = it.Chat
		aps["thread-id"] = it.Chat
	}
	if it.Badge != nil {
		aps["badge"] = *it.Badge
	}
	if !it.Quiet && it.Kind != kindCallEnd {
		aps["sound"] = "default"
	}
	it.Text = "" // the alert has it
	return object{"aps": aps, "data": it}
}

// collapseID returns the ID with which a second try replaces an alert, and the
// end of a call replaces the call. It is a hash, because senders choose the
// parts, and the header is limited to 64 bytes [requests]. It must depend only
// on the item, or Apple could find a hidden address by trying.
func collapseID(it item) string {
	var parts []string
	switch {
	case it.CallID != "":
		parts = []string{"call", cmp.Or(it.Account, it.Alias), it.Sender, it.CallID}
	case it.StanzaID != "":
		parts = []string{"message", cmp.Or(it.Account, it.Alias), it.Sender, it.StanzaID}
	default:
		return ""
	}
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", parts))
	return hex.EncodeToString(sum[:16])
}

// postAPNs sends an item to one of the two tokens of a device [requests].
func (p *publisher) postAPNs(
	ctx context.Context, n *push.Notification, token string, it item, m apnsMessage,
) error {
	// The token comes from a client, and becomes a part of the URL.
	if !isHex(token) {
		p.warn(n, statusMalformedToken, errNotHex)
		return errNotHex
	}
	payload := func(it item) any { return p.edited(n, it, m.payload(it)) }
	body, err := p.encode(n, payload(fit(it, payload)))
	if err != nil {
		return err
	}
	app := p.apps[n.Service]
	translate := func(status int, body []byte) error { return deviceError(n, status, body) }
	if m.pushType == "voip" {
		translate = voipError
	}
	return p.post(ctx, n, request{
		url:         strings.TrimSuffix(app.URL, "/") + "/3/device/" + token,
		header:      m.header(app.BundleID),
		body:        body,
		accessToken: app.AccessToken,
		translate:   translate,
	})
}

// deviceError translates a response for the token of n's device. With the status
// 410, APNs says since when the token is dead. That does not hold if the app has
// registered the token later [responses].
func deviceError(n *push.Notification, status int, body []byte) error {
	var response struct{ Timestamp int64 }
	_ = json.Unmarshal(body, &response) // the response of a proxy has no time
	isOutdated := response.Timestamp > 0 && time.UnixMilli(response.Timestamp).Before(n.Enabled)
	if status == http.StatusGone && isOutdated {
		return errRegisteredSince
	}
	return apnsError(status, body)
}

// apnsError translates a response of APNs [responses].
func apnsError(status int, body []byte) error {
	return appleError(status, apnsReason(body))
}

// appleError translates a status and a reason of APNs, which can also come
// through FCM.
func appleError(status int, reason string) error {
	switch reason {
	case "Unregistered", "ExpiredToken":
		return tokenGone(status, reason)
	case "PayloadTooLarge":
		return errTooBig
	case "Forbidden":
		return refused(status, reason)
	case "IdleTimeout": // has the status 400, but concerns the connection
		return tryLater(status, reason)
	}
	if status == http.StatusBadRequest && !isWrongTopic(reason) {
		// Even BadDeviceToken does not prove that the token is dead. The wrong
		// environment gives this response for every token.
		return refused(status, reason)
	}
	return tryLater(status, reason)
}

// voipError translates a response for a VoIP token. A call cannot wait until the
// topic is corrected, and the topic of alerts may work.
func voipError(status int, body []byte) error {
	if reason := apnsReason(body); isWrongTopic(reason) {
		return refused(status, reason)
	}
	return apnsError(status, body)
}

// isWrongTopic reports whether APNs refuses the App's BundleID for all
// devices [responses].
func isWrongTopic(reason string) bool {
	return reason == "BadTopic" || reason == "MissingTopic" || reason == "TopicDisallowed"
}

// needsNewConnection reports whether a refused request may succeed on a new
// connection. The first request of a connection fixes its key, its team and its
// topics [keys]. That page does not say which reason a later change causes, so
// the first three are those for a key, a team and a topic that do not match.
func needsNewConnection(reason string) bool {
	switch reason {
	case "UnrelatedKeyIdInToken", "InvalidProviderToken", "TopicDisallowed":
		return true
	// Apple limits how often the token may change [keys]. A connection that has
	// refused a token can go on refusing (jchambers/pushy#931, #783).
	case "TooManyProviderTokenUpdates", "ExpiredProviderToken":
		return true
	}
	return false
}

// apnsReason returns the reason in the body of a response, or "".
func apnsReason(body []byte) string {
	var response struct{ Reason string }
	_ = json.Unmarshal(body, &response) // the response of a proxy has no reason
	return response.Reason
}
