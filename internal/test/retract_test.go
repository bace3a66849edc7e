package test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// TestCorrectionOfCarriedXML corrects a message that waits to be sent with its
// XML. The device gets both stanzas, and each keeps the body that its XML has.
func TestCorrectionOfCarriedXML(t *testing.T) {
	a := newToldWithContent(t)
	a.message(func(st *Stanza) {
		st.MessageID = "a1"
		st.Body = "won"
		st.XML = `<message id="a1"><body>won</body></message>`
	})
	a.message(func(st *Stanza) {
		st.Content = ContentCorrection
		st.Class = ClassPlain
		st.Details = &Details{Target: "a1"}
		st.Body = "one"
		st.XML = `<message><body>one</body>` +
			`<replace xmlns="urn:xmpp:message-correct:0" id="a1"/></message>`
	})
	carried := a.begin().Carried
	require.Len(t, carried, 2)
	assert.Equal(t, "won", carried[0].Stanza.Body)
	assert.Equal(t, "one", carried[1].Stanza.Body)
}
