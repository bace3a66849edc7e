package parity_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// The phone rings, the account gets another owner, and the caller hangs up.
func TestCallEndsAfterHandover(t *testing.T) {
	both(t, func(w *world) {
		cfg := push.Config{Policy: push.Policy{MinInterval: -1}}
		w.start(cfg)
		w.enable(juliet)
		for _, id := range []string{"c1", "c2"} {
			attrs := ` xmlns="urn:xmpp:jingle-message:0" id="` + id + `"`
			w.raise(archived(romeo, juliet, "start of "+id, `<propose`+attrs+`>`+
				`<description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/></propose>`))
			require.Len(w, w.settle(), 1)
			require.Equal(w, push.ClassUrgent, w.service.Take()[0].Class)

			w.stop()
			w.start(cfg)
			w.raise(archived(romeo, juliet, "end of "+id, `<retract`+attrs+`/>`))
			require.Len(w, w.settle(), 1, "the phone rings on")
			require.Equal(w, push.ClassPlain, w.service.Take()[0].Class)
		}
	})
}
