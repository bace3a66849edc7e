package webpush

import "net/http"

// SetTransport replaces the network, for tests in virtual time.
func (p *Publisher) SetTransport(t http.RoundTripper) { p.client.Transport = t }
