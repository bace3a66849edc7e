package pushhost_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
)

// TestRandomStreams plays a client whose connection breaks, on a server that
// restarts and moves sessions. Its counter wraps at 2^32. A message must notify
// if, and only if, it was unacknowledged while the client was away or late.
func TestRandomStreams(t *testing.T) {
	for seed := range uint64(60) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				playStream(w, rand.New(rand.NewPCG(seed, 0)))
			})
		})
	}
}

func playStream(w *world, r *rand.Rand) {
	w.phone("phone").Close()
	client := pushhost.Client{JID: juliet + "/phone", State: []byte{}, Acked: 1<<32 - 20}
	s := w.Open(client)
	s.Resumed(client.Acked)
	s.FromClient(ack(client.Acked))
	var ids []string // of client.Queue; empty for other stanzas than messages
	sent := 0        // the part of the queue that may have reached the client
	away := false
	want := make(map[string]bool)
	missed := func() {
		for _, id := range ids {
			if id != "" {
				want[id] = true
			}
		}
	}
	acknowledge := func(n int) uint32 {
		client.Queue, ids, sent = client.Queue[n:], ids[n:], sent-n
		client.Acked += uint32(n)
		return client.Acked
	}
	resume := func() {
		s.Resumed(acknowledge(r.IntN(sent + 1)))
		s.ToClient(el(`<resumed xmlns="urn:xmpp:sm:3"/>`))
		if away, sent = false, len(ids); r.IntN(2) == 0 {
			for _, e := range client.Queue {
				s.ToClient(e)
			}
		}
		s.FromClient(ack(acknowledge(0)))
	}
	for step := range 150 {
		switch action := r.IntN(20); {
		case action < 9:
			id := fmt.Sprint("m", step)
			e := el(`<presence from="nurse@example.net/%d"/>`, step)
			if action < 5 {
				e = w.chat(id)
			} else if id = ""; action < 7 {
				e = el(`<iq type="result" id="%d"/>`, step)
			}
			s.ToClient(e)
			if client.Queue, ids = append(client.Queue, e), append(ids, id); away {
				missed()
			} else {
				sent++
			}
		case away && action < 14:
			resume()
		case away:
			time.Sleep(time.Minute)
		case action < 15:
			s.FromClient(ack(acknowledge(r.IntN(sent + 1))))
		case action == 15:
			time.Sleep(time.Minute)
			missed()
			s.FromClient(ack(acknowledge(sent)))
		case action < 18:
			s.Disconnected()
			away = true
			missed()
		case action == 18:
			client.State = s.Move()
			s = w.Open(client)
			resume()
		default:
			client.State = s.State()
			require.NoError(w, w.Close(context.Background()))
			w.start()
			s, away = w.Open(client), true
			missed()
		}
		synctest.Wait()
	}
	s.Close()
	missed()
	synctest.Wait()
	got := make(map[string]bool)
	for _, id := range w.notified {
		got[id] = true
	}
	require.Equal(w, want, got)
}
