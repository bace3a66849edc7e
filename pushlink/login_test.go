package pushlink

import (
	"crypto/x509"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
)

// scriptAfterTLS starts a server for the service that negotiates TLS, and reads
// the header. It then writes the first text, and another one after each element
// that it reads. After the last text it reads to the end of the stream.
func (w *world) scriptAfterTLS(texts ...string) {
	listener, l := w.listen(w.addHost(service), 5269), w.newLink(service)
	go func() {
		in := &incoming{stream: newStream(l.ctx, must(listener.Accept()))}
		assert.NoError(w, l.acceptTLS(in))
		must(in.readHeader())
		for _, text := range texts {
			writeString(in, text)
			_, _ = in.read()
		}
		in.end(drain(in.stream))
	}()
}

func TestLoginFailures(t *testing.T) {
	const (
		external = `<mechanisms xmlns="` + nsSASL + `"><mechanism>EXTERNAL</mechanism></mechanisms>`
		dialback = `<dialback xmlns="urn:xmpp:features:dialback"/>`
		failure  = `<failure xmlns="` + nsSASL + `"><not-authorized/></failure>`
		success  = `<success xmlns="` + nsSASL + `"/>`
		result   = `<result xmlns="` + nsDialback + `" type=`
		refused  = "login: refused; ask the other server's operator: "
		lacks    = "this server's certificate lacks clientAuth"
		noWay    = "dialback: the other server has not connected back"
	)
	declaring := strings.Replace(plainHeader, ">", ` xmlns:db="`+nsDialback+`">`, 1)
	offering := func(header, features string) string {
		return header + "<stream:features>" + features + "</stream:features>"
	}
	ending := func(condition string) string {
		return "<stream:error><" + condition + "/></stream:error>"
	}
	anyUsage := func(c *x509.Certificate) { c.ExtKeyUsage = nil }
	for name, c := range map[string]struct {
		script []string
		ours   func(*x509.Certificate)
		want   []string
	}{
		"unknown host": {
			script: []string{plainHeader + ending("host-unknown")},
			want:   []string{"the service is down"},
		},
		"no greeting": {
			script: []string{plainHeader + ending("not-authorized")},
			want:   []string{refused + `it says "not-authorized"`},
		},
		"no mechanism": {
			script: []string{offering(plainHeader, "")},
			ours:   withClientAuth,
			want:   []string{refused + "it does not offer EXTERNAL"},
		},
		"no answer": {
			script: []string{offering(plainHeader, external)},
			want:   []string{refused + "timeout after 20s"},
		},
		"no restart": {
			script: []string{offering(plainHeader, external), success + "<html>"},
			want:   []string{refused + "the other side does not speak XMPP"},
		},
		"no clientAuth": {
			script: []string{offering(plainHeader, external), failure},
			want:   []string{lacks, "not-authorized"},
		},
		"any usage": {
			script: []string{offering(plainHeader, external), failure},
			ours:   anyUsage,
			want:   []string{refused + `it says "not-authorized"`},
		},
		"expired": {
			script: []string{offering(plainHeader, external), failure},
			ours:   expired,
			want:   []string{"this server's certificate is not valid", "expired"},
		},
		"dialback is declared but turned off": {
			script: []string{offering(declaring, external), failure, ending("invalid-namespace")},
			want:   []string{lacks, "not-authorized"},
		},
		"the stream ends with the failure": {
			script: []string{offering(declaring, external+dialback), failure + "</stream:stream>"},
			want:   []string{refused + `it says "not-authorized"`},
		},
		"the stream ends during dialback": {
			script: []string{offering(declaring, dialback), "</stream:stream>"},
			want:   []string{noWay, "it has closed the stream"},
		},
		"dialback fails": {
			script: []string{
				offering(declaring, external+dialback), failure,
				result + `"error"><error><remote-server-timeout/></error></result>`,
			},
			want: []string{noWay, "firewall blocks port 5269", `it says "remote-server-timeout"`},
		},
		"dialback hangs": {
			script: []string{offering(declaring, "")},
			want:   []string{noWay, "timeout after 20s"},
		},
		"another element is valid": {
			script: []string{offering(declaring, dialback), `<db:verify type="valid"/>`},
			want:   []string{noWay},
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				l := w.home(func(cfg *Config) {
					if c.ours != nil {
						cfg.Certificate = fixed(ca.issue(home, c.ours))
					}
				})
				w.scriptAfterTLS(c.script...)
				wantCause(w, publish(l, service), push.ErrNotReached, c.want...)
			})
		})
	}
}
