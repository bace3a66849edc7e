package jackal

import (
	"testing"

	"github.com/stretchr/testify/require"
	"mellium.im/xmlstream"

	"github.com/xmpp-push/push/internal/test/shapes"
	"github.com/xmpp-push/push/internal/test/testenv"
)

func TestCostIsLinear(t *testing.T) {
	testenv.Long(t)
	testenv.Slow(t)
	shapes.Reader(readAsModule).CheckLinear(t)
}

func BenchmarkShapes(b *testing.B) { shapes.Reader(readAsModule).Benchmark(b) }

// readAsModule goes through an element in each way that the module's hooks do.
func readAsModule(tb testing.TB, account string, stanza []byte) func() {
	e := parse(tb, string(stanza))
	return func() {
		root(e).removeStanzaIDs(account)
		root(e).stanzaID(account)
		_, err := xmlstream.Copy(xmlstream.Discard(), newTokens(e))
		require.NoError(tb, err)
	}
}
