package webpush

import (
	"net/url"
	"time"
)

// This file spares ntfy the requests for phones that have used up their daily
// messages. ntfy.sh bans a server that ignores its limits, for four hours after
// ten offences in ten minutes (ntfy, docs/config.md, "Banning bad actors").

// dailyQuotaError is ntfy's code for that case (server/errors.go,
// errHTTPTooManyRequestsLimitMessages).
const dailyQuotaError = "42908"

// The quota begins anew at midnight UTC (server/config.go,
// DefaultVisitorStatsResetTime). But it belongs to the phone's network address,
// which can change. So the endpoint is still tried, with these pauses.
const (
	quotaEndpointPause = time.Hour
	quotaHostPause     = 5 * time.Minute // for all such endpoints of a host together
)

// quotas remembers the endpoints whose quota is used up.
type quotas struct {
	usedUp expiringSet // endpoints, until midnight
	paused expiringSet // endpoints and hosts
}

// recordRefusal records that the quota of an endpoint is used up.
func (q *quotas) recordRefusal(endpoint *url.URL, now time.Time) {
	const day = 24 * time.Hour
	q.usedUp.add(endpoint.String(), now.Add(day-now.Sub(now.Truncate(day))))
	q.paused.add(endpoint.String(), now.Add(quotaEndpointPause))
	q.paused.add(endpoint.Host, now.Add(quotaHostPause))
}

// recordSuccess records that an endpoint has accepted a message.
func (q *quotas) recordSuccess(endpoint *url.URL) { q.usedUp.remove(endpoint.String()) }

// mustWait reports whether an endpoint must not be tried now.
func (q *quotas) mustWait(endpoint *url.URL, now time.Time) bool {
	name := endpoint.String()
	return q.usedUp.containsAny(now, name) && q.paused.containsAny(now, name, endpoint.Host)
}
