package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/element"
	"github.com/xmpp-push/push/trace"
)

// folders contains the folders that each commit has written, with the server's
// flags. One is from a single server, and one from a node with the cluster's
// streams.
var folders = map[string][]string{
	"folder-1":  nil,
	"streams-1": {"-node", "n1"},
}

func folderLogin(user, resource string) peer.Login {
	return peer.Login{
		Domain: "localhost", User: user, Password: "pw", Resource: resource, Resumable: true,
	}
}

func writeStoredFolders(t *testing.T, to string) {
	ok := func(err error) {
		t.Helper()
		require.NoError(t, err)
	}
	for name, args := range folders {
		p := start(t, filepath.Join(to, name),
			append([]string{
				"-user", "juliet:pw", "-user", "romeo:pw", "-record",
				filepath.Join(to, name+".jsonl"),
			}, args...)...)
		service, err := peer.ConnectService(p.dialService(), "push.localhost", "s")
		ok(err)
		juliet, err := peer.Connect(p.dial(), folderLogin("juliet", "phone"))
		ok(err)
		ok(juliet.EnablePush(t.Context(), "push.localhost", "n1", "s3"))
		_, err = juliet.Request(t.Context(), "set", "",
			element.New(nsRoster, "query").Add(element.New(nsRoster, "item", "jid",
				"romeo@localhost", "name", "R")))
		ok(err)
		_, err = juliet.Request(t.Context(), "set", "",
			element.New(nsMAM, "prefs", "default", "always").Add(element.New(nsMAM,
				"never").Add(element.New(nsMAM, "jid").Add("nurse@localhost"))))
		ok(err)
		_, err = juliet.Request(t.Context(), "set", "",
			element.New(nsPubsub,
				"pubsub").Add(element.New(nsPubsub, "publish", "node", "urn:xmpp:bookmarks:1").Add(
				element.New(nsPubsub, "item", "id",
					"council@rooms.localhost").Add(element.New("urn:xmpp:bookmarks:1", "conference",
					"name", "Council")))))
		ok(err)
		juliet.Close()
		romeo, err := peer.Connect(p.dial(), folderLogin("romeo", "balcony"))
		ok(err)
		for _, text := range []string{
			"He jests at scars", "that never felt a wound. 🌒", "<But soft>",
		} {
			_, err := romeo.Chat("juliet@localhost", text)
			ok(err)
		}
		ok(romeo.Settle(t.Context()))
		romeo.Close()
		p.end(syscall.SIGTERM) // sends waiting notifications
		service.Close()
	}
}

// TestStoredFolders starts a server with data from earlier commits. Contacts,
// preferences, published items, the archive, offline messages and the
// registration must exist, and the device must be notified.
func TestStoredFolders(t *testing.T) {
	testenv.Samples(t, "stored", writeStoredFolders, checkStoredFolders)
}

func checkStoredFolders(t *testing.T, from string) {
	t.Parallel()
	ok := func(t *testing.T, err error) {
		t.Helper()
		require.NoError(t, err)
	}
	for name, args := range folders {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			ok(t, os.CopyFS(dir, os.DirFS(filepath.Join(from, name))))
			p := start(t, dir,
				append([]string{"-user", "juliet:pw", "-user", "romeo:pw"}, args...)...)
			defer p.end(syscall.SIGTERM)
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()

			service, err := peer.ConnectService(p.dialService(), "push.localhost", "s")
			ok(t, err)
			romeo, err := peer.Connect(p.dial(), folderLogin("romeo", "balcony"))
			ok(t, err)
			_, err = romeo.Chat("juliet@localhost", "what light")
			ok(t, err)
			n, err := service.Next(ctx)
			if assert.NoError(t, err) {
				assert.Equal(t, "n1", n.Node)
				assert.Equal(t, "s3", n.Secret)
			}

			texts := []string{
				"He jests at scars", "that never felt a wound. 🌒", "<But soft>", "what light",
			}
			juliet, err := peer.Connect(p.dial(), folderLogin("juliet", "laptop"))
			ok(t, err)
			ok(t, juliet.Available())
			for _, text := range texts {
				ok(t, juliet.Body(ctx, text))
			}
			if got := archive(t, juliet); !slices.Equal(got, texts) {
				t.Errorf("the archive contains %q, want all four messages", got)
			}
			for _, asked := range []struct {
				payload *element.Element
				want    string
			}{
				{element.New(nsRoster, "query"), "name='R'"},
				{element.New(nsMAM, "prefs"), "<never><jid>nurse@localhost</jid></never>"},
				{element.New(nsPubsub, "pubsub").Add(element.New(nsPubsub, "items", "node", "urn:xmpp:bookmarks:1")), "name='Council'"},
			} {
				reply, err := juliet.Request(ctx, "get", "", asked.payload)
				ok(t, err)
				if !strings.Contains(reply.String(), asked.want) {
					t.Errorf("%s is not in %s", asked.want, reply)
				}
			}
		})
	}
}

// TestStoredRecordings replays the recordings of these servers.
func TestStoredRecordings(t *testing.T) {
	files, err := filepath.Glob("testdata/stored*/*.jsonl")
	require.NoError(t, err)
	require.NotEmpty(t, files, "recordings")
	for _, name := range files {
		f, err := os.Open(name)
		require.NoError(t, err)
		defer f.Close()
		notified := 0
		replay := trace.NewReplay(func(l *trace.Line) {
			if l.Kind == "difference" {
				t.Errorf("%s: %+v", name, l)
			}
			if l.Notify != nil && *l.Notify && l.User == "juliet@localhost" {
				notified++
			}
		})
		assert.Same(t, io.EOF, replay.Run(trace.NewReader(f)))
		if notified != 3 {
			t.Errorf("%s: juliet's phone was notified %d times, want 3", name, notified)
		}
	}
}
