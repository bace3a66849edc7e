package webpush_test

import (
	"encoding/base64"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/device"
	"github.com/xmpp-push/push/webpush"
)

const greeting = `<message from="romeo@montague.example/orchard" to="juliet@capulet.example"` +
	` type="chat"><body>Soft!</body></message>`

// TestAllowedServices gives the server no other list than the setting.
func TestAllowedServices(t *testing.T) {
	v, d := newVendor(t), device.New()
	cfg := v.config(t)
	cfg.Policy.AllowedServices = vendorName + ":8443"
	p, err := webpush.New(cfg)
	require.NoError(t, err)
	e := asleep(t, p, cfg.Policy, register("https://"+vendorName+":8443/1", d))
	tell(t, e, "a1", greeting)
	v.wait(t, 1)

	for _, host := range []string{vendorName, "other.example:8443"} {
		request, err := p.ParseRequest(phone, []byte(register("https://"+host+"/2", d)))
		require.NoError(t, err)
		require.Nil(t, request.Refusal, "the Engine must see the request, to report it")
		reply := request.Answer(t.Context(), e).AppendXML(nil)
		assert.Contains(t, string(reply), "<not-allowed", host)
	}
}

// TestPolicyContact checks that the setting Contact is in the server's tokens.
func TestPolicyContact(t *testing.T) {
	policy := push.Policy{Contact: "mailto:ops@example.net"}
	for name, change := range map[string]func(*webpush.Config){
		"only the Engine has it": func(*webpush.Config) {},
		"no other contact": func(cfg *webpush.Config) {
			cfg.Contact = ""
			cfg.Policy = policy
		},
	} {
		v := newVendor(t)
		cfg := v.config(t)
		change(&cfg)
		p, err := webpush.New(cfg)
		require.NoError(t, err, name)
		e := asleep(t, p, policy, register("https://"+vendorName+"/1", device.New()))
		tell(t, e, "a1", greeting)
		token := v.wait(t, 1)[0].Get("Authorization")
		claims, err := base64.RawURLEncoding.DecodeString(strings.Split(token, ".")[1])
		require.NoError(t, err)
		assert.Contains(t, string(claims), `"sub":"mailto:ops@example.net"`, name)
	}
}
