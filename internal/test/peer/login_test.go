package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"uuid"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/daemon"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestProsody logs in to a server that others have written, with PLAIN, SCRAM
// and a token. Prosody 0.12 has stream management only after the login.
func TestProsody(t *testing.T) {
	testenv.Long(t)
	for name, disabled := range map[string]string{"PLAIN": "", "SCRAM": `"PLAIN"`} {
		t.Run(name, func(t *testing.T) { logInToProsody(t, startProsody(t, disabled)) })
	}
}

func logInToProsody(t *testing.T, dial func() net.Conn) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	login := Login{
		Domain: "localhost", User: "juliet", Password: "secret", Resource: "phone",
		Client: uuid.NewV4().String(), Resumable: true,
	}
	phone, err := Connect(dial(), login)
	require.NoError(t, err)
	assert.True(t, strings.HasPrefix(phone.JID, "juliet@localhost/phone~"), phone.JID)
	require.NotEmpty(t, phone.ResumeID())

	laptop, err := Connect(dial(), Login{
		Domain: "localhost", User: "juliet", Password: "secret", Resource: "laptop",
		Client: uuid.NewV4().String(), AvoidsSASL2: true,
	})
	require.NoError(t, err)
	defer laptop.Close()
	assert.Equal(t, "juliet@localhost/laptop", laptop.JID)
	assert.NotNil(t, laptop.Inline(nsBind2))

	phone.Drop()
	_, err = laptop.Chat(phone.JID, "queued")
	require.NoError(t, err)
	phone, err = phone.Resume(dial())
	require.NoError(t, err)
	require.NoError(t, phone.Body(ctx, "queued"))
	phone.Close()
	_, err = phone.Resume(dial())
	assert.ErrorContains(t, err, "item-not-found")

	login.Password = "forgotten"
	login.Token = phone.Token
	again, err := Connect(dial(), login)
	require.NoError(t, err)
	assert.Equal(t, phone.JID, again.JID)
	again.Close()
	login.Token = "guessed"
	_, err = Connect(dial(), login)
	assert.ErrorContains(t, err, "not-authorized")
}

// fastOnOldProsody is a module with what mod_sasl2_fast misses in Prosody 0.12:
// the stream's header, times with fractions of seconds, and a method of
// stanzas.
const fastOnOldProsody = `
module:hook("stream-features", function(event)
	event.stream = event.stream or { from = "juliet@localhost" }
end, 100)
local dates = require "util.datetime"
local format = dates.datetime
dates.datetime = function(t) return format(t and math.floor(t)) end
require("util.stanza").stanza_mt.get_child_attr = function(stanza, name, space, attr)
	return stanza:get_child(name, space).attr[attr]
end
`

// startProsody starts a Prosody with SASL2 and the account juliet. disabled
// lists the mechanisms that it does not offer.
func startProsody(t *testing.T, disabled string) (dial func() net.Conn) {
	const config = `
c2s_ports = { %s }
c2s_require_encryption = false
allow_unencrypted_plain_auth = true
disable_sasl_mechanisms = { %s }
authentication = "internal_plain"
plugin_paths = { %q }
modules_enabled = { "saslauth", "smacks", "sasl2", "sasl2_bind2", "sasl2_fast", "old" }
modules_disabled = { "s2s" }
VirtualHost "localhost"
`
	if _, err := os.Stat("/usr/lib/prosody/modules/mod_sasl2_fast"); err != nil {
		testenv.Missing(t, "mod_sasl2_fast is missing; on Debian: apt-get install prosody-modules")
	}
	dir := t.TempDir()
	accounts := filepath.Join(dir, "localhost", "accounts")
	require.NoError(t, os.MkdirAll(accounts, 0o700))
	account := []byte(`return { password = "secret" }`)
	require.NoError(t, os.WriteFile(filepath.Join(accounts, "juliet.dat"), account, 0o600))
	module := []byte(fastOnOldProsody)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "mod_old.lua"), module, 0o600))
	free, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	address := free.Addr().String()
	free.Close()
	_, port, _ := net.SplitHostPort(address)
	p, err := daemon.Prosody(dir, fmt.Sprintf(config, port, disabled, dir), address)
	if errors.Is(err, daemon.ErrMissing) {
		testenv.Missing(t, "%v", err)
	}
	require.NoError(t, err)
	t.Cleanup(p.Stop)
	return func() net.Conn {
		conn, err := net.Dial("tcp", address)
		require.NoError(t, err)
		return conn
	}
}
