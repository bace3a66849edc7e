package webpush

import (
	"cmp"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/system/retryafter"
)

// This file reads the responses of push services.

// maxResponseBody limits how many bytes of a response's body are read.
const maxResponseBody = 4 << 10

// readReason returns the push service's description of an error, or "". It
// closes the body of the response.
func readReason(resp *http.Response) string {
	// Reading the response to its end lets the connection be used again.
	body, _ := io.ReadAll(io.LimitReader(resp.Body, maxResponseBody))
	_ = resp.Body.Close()
	// Microsoft's service uses a header (web-push-libs/pywebpush#162).
	return cmp.Or(resp.Header.Get("X-WNS-Error-Description"), string(body))
}

// namesAny reports whether a reason contains any of the given errors.
func namesAny(reason string, errs []string) bool {
	return slices.ContainsFunc(errs, func(e string) bool { return strings.Contains(reason, e) })
}

// badTokenErrors lists errors that mean that the server's token is invalid, for
// example because its contact or its clock is wrong. They must not count
// against a browser. A wrong key has the same status, 401 or 403.
var badTokenErrors = []string{
	"BadJwtToken",            // Apple (blog.videah.net/web-push-pitfall)
	"exp claim",              // Google (zaru/webpush#81)
	"invalid JWT",            // Google (sarthakbagaria/web-push#9)
	"Invalid VAPID token",    // Mozilla (sarthakbagaria/web-push#9)
	"VAPID token expiration", // Mozilla (autopush-rs, headers/vapid.rs)
	"ExpiredSignature",       // Mozilla (autopush-rs, extractors/subscription.rs)
}

// wrongKeyErrors lists errors that mean that the subscription belongs to
// another server key. Some services return them in a response with status 400.
// Other services return status 401 or 403. The first error is from Apple
// ("Sending web push notifications in web apps and browsers", the table of
// responses), the second from Google (web-push-libs/pywebpush#89).
var wrongKeyErrors = []string{"VapidPkHashMismatch", "UnauthorizedRegistration"}

// noSubscriberError is the code with which ntfy says that no app has listened
// to the endpoint lately, for example because the app was removed (ntfy,
// server/server.go, errHTTPInsufficientStorageUnifiedPush).
const noSubscriberError = "50701"

// convertResponse converts a push service's response to a reply of XEP-0357.
// push.Reply.Classify shows how the Engine handles each reply.
func (p *Publisher) convertResponse(endpoint *url.URL, resp *http.Response, reason string) error {
	refuse := func(typ, condition string) error {
		return &push.ReplyError{Type: typ, Condition: condition, Text: reason}
	}
	pause := func(name string) { p.pauses.add(name, retryAfter(resp, time.Now())) }
	code := resp.StatusCode
	isDenied := code == http.StatusUnauthorized || code == http.StatusForbidden
	if isDenied && namesAny(reason, badTokenErrors) {
		return refuse("wait", "not-authorized")
	}
	switch code {
	case http.StatusNotFound, http.StatusGone: // the subscription has ended (RFC 8030 §7.3)
		return refuse("cancel", "gone")
	case http.StatusUnauthorized: // the token was refused (RFC 8292 §4.2)
		return refuse("auth", "not-authorized")
	case http.StatusForbidden: // the token was refused, or the subscription is for another key
		return refuse("auth", "forbidden")
	case http.StatusTooManyRequests: // too many messages for this subscription (RFC 8030 §8.4)
		pause(endpoint.String())
		if strings.Contains(reason, dailyQuotaError) {
			p.quotas.recordRefusal(endpoint, time.Now())
		}
		return refuse("wait", "resource-constraint")
	case http.StatusNotAcceptable: // Microsoft limits the rate of this server (WNS response codes)
		pause(endpoint.Host)
		return refuse("wait", "resource-constraint")
	case http.StatusServiceUnavailable:
		// The trouble can be that of one request. Mozilla's service asks for a
		// pause of two minutes with each 503 (autopush-rs,
		// autoendpoint/src/error.rs).
		pause(endpoint.String())
		return refuse("wait", "service-unavailable")
	case http.StatusRequestTimeout, http.StatusMisdirectedRequest:
		return refuse("wait", "internal-server-error")
	}
	switch {
	case code >= 200 && code < 300: // 201, or 202 where a receipt was asked for (RFC 8030 §5)
		// With this status, Microsoft's service has dropped the message.
		if resp.Header.Get("X-WNS-NotificationStatus") == "channelthrottled" {
			pause(endpoint.String())
			return refuse("wait", "resource-constraint")
		}
		p.quotas.recordSuccess(endpoint)
		return nil
	case code >= 300 && code < 400:
		return refuse("wait", "redirect")
	case code == http.StatusInsufficientStorage && strings.Contains(reason, noSubscriberError):
		// The app may only be offline, so the registration is not disabled at
		// once. But the error counts against it.
		return refuse("cancel", "service-unavailable")
	case code >= 500:
		return refuse("wait", "internal-server-error")
	case namesAny(reason, wrongKeyErrors):
		return refuse("auth", "forbidden")
	}
	return refuse("modify", "bad-request")
}

// retryAfter returns the end of the pause that the header Retry-After asks for
// (RFC 9110 §10.2.3), at most an hour after now. If the header is missing or
// invalid, retryAfter returns now.
//
// The result is calculated from now, even if the header contains a date. So it
// contains a monotonic clock reading, and the pause does not last longer if the
// system clock is set back.
func retryAfter(resp *http.Response, now time.Time) time.Time {
	wait, _ := retryafter.Parse(resp.Header.Get("Retry-After"), now)
	return now.Add(min(wait, time.Hour))
}
