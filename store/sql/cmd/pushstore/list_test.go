package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

func TestListQuotesReversingName(t *testing.T) {
	var out strings.Builder
	require.NoError(t, writeText(&out, push.Registration{}, details{name: "i\u202ePad"}))
	assert.Contains(t, out.String(), `device "i\u202ePad"`)
}
