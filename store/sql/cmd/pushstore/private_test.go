package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushhost"
	"github.com/xmpp-push/push/store/sql"
)

// This file tests the places for private data in docs/SECURITY.md that
// concern this module.

// marks are the kinds of private data. In a stanza, each follows "marked-".
var marks = []string{"account", "token", "secret", "muted", "sender", "text", "hidden", "password"}

const markedAccount = "marked-account@example.com"

// markedPayloads contains the payloads of the messages for markedAccount.
var markedPayloads = []string{
	`<x xmlns="jabber:x:conference" jid="ball@rooms.example.net" password="marked-password"/>`,
	`<body>marked-hidden</body><encrypted xmlns="eu.siacs.conversations.axolotl">
		<header sid="1"/><payload>AAAA</payload></encrypted>`,
	`<body>marked-text</body>`,
	`<body>marked-text!</body><replace xmlns="urn:xmpp:message-correct:0" id="m2"/>`,
}

type privateCase struct {
	policy           push.Policy
	keys             sqlstore.Keyring
	registered, kept string // the marks in the two tables
}

func TestPrivateData(t *testing.T) {
	both := push.Policy{IncludeSender: true, IncludeBody: true}
	keys := sqlstore.Keyring{Current: "k1", Keys: map[string][]byte{"k1": make([]byte, 32)}}
	const plain = "account token secret muted"
	for name, c := range map[string]privateCase{
		"default": {registered: plain, kept: "account token"},
		"IncludeSender": {policy: push.Policy{IncludeSender: true}, registered: plain,
			kept: "account token sender"},
		"IncludeBody": {policy: push.Policy{IncludeBody: true}, registered: plain,
			kept: "account token text"},
		"Keys": {policy: both, keys: keys, registered: "account token", kept: "account"},
	} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, c.test) })
	}
}

func (c privateCase) test(t *testing.T) {
	use(t, "push.db")
	db, dialect, err := open("push.db", false)
	require.NoError(t, err)
	defer db.Close()
	s, err := sqlstore.Open(t.Context(), db, dialect, &sqlstore.Options{Keys: c.keys})
	require.NoError(t, err)
	sendMarked(t, s, c.policy)

	var kept []byte
	require.NoError(t, db.QueryRow("SELECT account || state FROM push_kept").Scan(&kept))
	assert.Equal(t, c.kept, marksIn(kept), "the Keeper's table")

	must(t, "backup", "saved.db")
	undo := undoFile(t, must(t, "purge", "-service", "push.example.net"))
	must(t, "restore", undo)
	all := strings.Join(slices.DeleteFunc(slices.Clone(marks), func(mark string) bool {
		return !strings.Contains(c.registered+" "+c.kept, mark)
	}), " ")
	assert.Equal(t, all, marksInFiles(t, "push.db*"), "the database")
	assert.Equal(t, c.registered, marksInFiles(t, undo), "the undo file")

	assert.NotContains(t, silently(t, "purge", "-account", markedAccount), "To undo")
	assert.FileExists(t, undo)
	assert.Empty(t, marksInFiles(t, "push.db*"), "the database and the undo file, erased")
	assert.Equal(t, all, marksInFiles(t, "saved.db"), "the backup")
}

// sendMarked runs a server whose push service is down. A phone enables push and
// logs out, its account gets messages, and the server stops.
func sendMarked(t *testing.T, s *sqlstore.Store, policy push.Policy) {
	down := func(context.Context, *push.Notification) error { return push.ErrNotReached }
	host, _, err := pushhost.New(push.Config{
		Host: "example.com", Store: s, Policy: policy, Publisher: push.PublisherFunc(down),
	}, push.New)
	require.NoError(t, err)
	phone := host.Open(pushhost.Client{JID: markedAccount + "/phone"})
	phone.FromClient(pushhost.XML(`<iq type="set" id="1">
		<enable xmlns="urn:xmpp:push:0" jid="push.example.net" node="marked-token">
		<x xmlns="jabber:x:data" type="submit">
		<field var="secret"><value>marked-secret</value></field></x>
		<muted xmlns="tigase:push:filter:muted:0"><item jid="marked-muted@example.net"/></muted>
		</enable></iq>`))
	phone.Close()
	for i, payload := range markedPayloads {
		id := fmt.Sprint("m", i)
		xml := fmt.Appendf(nil, `<message from="marked-sender@example.net/orchard" to=%q
			type="chat" id=%q>%s</message>`, markedAccount, id, payload)
		host.Message(markedAccount, id, pushhost.XML(pushhost.AddStanzaID(xml, markedAccount, id)))
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.NoError(t, host.Close(ctx))
}

// marksIn returns the marks that data contains, separated by spaces.
func marksIn(data []byte) string {
	var found []string
	for _, mark := range marks {
		if bytes.Contains(data, []byte("marked-"+mark)) {
			found = append(found, mark)
		}
	}
	return strings.Join(found, " ")
}

// marksInFiles is like marksIn for the files that match a pattern.
func marksInFiles(t *testing.T, pattern string) string {
	t.Helper()
	files, err := filepath.Glob(pattern)
	require.NoError(t, err)
	require.NotEmpty(t, files, pattern)
	var all []byte
	for _, file := range files {
		data, err := os.ReadFile(file)
		require.NoError(t, err)
		all = append(all, data...)
	}
	return marksIn(all)
}

// The command takes these names for files, although they were meant for
// PostgreSQL. If it has to, it creates such a file, like any other.
func TestMistypedDatabaseShowsNoPassword(t *testing.T) {
	for _, database := range []string{
		`"postgres://xmpp:Tybalt@db/push"`,
		" postgres://xmpp:Tybalt@db/push",
		"jdbc:postgresql://db/push?user=xmpp&password=Tybalt",
		"Server=db;PassWord=Tybalt",
		"Server=db;Pwd=Tybalt",
		"xmpp:Tybalt@db",
		"x:Tybalt" + strings.Repeat("x", 300) + "@db",
	} {
		t.Chdir(t.TempDir())
		t.Setenv("PUSH_DATABASE", database)
		for _, name := range []string{"list", "migrate"} {
			out, err := command(t, name)
			assert.Contains(t, fmt.Sprint(out, err), "postgres://", database)
			assert.NotContains(t, fmt.Sprint(out, err), "Tybalt", database)
		}
	}
	for _, file := range []string{"juliet@example.com.db", `C:\juliet@example.com\push.db`} {
		_, err := command(t, "-database", file, "list")
		assert.ErrorContains(t, err, file)
	}
}
