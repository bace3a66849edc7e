package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/base/token"
)

func TestListQuotesReversingName(t *testing.T) {
	var out strings.Builder
	require.NoError(t, writeText(&out, push.Registration{}, details{name: "i\u202ePad"}))
	assert.Contains(t, out.String(), `device "i\u202ePad"`)
}

// An operator has a token from the log, from a recording or from the app.
func TestDeviceByToken(t *testing.T) {
	const first = "7c1d0f3a9be24468a1f05c7e93d2b6417f08ce55a3b94d12e6c07a8f4b3d9e21"
	const service = "push.example.net"
	similar := strings.Replace(first, "93d2", "93d3", 1)
	other := "0" + first[1:]
	database := filepath.Join(t.TempDir(), "push.db")
	s := store(t, database)
	for _, node := range []string{first, similar, other} {
		r := push.Registration{Account: juliet, Service: service, Node: node}
		_, err := s.Enable(t.Context(), r, 0)
		require.NoError(t, err)
	}
	t.Setenv("PUSH_DATABASE", database)
	for _, form := range []string{other, token.Short(other), token.Masked(other)} {
		out := silently(t, "list", "-device", form)
		assert.Contains(t, out, other)
		assert.Equal(t, 1, strings.Count(out, "\n"))
	}

	_, err := command(t, "delete", juliet, service, token.Short(first))
	require.ErrorContains(t, err, "2 devices")
	must(t, "delete", juliet, service, token.Masked(first))
	must(t, "delete", juliet, service, token.Short(other))
	left, err := s.List(t.Context(), juliet)
	require.NoError(t, err)
	require.Len(t, left, 1)
	assert.Equal(t, similar, left[0].Node)
}
