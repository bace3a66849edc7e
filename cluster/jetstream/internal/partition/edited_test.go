package partition

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
)

// TestSimulationOfEditedLog repeatedly edits the log so that it deletes events
// and acknowledges events without storing them. After each correction, the log
// must contain the registrations that were enabled just before the change, and
// the messages that were accepted before the nodes noticed it.
func TestSimulationOfEditedLog(t *testing.T) {
	accepted, refused := 0, 0
	for seed := range uint64(seeds(5, 50)) {
		s := newSimulation(simConfig{
			seed: seed + 1, nodes: 3, parts: 4, accounts: 0, snapshotEvery: 100,
		})
		s.run(s.now.Add(10 * time.Second))
		type sent struct {
			ref Ref
			id  string
		}
		var must []sent
		num := 0
		var happen func()
		happen = func() {
			if !s.busy {
				return
			}
			num++
			n := s.nodes[s.r.IntN(3)]
			ref := Ref{
				userOf(s.r.IntN(num/4 + 1)), push.Key{Service: "push.example.net", Node: "n1"},
			}
			if !s.sure[ref.Account] {
				id := push.SessionID{Account: ref.Account, ID: ref.Account}
				s.enabling[id.ID] = func() { s.sure[ref.Account] = true }
				n.handle(push.PushEnable{Session: id, Key: ref.Key}, nil)
			} else {
				m := sent{ref, "m" + itoa(num)}
				n.handle(push.ArchiveAdded{
					Account: ref.Account, Stanza: push.Stanza{
						ID: m.id, From: "nurse@example.net/x", To: ref.Account,
						Class: push.ClassImportant,
					},
				}, func(ok bool) {
					if ok {
						must = append(must, m)
					} else {
						refused++
					}
				})
			}
			s.after(time.Duration(s.r.IntN(100))*time.Millisecond, happen)
		}
		happen()
		for range 4 {
			s.run(s.now.Add(time.Duration(5000+s.r.IntN(30000)) * time.Millisecond))
			s.edited, s.wiped = true, s.seq
			s.run(s.now.Add(time.Duration(1500+s.r.IntN(8000)) * time.Millisecond))
			s.edited, s.wiped = false, s.seq
		}
		s.run(s.now.Add(20 * time.Second))
		s.busy = false
		s.run(s.now.Add(30 * time.Second))
		require.Empty(t, s.failures, "seed %d", seed+1)
		lost := 0
		for _, m := range must {
			if s.service[m.ref][m.id].IsZero() {
				lost++
				if lost < 5 {
					t.Logf("seed %d: %s was not notified of %s", seed+1, m.ref.Account, m.id)
				}
			}
		}
		require.Zero(t, lost, "seed %d: number of lost messages, of %d accepted", seed+1, len(must))
		accepted += len(must)
	}
	t.Logf("%d messages accepted, %d refused", accepted, refused)
	assert.NotZero(t, accepted)
}
