package main

import (
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
)

var seedFlag = flag.Uint64("seed", 1, "the first seed of random tests")

// TestMissedMessagesNotify gives an account two devices, which lose their
// connections and stop answering at random. If a device does not receive a
// message, it must be notified within seconds, whatever the other device has
// received.
func TestMissedMessagesNotify(t *testing.T) {
	t.Parallel()
	stories := 30
	if testing.Short() {
		stories = 3
	}
	if testenv.Full {
		stories = 300
	}
	for seed := *seedFlag; seed < *seedFlag+uint64(stories) && !t.Failed(); seed++ {
		synctest.Test(t, func(t *testing.T) { neverSilent(t, seed) })
	}
}

// restless is one of the account's devices.
type restless struct {
	*peer.Client
	name string
	// state is "live", "deaf", "asleep" or "gone".
	state string
	// missed contains the times of the messages that the device has not
	// received.
	missed []time.Time
}

func neverSilent(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0))
	w := newWorldLogged(t, 2, push.Policy{}, slog.New(slog.DiscardHandler))
	began := time.Now()
	var story strings.Builder
	romeo := w.connect("romeo", "balcony")
	carbons := r.IntN(2) == 0
	login := func(d *restless) {
		d.Client = w.connect("juliet", d.name)
		if carbons {
			w.ok(d.EnableCarbons(w.ctx()))
		}
		w.ok(d.EnablePush(w.ctx(), pushDomain, d.name, ""))
	}
	devices := []*restless{{name: "phone", state: "live"}, {name: "laptop", state: "live"}}
	for _, d := range devices {
		login(d)
	}
	const within = 5 * time.Second // includes the time for an acknowledgement
	for range 40 {
		time.Sleep(time.Duration(r.IntN(4000)) * time.Millisecond)
		synctest.Wait()
		d := devices[r.IntN(len(devices))]
		before := d.state
		switch action := r.IntN(10); {
		case action < 4:
			_, err := romeo.Chat("juliet@localhost", "Art thou there?")
			w.ok(err)
			fmt.Fprintf(&story, "%v: message\n", time.Since(began))
			for _, d := range devices {
				if d.state != "live" {
					d.missed = append(d.missed, time.Now())
				}
			}
		case action == 4 && d.state == "live":
			d.Deaf()
			d.state = "deaf"
		case action == 5 && (d.state == "live" || d.state == "deaf"):
			d.Drop()
			d.state = "asleep"
		case action == 6 && (d.state == "live" || d.state == "deaf"):
			d.Close()
			d.state = "gone"
		case action > 6 && d.state == "asleep":
			d.Client = w.resume(d.Client)
			d.state = "live"
		case action > 6 && d.state == "gone":
			login(d)
			d.state = "live"
		}
		synctest.Wait()
		if d.state != before {
			fmt.Fprintf(&story, "%v: %s is %s\n", time.Since(began), d.name, d.state)
		}
		for _, d := range devices {
			if d.state == "live" {
				d.missed = nil
			}
			for _, at := range d.missed {
				if time.Since(at) > within &&
					!slices.ContainsFunc(w.svc.Seen(), func(p peer.Publish) bool {
						return p.Node == d.name && p.Alert && !p.At.Before(at)
					}) {
					t.Fatalf("seed %d: %s was not notified of the message of %v\n%s", seed, d.name,
						at.Sub(began), &story)
				}
			}
		}
	}
}
