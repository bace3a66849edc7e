package main

import (
	"encoding/csv"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/store/sql"
)

// exported has lines as the exporters write them, and one as people do.
const exported = `account,service,node,client,resource,enabled,options,pushstore_format
"juliet@example.com","push.example.net","n1","","Julia’s phone","1767225600","<x xmlns='jabber:x:data' type='submit'><field var='FORM_TYPE' type='hidden'><value>http://jabber.org/protocol/pubsub#publish-options</value></field><field var='secret'><value>""a"", &apos;b&apos; \n &lt;&amp;&gt; é;
end</value></field></x><encrypt xmlns='tigase:push:encrypt:0' alg='aes-128-gcm'>MDEyMzQ1Njc4OWFiY2RlZg==</encrypt><jingle xmlns='tigase:push:jingle:0'/><priority xmlns='tigase:push:priority:0'/><ignore-unknown xmlns='tigase:push:filter:ignore-unknown:0'/><muted xmlns='tigase:push:filter:muted:0'><item jid='tybalt@example.net'/></muted><groupchat xmlns='tigase:push:filter:groupchat:0'><room jid='ball@rooms.example.net' allow='mentioned' nick='J'/></groupchat>",
"juliet@example.com","push.example.net","0,""7'\","id-1","~tablet","1767225601","",
"juliet@example.com","push.example.net","~3D312B31","id-2","watch","1767225602","",2
Zoë@example.com/phone , PUSH.example.net , , , , 2026-01-02T03:04:05.678+01:00 , ,
`

func writeStoredImport(t *testing.T, dir string) {
	database := filepath.Join(dir, "push.db")
	must(t, "-database", database, "migrate")
	must(t, "-database", database, "import", "-write", write(t, dir+"/push.csv", exported))
}

// TestStoredImport checks that a file gives the same registrations as it did in
// earlier commits.
func TestStoredImport(t *testing.T) {
	testenv.Samples(t, "import", writeStoredImport, checkStoredImport)
}

func checkStoredImport(t *testing.T, from string) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS(from)))
	then := store(t, dir+"/push.db")
	now := store(t, dir+"/new.db")
	must(t, "-database", dir+"/new.db", "import", "-write", dir+"/push.csv")
	n := 0
	for r, err := range then.All(t.Context(), sqlstore.Filter{}) {
		require.NoError(t, err)
		want, err := then.List(t.Context(), r.Account)
		require.NoError(t, err)
		got, err := now.List(t.Context(), r.Account)
		require.NoError(t, err)
		assert.ElementsMatch(t, want, got)
		n++
	}
	file, err := os.Open(dir + "/push.csv")
	require.NoError(t, err)
	defer file.Close()
	lines, err := csv.NewReader(file).ReadAll()
	require.NoError(t, err)
	assert.Equal(t, len(lines)-1, n)
}
