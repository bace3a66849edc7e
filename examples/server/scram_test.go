package main

import (
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"mellium.im/sasl"

	"github.com/xmpp-push/push/internal/element"
)

// The example in RFC 7677 §3.
const (
	exampleNonce     = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
	exampleSalt      = "W22ZaJ0SNY7soEsUEjb6gQ=="
	exampleFirst     = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO"
	exampleChallenge = "r=" + exampleNonce + ",s=" + exampleSalt + ",i=4096"
	exampleProof     = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
	exampleFinal     = "c=biws,r=" + exampleNonce + ",p=" + exampleProof
	exampleSignature = "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
)

func TestSCRAMExample(t *testing.T) {
	first, ok := parseClientFirst(exampleFirst)
	require.True(t, ok)
	require.Equal(t, "user", first.user)
	final, ok := parseClientFinal(exampleFinal)
	require.True(t, ok)
	salt, err := base64.StdEncoding.DecodeString(exampleSalt)
	require.NoError(t, err)

	salted := sasl.SCRAMSaltPassword(sha256.New, []byte("pencil"), salt, scramRounds)
	authMessage := first.bare + "," + exampleChallenge + "," + final.withoutProof
	proof, signature := scramSign(sha256.New, salted, authMessage)
	require.Equal(t, final.proof, proof)
	require.Equal(t, exampleSignature, base64.StdEncoding.EncodeToString(signature))
}

func TestSCRAMNames(t *testing.T) {
	first, ok := parseClientFirst("n,a=a=2Cb@localhost,n=a=2Cb=3D2C,r=x")
	require.True(t, ok)
	require.Equal(t, "a,b@localhost", first.actFor)
	require.Equal(t, "a,b=2C", first.user)
}

func FuzzSCRAM(f *testing.F) {
	for _, seed := range []string{exampleFirst, exampleFinal, "n,,m=x,n=a,r=b", "c=,r=,p=="} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, message string) {
		if first, ok := parseClientFirst(message); ok {
			require.Equal(t, message, first.header+first.bare)
			require.NotEmpty(t, first.nonce)
		}
		if final, ok := parseClientFinal(message); ok {
			require.True(t, strings.HasPrefix(message, final.withoutProof+",p="))
		}
	})
}

// TestSCRAMRefusals changes one thing in a login that would succeed.
func TestSCRAMRefusals(t *testing.T) {
	for _, test := range []struct {
		name   string
		change func(*scramClient)
		atOnce bool // whether the first message is refused
	}{
		{"a wrong password", func(c *scramClient) { c.password = "guess" }, false},
		{"another connection", func(c *scramClient) { c.binding[0]++ }, false},
		{"no binding data", func(c *scramClient) { c.binding = nil }, false},
		{"for another user", func(c *scramClient) {
			c.header = "p=tls-exporter,a=romeo@localhost,"
		}, false},
		{"another type", func(c *scramClient) { c.header = "p=tls-unique,," }, true},
		{"-PLUS without binding", func(c *scramClient) { c.header = "n,," }, true},
		{"binding without -PLUS", func(c *scramClient) { c.plus = false }, true},
		{"-PLUS was removed on the way", func(c *scramClient) {
			*c = scramClient{space: nsSASL2, header: "y,,"}
		}, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := newApp(t, tls.VersionTLS13)
				a.connect()
				a.open("")
				client := a.withExporter()
				test.change(&client)
				a.send("%s", client.request(""))
				if !test.atOnce {
					a.respond(client)
				}
				require.NotNil(t, a.next("failure").Child(nsSASL, "not-authorized"))

				client = a.withExporter()
				a.send("%s", client.request(""))
				a.finishLogin(client)
			})
		})
	}
}

// TestNoChannelBinding logs in where the server offers no channel binding, as a
// client that could use it.
func TestNoChannelBinding(t *testing.T) {
	t.Run("RFC 6120", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			a := newApp(t, tls.VersionTLS13)
			a.connect()
			require.NotContains(t, a.open("").Child(nsSASL, "mechanisms").String(), "PLUS")
			client := scramClient{space: nsSASL, header: "y,,"}
			a.send("%s", client.request(""))
			a.finishLogin(client)
		})
	})
	t.Run("without TLS", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			a := newApp(t, 0)
			a.conn = pipe(a.w.srv.ServeClient)
			a.in = element.NewReader(a.conn)
			require.NotRegexp(t, "PLUS|sasl-cb", a.open("").String())

			client := scramClient{space: nsSASL2, plus: true, header: "p=tls-exporter,,"}
			a.send("%s", client.request(""))
			require.NotNil(t, a.next("failure").Child(nsSASL, "invalid-mechanism"))
			client = scramClient{space: nsSASL2, header: "y,,"}
			a.send("%s", client.request(""))
			a.finishLogin(client)
		})
	})
}
