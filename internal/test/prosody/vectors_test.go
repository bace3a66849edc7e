package prosody

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// told is a notification of a device about a stanza.
type told struct{ user, service, node, stanza string }

// scenario is one of the test vectors described in examples/vectors.
type scenario struct {
	name  string
	trace bytes.Buffer
	want  map[told]bool
	// waits contains the stanzas that can wait until the device connects again.
	waits map[string]bool
}

func readVectors(t *testing.T) (list []*scenario) {
	text, err := os.ReadFile("../../../examples/vectors/vectors.jsonl")
	require.NoError(t, err)
	for b := range bytes.Lines(text) {
		var l struct {
			line
			Scenario      string
			Registrations []struct{ Service, Node, Client string }
			Decided       []struct {
				Service, Node string
				Notify        bool
				Stanzas       []string
			}
		}
		require.NoError(t, json.Unmarshal(b, &l))
		if l.Type == "config" {
			list = append(list, &scenario{
				name: l.Scenario, want: make(map[told]bool), waits: make(map[string]bool),
			})
		}
		s := list[len(list)-1]
		if l.Type == "account" { // the module cannot know registrations that already existed
			for i, r := range l.Registrations {
				fmt.Fprintf(&s.trace,
					`{"type":"session-open","at":%d,"session":"before%d","jid":"%s/before%d"}`+"\n",
					l.At, i, l.User, i)
				fmt.Fprintf(&s.trace,
					`{"type":"push-enable","at":%d,"session":"before%d","service":"%s","node":"%s"}`+"\n",
					l.At, i, r.Service, r.Node)
				fmt.Fprintf(&s.trace, `{"type":"session-close","at":%d,"session":"before%d"}`+"\n",
					l.At, i)
			}
			continue
		}
		s.trace.Write(b)
		for _, st := range l.stanzas() {
			s.waits[st.ID] = s.waits[st.ID] || canWait(st.XML)
		}
		for _, v := range l.Decided {
			for _, stanza := range v.Stanzas {
				if v.Notify {
					s.want[told{l.User, v.Service, v.Node, stanza}] = true
				}
			}
		}
	}
	return list
}

// canWait reports whether a stanza can wait until the device connects again,
// according to "Silent wake-ups" in docs/rules.md. Such stanzas are chat
// states, presences and elements of XEP-0198.
var canWait = has("http://jabber.org/protocol/chatstates", "<presence", "urn:xmpp:sm:")

// TestVectors runs the test vectors of the basic rules with Prosody's module.
// It compares who is notified of what, but not when. The module must agree,
// except that it also wakes devices for stanzas that can wait.
func TestVectors(t *testing.T) {
	testenv.Slow(t)
	testenv.Long(t)
	needProsody(t)
	vectors := readVectors(t)
	for _, name := range []string{
		"r01-bind", "r02-ack-delayed", "r03-hibernation", "r04-queued", "r07-offline",
		"r08-groupchat", "r10-ping", "r12-enabled", "r13-csi",
	} {
		i := slices.IndexFunc(vectors, func(s *scenario) bool { return s.name == name })
		if i < 0 {
			t.Fatal("there is no vector", name)
		}
		s := vectors[i]
		out, err := drive(s.trace.Bytes())
		require.NoError(t, err, s.name)
		got := make(map[told]bool)
		err = eachLine(out, func(b []byte) error {
			var l prosodyLine
			err := json.Unmarshal(b, &l)
			for _, c := range l.Covered {
				if k := (told{l.User, l.Service, l.Node, c.Stanza}); c.Stanza != "" &&
					(l.Important || s.want[k] || !s.waits[c.Stanza]) {
					got[k] = true
				}
			}
			return err
		})
		require.NoError(t, err)
		if !maps.Equal(got, s.want) {
			t.Errorf("%s: Prosody's module notifies %v, want %v", name, got, s.want)
		}
	}
}
