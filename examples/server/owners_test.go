package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/xmpp-push/push/internal/element"
	"github.com/xmpp-push/push/internal/peer"
)

// TestNameUsedAgain restarts the server with different accounts. Romeo's data
// must stay, unless his name was missing and returns with another password.
func TestNameUsedAgain(t *testing.T) {
	all := []string{
		"archive", "offline", "contacts", "preferences", "notes", "session", "phone",
		"subscription",
	}
	for name, c := range map[string]struct {
		passwords []string // Romeo's at each start; "-" for a start without flags
		want      []string
	}{
		"new owner":        {[]string{"", "new"}, nil},
		"new owner, later": {[]string{"", "-", "new", "new"}, nil},
		"forgotten flag":   {[]string{"", "pw"}, all},
		"forgotten flags":  {[]string{"", "-", "pw"}, all},
		"changed password": {[]string{"new", "", "new"}, all},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			onDisk(t, func(w *world, dir string) {
				w.restart(dir, "juliet:pw", "romeo:pw")
				juliet, romeo := w.connect("juliet", "phone"), w.connect("romeo", "old")
				befriend(w, juliet, "juliet", romeo, "romeo")
				w.ok(romeo.EnablePush(w.ctx(), pushDomain, "old", ""))
				for _, set := range []*element.Element{
					element.New(nsMAM, "prefs", "default", "roster"),
					publishing("urn:notes", "1", "secret"),
				} {
					_, err := romeo.Request(w.ctx(), "set", "", set)
					w.ok(err)
				}
				w.ok(romeo.Send(element.New("", "presence", "type", "unavailable")))
				w.ok(romeo.Settle(w.ctx()))
				juliet.Chat("romeo@localhost", "secret")
				w.ok(juliet.Settle(w.ctx()))
				juliet.Close()

				login := w.login("romeo", "new")
				for _, login.Password = range c.passwords {
					switch login.Password {
					case "":
						w.restart(dir, "juliet:pw")
					case "-":
						w.restart(dir)
					default:
						w.restart(dir, "juliet:pw", "romeo:"+login.Password)
					}
				}

				var got []string
				has := func(what string, ok bool) {
					if ok {
						got = append(got, what)
					}
				}
				romeo, err := peer.Connect(pipe(w.srv.ServeClient), login)
				w.ok(err)
				w.ok(romeo.Available())
				answer := func(c *peer.Client, get *element.Element) string {
					reply, _ := c.Request(w.ctx(), "get", "", get)
					return reply.String()
				}
				has("offline", romeo.Body(w.soon(), "secret") == nil)
				has("archive", len(archive(w.t, romeo)) > 0)
				has("contacts",
					strings.Contains(answer(romeo, element.New(nsRoster, "query")), "juliet"))
				has("preferences",
					strings.Contains(answer(romeo, element.New(nsMAM, "prefs")), "roster"))
				has("notes", strings.Contains(answer(romeo, reading("urn:notes")), "secret"))
				has("session", len(w.srv.sessions("romeo")) > 1)
				status, err := w.srv.push.engine.Inspect(w.ctx(), "romeo@localhost")
				w.ok(err)
				has("phone", len(status.Registrations) > 0)
				juliet = w.connect("juliet", "phone")
				has("subscription",
					!strings.Contains(answer(juliet, element.New(nsRoster, "query")),
						"subscription='none'"))
				if !slices.Equal(slices.Sorted(slices.Values(got)),
					slices.Sorted(slices.Values(c.want))) {
					t.Errorf("Romeo has %q, want %q", got, c.want)
				}
				if len(archive(w.t, juliet)) != 1 {
					t.Error("Juliet has lost her archive")
				}
				if copies, _ := filepath.Glob(filepath.Join(dir,
					"server.db.2*")); (len(copies) == 1) != (c.want == nil) {
					t.Errorf("copies of the database: %q", copies)
				}
			})
		})
	}
}

// TestNameUsedAgainInCluster gives a name to a new owner in the folder of a
// node that an earlier commit has written. The old phone must not be notified.
func TestNameUsedAgainInCluster(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a node twice")
	}
	t.Parallel()
	w, dir := &world{t: t}, t.TempDir()
	w.ok(os.CopyFS(dir, os.DirFS("testdata/stored/streams-1")))
	args := []string{"-node", "n1", "-quiet", "-user", "romeo:pw"}
	start(t, dir, args...).end(syscall.SIGTERM)
	p := start(t, dir, append(args, "-user", "juliet:new")...)
	defer p.end(syscall.SIGTERM)
	service, err := peer.ConnectService(p.dialService(), pushDomain, "s")
	w.ok(err)
	login := folderLogin("juliet", "phone")
	login.Password = "new"
	juliet, err := peer.Connect(p.dial(), login)
	w.ok(err)
	if got := archive(t, juliet); len(got) > 0 {
		t.Errorf("the new owner's archive contains %q", got)
	}
	w.ok(juliet.EnablePush(w.ctx(), pushDomain, "new", ""))
	juliet.Close()
	romeo, err := peer.Connect(p.dial(), folderLogin("romeo", "balcony"))
	w.ok(err)
	for range 2 {
		romeo.Chat("juliet@localhost", "Hi")
		if pub, err := service.Next(w.ctx()); err != nil || pub.Node != "new" {
			t.Errorf("published %+v, %v", pub, err)
		}
	}
}
