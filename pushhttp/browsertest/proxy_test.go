package browsertest

import (
	"net"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/pushhttp"
)

// adminHost is a name that the browser resolves to this machine. Browsers trust
// localhost without TLS, but not this name, so they send no Sec-Fetch-Site
// header to it.
const adminHost = "admin.example.test"

// TestProxyWithoutHost checks that operators' actions work behind a proxy that
// changes the Host header, if Config.Origin is set.
func TestProxyWithoutHost(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	ctx := browser(t)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	_, port, err := net.SplitHostPort(l.Addr().String())
	require.NoError(t, err)
	origin := "http://" + adminHost + ":" + port

	s := open(t, ctx, nil)
	s.night()
	target, err := url.Parse(s.url)
	require.NoError(t, err)
	proxy := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.Out.URL.Scheme, r.Out.URL.Host, r.Out.Host = target.Scheme, target.Host, target.Host
	}}
	front := httptest.NewUnstartedServer(proxy)
	front.Listener.Close()
	front.Listener = l
	front.Start()
	t.Cleanup(front.Close)

	wake := func() string {
		s.do(goTo(origin+target.Path+"account?jid="+juliet),
			ready("form[action=ping] button:enabled"))
		s.follow(`form[action=ping] button:enabled`)
		return s.text()
	}
	assert.Contains(t, wake(), "Refused: the request seems to come from another website.")
	s.serve(pushhttp.Config{Origin: origin})
	assert.Contains(t, wake(), "You have asked for a silent wake-up")
}
