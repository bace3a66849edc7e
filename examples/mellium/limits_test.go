package main

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/test/testenv"
)

func TestLongHeaderEndsLogin(t *testing.T) {
	s, _ := startServer(t)
	near, far := net.Pipe()
	defer near.Close()
	go s.serve(far)
	go io.Copy(io.Discard, near)
	_, err := io.WriteString(near, `<stream:stream to="`+strings.Repeat("a", 2*maxLogin))
	assert.ErrorIs(t, err, io.ErrClosedPipe)
}

// mellium.Read alone would let an error of this size pass.
func TestEachElementIsLimited(t *testing.T) {
	testenv.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		s, _ := startServer(t)
		phone := logInPhone(t, s)
		returnError := func(size int) error {
			e := element.New("", "message", "type", "error")
			return phone.Send(e.Add(strings.Repeat("a", size)))
		}
		require.NoError(t, returnError(2*maxDelivered))
		require.NoError(t, returnError(2*maxDelivered))
		assert.Error(t, returnError(2*maxElement))
	})
}

// The stanza has 100 kB, and would have 3 MB when it is written.
func TestGrownStanzaIsNotDelivered(t *testing.T) {
	testenv.Slow(t)
	payload := `<x xmlns="` + strings.Repeat("n", 100) + `">` +
		strings.Repeat("<a/>", 25_000) + `</x>`
	synctest.Test(t, func(t *testing.T) {
		s, _ := startServer(t)
		romeoWrites(t, s, payload)
		assert.Empty(t, s.offline)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		request := `<iq type="get" id="1" to="juliet@example.com/laptop">` + payload + `</iq>`
		reply, err := logInPhone(t, s).Ask(ctx, request)
		require.NoError(t, err)
		assert.NotNil(t, reply.Find("policy-violation"))
	})
}
