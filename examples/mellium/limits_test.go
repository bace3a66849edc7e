package main

import (
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/element"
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

// A mellium.Session alone would let an error of any size pass.
func TestEachElementIsLimited(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		s, _ := startServer(t)
		phone := logInPhone(t, s)
		returnError := func(size int) error {
			e := element.New("", "message", "type", "error")
			return phone.Send(e.Add(strings.Repeat("a", size)))
		}
		require.NoError(t, returnError(16<<20))
		require.NoError(t, returnError(16<<20))
		assert.Error(t, returnError(21<<20))
	})
}

// mellium.Read accepts this text, which has 2.5 MB when it is escaped.
func TestLargeMessageIsStored(t *testing.T) {
	s, _ := startServer(t)
	romeoWrites(t, s, "<body>"+strings.Repeat("'", 500_000)+"</body>")
	assert.NotEmpty(t, s.offline)
}
