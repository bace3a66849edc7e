package main

import (
	"encoding/base64"
	"net"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
)

// TestMissingAccountLooksReal begins SCRAM for an account that exists, and for
// two that do not.
func TestMissingAccountLooksReal(t *testing.T) {
	bubble(t, func(w *world) {
		salt := func(name string) string {
			conn := pipe(w.srv.ServeClient)
			defer conn.Close()
			go conn.Write([]byte(streamHeader +
				element.New(nsSASL, "auth", "mechanism", "SCRAM-SHA-256").Add(
					base64.StdEncoding.EncodeToString([]byte("n,,n="+name+",r=x"))).String()))
			in := element.NewReader(conn)
			in.Header()
			in.Next() // the features
			e, err := in.Next()
			w.ok(err)
			challenge, _ := base64.StdEncoding.DecodeString(e.Text())
			salt := regexp.MustCompile(`,s=.{24},i=4096$`).Find(challenge)
			if salt == nil {
				w.t.Fatalf("the answer for %s is %s", name, e)
			}
			return string(salt)
		}
		if salt("juliet") != salt("JULIET") || salt("tybalt") != salt("TYBALT") ||
			salt("tybalt") == salt("paris") {
			t.Error("each name must have one salt of its own")
		}
	})
}

// TestPasswordPause tries passwords on many connections at once. The server
// must answer at most one try a second, and must not delay other names.
func TestPasswordPause(t *testing.T) {
	bubble(t, func(w *world) {
		client := func(name string) func() error {
			return func() error {
				_, err := peer.Connect(pipe(w.srv.ServeClient),
					peer.Login{Domain: "localhost", User: name, Password: "guess"})
				return err
			}
		}
		for what, try := range map[string]func() error{
			"an account": client("juliet"), "a missing account": client("tybalt"),
			"a component": func() error {
				_, err := peer.ConnectService(pipe(w.srv.ServeComponent),
					"other.localhost", "guess")
				return err
			},
		} {
			var answered atomic.Int32
			var tries sync.WaitGroup
			for range 10 {
				tries.Go(func() {
					if try() != nil {
						answered.Add(1)
					}
				})
			}
			time.Sleep(3500 * time.Millisecond)
			if n := answered.Load(); n != 3 {
				t.Errorf("%s: %d tries were answered in 3.5 s, want 3", what, n)
			}
			began := time.Now()
			w.connect("romeo", "balcony")
			if took := time.Since(began); took > 100*time.Millisecond {
				t.Errorf("%s: another user waited %v", what, took)
			}
			// A quick answer would tell the guesser that a password is right.
			if what == "an account" {
				if w.connect("juliet", "phone"); time.Since(began) < 6*time.Second {
					t.Error("the right password was answered before the earlier tries")
				}
			}
			tries.Wait()
		}
	})
}

// TestPasswordPauseByAddress checks that wrong passwords from one address do
// not delay the same name at another address.
func TestPasswordPauseByAddress(t *testing.T) {
	bubble(t, func(w *world) {
		connect := func(ip, secret string) error {
			_, err := peer.ConnectService(pipe(func(c net.Conn) {
				w.srv.ServeComponent(&from{c, &net.TCPAddr{IP: net.ParseIP(ip)}})
			}), "other.localhost", secret)
			return err
		}
		for range 50 {
			go connect("192.0.2.1", "guess")
		}
		time.Sleep(time.Second)
		began := time.Now()
		if w.ok(connect("192.0.2.2", "secret")); time.Since(began) > 0 {
			t.Errorf("waited %v", time.Since(began))
		}
	})
}
