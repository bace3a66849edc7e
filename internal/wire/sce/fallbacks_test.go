package sce

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOverlappingFallbacks(t *testing.T) {
	s, err := Parse([]byte(`<message><body>0123456789</body>` +
		`<fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:reply:0">` +
		`<body start="8" end="9"/><body start="4" end="6"/>` +
		`<body start="1" end="5"/><body start="2" end="3"/></fallback></message>`))
	require.NoError(t, err)
	assert.Equal(t, "0679", s.firstBody().without(nsReply))
}
