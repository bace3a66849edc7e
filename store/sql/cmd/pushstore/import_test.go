package main

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/internal/pgtest"
)

const (
	form   = `<x xmlns='jabber:x:data'><field var='secret'><value>` + secret + `</value></field></x>`
	sample = "account,service,node,client,resource,enabled,options\n" +
		"juliet@example.com,push.example.net,n1,,Julia’s phone,1767225600," + form + "\n" +
		"romeo@example.com,push.example.net,007,id-1,tablet,2026-01-02T00:00:00Z,\n"
)

func write(t *testing.T, file, text string) string {
	t.Helper()
	require.NoError(t, os.WriteFile(file, []byte(text), 0o644))
	return file
}

func TestImport(t *testing.T) {
	t.Run("sqlite", func(t *testing.T) { testImport(t, filepath.Join(t.TempDir(), "push.db")) })
	t.Run("postgres", func(t *testing.T) { testImport(t, pgtest.Shared(t).URL) })
}

func testImport(t *testing.T, database string) {
	t.Chdir(t.TempDir())
	flags := []string{"-database", database, "-prefix", "import_", "-key", "k=key", "-current", "k"}
	must(t, "key", "key")
	must(t, append(flags, "migrate")...)
	list := func() string { return must(t, append(flags, "list", "-json")...) }
	run := func(text string, args ...string) (string, error) {
		return command(t, append(append(flags, "import", write(t, "push.csv", text)), args...)...)
	}
	says := func(want, text string, args ...string) {
		t.Helper()
		out, err := run(text, args...)
		require.NoError(t, err)
		assert.Regexp(t, want, out)
	}

	const undated = "nurse@example.com,push.example.net,,,,,\n"
	says("3 to add, 0 to replace older ones, 0 already stored.\nNothing was changed.*-write", sample+undated)
	_, err := run(sample+"nurse,push.example.net,n,,,,\n", "-write")
	assert.ErrorContains(t, err, "line 4: account")
	require.Empty(t, list())

	says("3 to add.*\n3 registrations written", sample+undated, "-write")
	first := list()
	assert.Equal(t, 3, strings.Count(first, "\n"))
	assert.NotContains(t, first, "0001-")
	says("0 to add, 0 to replace older ones, 3 already stored.\nNothing was changed.\n$", sample+undated, "-write")
	other := strings.ReplaceAll(sample, "Julia’s", "other")
	says("2 already stored", strings.ReplaceAll(other, "1767225600", "1767225599"), "-write")
	assert.Equal(t, first, list())
	says("0 to add, 1 to replace", strings.ReplaceAll(other, "1767225600", "1767225601"), "-write")
	assert.Contains(t, list(), "/other phone")

	db, dialect, err := open(database, false)
	require.NoError(t, err)
	defer db.Close()
	var plain int
	require.NoError(t, db.QueryRow("SELECT count(*) FROM import_registrations WHERE key_id <> 'k' AND node = 'n1'").Scan(&plain))
	assert.Zero(t, plain)

	// A server can enable a device between the plan and the transaction, and
	// the transaction can fail after its first rows.
	s, err := sqlstore.Open(t.Context(), db, dialect, &sqlstore.Options{Prefix: "import_"})
	require.NoError(t, err)
	before := list()
	r := push.Registration{Account: "juliet@example.com", Key: push.Key{Service: "push.example.net", Node: "n1"}, Enabled: time.Unix(1e9, 0)}
	require.NoError(t, s.Import(t.Context(), []push.Registration{r}))
	r.Node = "new"
	assert.ErrorIs(t, s.Import(t.Context(), []push.Registration{r, {Account: strings.Repeat("a", sqlstore.MaxKey+1)}}), sqlstore.ErrTooLong)
	assert.Equal(t, before, list())
}

// TestImportAsSaved reads the same file as Windows, editors and spreadsheets
// save it.
func TestImportAsSaved(t *testing.T) {
	want, err := readRegistrations([]byte(sample))
	require.NoError(t, err)
	juliet := device{"juliet@example.com", push.Key{Service: "push.example.net", Node: "n1"}}
	romeo := device{"romeo@example.com", push.Key{Service: "push.example.net", Node: "007"}}
	require.Equal(t, map[device]push.Registration{
		juliet: {
			Account: juliet.account, Key: juliet.Key, Client: "/Julia’s phone", Enabled: time.Unix(1767225600, 0).UTC(),
			Options: []push.Field{{Var: "secret", Values: []string{secret}}},
		},
		romeo: {Account: romeo.account, Key: romeo.Key, Client: "id-1", Enabled: time.Unix(1767312000, 0).UTC()},
	}, want)

	with := func(pairs ...string) string { return strings.NewReplacer(pairs...).Replace(sample) }
	wide, err := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune("\ufeff"+with("\n", "\r\n"))))
	require.NoError(t, err)
	for name, text := range map[string]string{
		"Notepad":        "\ufeff" + with("\n", "\r\n"),
		"PowerShell":     string(wide),
		"CR":             with("\n", "\r"),
		"no last line":   strings.TrimSpace(sample),
		"empty lines":    "\n" + with("\n", "\n \n,,,\n") + "\x1a",
		"spaces":         with(",", " , ", "\n", " \n"),
		"semicolons":     "sep=;\n" + with(",", ";"),
		"tabs":           with(",", "\t"),
		"quotes":         `"` + strings.TrimSuffix(with(",", `","`, "\n", "\"\n\""), `"`),
		"more columns":   with("\n", ",,\n"),
		"capitals":       with("account", "Account", "juliet@example", "Juliet@Example", "push.", "PUSH."),
		"a warning":      "*** Prosody was unable to find \"lua-unbound\", see\n\n" + sample,
		"joined":         sample + "\ufeff" + sample,
		"an older line":  sample + "juliet@example.com,push.example.net,n1,,old,1700000000,\n",
		"a full JID":     with("juliet@example.com", "juliet@example.com/Julia’s phone", "Julia’s phone", ""),
		"XML over lines": with(form, `"`+strings.ReplaceAll(form, "<field", "\r\n  <field")+`"`),
	} {
		got, err := readRegistrations([]byte(text))
		assert.NoError(t, err, name)
		assert.Equal(t, want, got, name)
	}
}

func TestImportErrors(t *testing.T) {
	const device = "a@example.com,push.example.net,n,"
	for line, want := range map[string]string{
		secret + ",push.example.net,n,,,,":           "line 5: account is not a JID",
		"a@example.com,,n,,,,":                       "line 5: service, node or options is wrong: jid is missing",
		"a@example.com,push.example.net,1.2E+15,,,,": "line 5: node is a number",
		device + ",":                                  "line 5: it has 5 columns",
		device + ",,,,x":                              "line 5: it has 8 columns",
		device + ",caf\xe9,,":                         "line 5: it is not UTF-8",
		device + "a\x00,,,":                           "line 5: client or resource",
		device + ",,1767225600000,":                   "line 5: enabled",
		device + ",,4000000000,":                      "line 5: enabled",
		device + ",,01/02/2026,":                      "line 5: enabled",
		device + ",,," + secret:                       "line 5: options is not a form",
		device + ",,," + form[:len(form)-9]:           "line 5: options is not well-formed",
		device + ",,,</enable></iq>" + form:           "line 5: options is not",
		device + `,,,"` + form:                        "line 5",
		device + ",a,,\n" + device + ",b,,":           "line 6: an earlier line",
		strings.Repeat("x\n", 1000):                   "line 24: it has 1 columns, but the header has 7\nfurther lines",
		"x\n" + device + ",,,\"\n" + form + "\"\nx\n": "has 7\nline 8: ",
	} {
		_, err := readRegistrations([]byte("A title\n" + sample + line))
		require.ErrorContains(t, err, want)
		assert.NotContains(t, err.Error(), secret)
	}
	_, body, _ := strings.Cut(sample, "\n")
	for text, want := range map[string]string{
		"": "line 1: the file must begin with a header", body: "line 1", body + sample: "line 1",
		"\naccount,service,node,optoins\n": "line 2: column 4", "account,node,service,Node": "column 4",
		"account,service\n": "needs the columns",
	} {
		_, err := readRegistrations([]byte(text))
		assert.ErrorContains(t, err, want)
	}
}

// TestImportPage reads the example in the README.
func TestImportPage(t *testing.T) {
	page, err := os.ReadFile("../../README.md")
	require.NoError(t, err)
	rs, err := readRegistrations(regexp.MustCompile("(?s)```csv\n(.*?)```").FindSubmatch(page)[1])
	require.NoError(t, err)
	assert.Len(t, rs, 1)
}

// FuzzImport checks that the Engine accepts each registration that was read.
func FuzzImport(f *testing.F) {
	f.Add([]byte(sample))
	f.Add([]byte("x\n\"Node\";service;account;options\n;a;b@c/d;<muted xmlns='tigase:push:filter:muted:0'><item jid='e'/></muted>"))
	f.Fuzz(func(t *testing.T, data []byte) {
		rs, err := readRegistrations(data)
		if err != nil {
			require.Contains(t, err.Error(), "line ")
			return
		}
		for _, r := range rs {
			require.NoError(t, push.CheckEvent(push.PushEnable{
				Session: push.SessionID{Account: r.Account}, Key: r.Key, Options: r.Options, Wishes: r.Wishes,
			}))
		}
	})
}

func BenchmarkImport(b *testing.B) {
	var text strings.Builder
	text.WriteString("account,service,node,options\n")
	for i := range b.N {
		fmt.Fprintf(&text, "u%d@example.com,push.example.net,n,%s\n", i, form)
	}
	b.Chdir(b.TempDir())
	require.NoError(b, os.WriteFile("push.csv", []byte(text.String()), 0o600))
	for _, args := range []string{"migrate", "import -write push.csv"} {
		require.NoError(b, run(b.Context(), strings.Fields("-database push.db "+args), &text, &text))
	}
}
