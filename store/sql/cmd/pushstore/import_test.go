package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	sqlstore "github.com/xmpp-push/push/store/sql"
	"github.com/xmpp-push/push/store/sql/internal/pgtest"
	"github.com/xmpp-push/push/wishes"
)

const (
	form = `<x xmlns='jabber:x:data'><field var='secret'><value>` + secret +
		`</value></field></x>`
	sample = "account,service,node,client,resource,enabled,options\n" +
		"juliet@example.com,push.example.net,n1,,Julia’s phone,1767225600," + form + "\n" +
		"romeo@example.com,push.example.net,007,id-1,tablet,2026-01-02T00:00:00Z,\n"
)

func write(t *testing.T, file, text string) string {
	t.Helper()
	require.NoError(t, os.WriteFile(file, []byte(text), 0o644))
	return file
}

// device identifies a registration among those of all accounts.
type device struct {
	account string
	push.Key
}

// readRegistrations returns what an import of data would store in an empty
// database. Registrations without a time have none in the result either.
func readRegistrations(data []byte) (map[device]push.Registration, error) {
	p, err := makePlan(entries(bytes.NewReader(data)))
	if err != nil {
		return nil, err
	}
	rs := make(map[device]push.Registration)
	for e := range entries(bytes.NewReader(data)) {
		if p[keyOf(e.Registration)].line == e.line {
			rs[device{e.Account, e.Key}] = e.Registration
		}
	}
	return rs, nil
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
	says("3 to add, 0 to replace, 0 already stored.\nNothing was changed.*-write",
		sample+undated)
	_, err := run(sample+"nurse,push.example.net,n,,,,\n", "-write")
	assert.ErrorContains(t, err, "line 4: account")
	require.Empty(t, list())

	says("3 to add.*\n3 registrations written", sample+undated, "-write")
	first := list()
	assert.Equal(t, 3, strings.Count(first, "\n"))
	assert.NotContains(t, first, "0001-")
	says("0 to add, 0 to replace, 3 already stored.\nNothing was changed.\n$",
		sample+undated, "-write")
	other := strings.ReplaceAll(sample, "Julia’s", "other")
	says("1 already stored, 1 older", strings.ReplaceAll(other, "1767225600", "1767225599"), "-write")
	assert.Equal(t, first, list())
	says("0 to add, 1 to replace", strings.ReplaceAll(other, "1767225600", "1767225601"), "-write")
	assert.Contains(t, list(), "/other phone")

	db, dialect, err := open(database, false)
	require.NoError(t, err)
	defer db.Close()
	var plain int
	require.NoError(t,
		db.QueryRow(
			"SELECT count(*) FROM import_registrations WHERE key_id <> 'k' AND node = 'n1'").Scan(
			&plain))
	assert.Zero(t, plain)
	_, err = command(t, "-database", database, "-prefix", "import_", "import", "push.csv")
	assert.ErrorContains(t, err, "line 2: the stored registration cannot be read; give -key")

	// A server can enable a device between the plan and the transaction, and
	// the transaction can fail after its first rows.
	s, err := sqlstore.Open(t.Context(), db, dialect, &sqlstore.Options{Prefix: "import_"})
	require.NoError(t, err)
	before := list()
	r := push.Registration{
		Account: "juliet@example.com", Service: "push.example.net", Node: "n1",
		Enabled: time.Unix(1e9, 0),
	}
	require.NoError(t, s.Import(t.Context(), []push.Registration{r}))
	r.Node = "new"
	assert.ErrorIs(t,
		s.Import(t.Context(), []push.Registration{
			r, {Account: strings.Repeat("a", sqlstore.MaxKey+1)},
		}), sqlstore.ErrTooLong)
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
			Account: juliet.account, Key: juliet.Key, Client: "/Julia’s phone",
			Enabled: time.Unix(1767225600, 0).UTC(),
			Options: []push.Field{{Var: "secret", Values: []string{secret}}},
		},
		romeo: {Account: romeo.account, Key: romeo.Key, Client: "id-1", Enabled: time.Unix(1767312000, 0).UTC()},
	}, want)

	with := func(pairs ...string) string { return strings.NewReplacer(pairs...).Replace(sample) }
	wide, err := binary.Append(nil, binary.LittleEndian,
		utf16.Encode([]rune("\ufeff"+with("\n", "\r\n"))))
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
		"notes":          with("options\n", "options,Note,Note\n", "\n", ",caf\xe9,\n"),
		"capitals":       with("account", "Account", "juliet@example", "Juliet@Example", "push.", "PUSH."),
		"a warning":      "*** Prosody was unable to find \"lua-unbound\", see\n\n" + sample,
		"joined":         sample + "\ufeff" + sample,
		"an older line":  sample + "juliet@example.com,push.example.net,n1,,old,1700000000,\n",
		"a full JID":     with("juliet@example.com", "juliet@example.com/Julia’s phone", "Julia’s phone", ""),
		"quotes, spaces": `"` + strings.TrimSuffix(with(",", `" , "`, "\n", "\" \n\""), `"`),
		"sqlite3":        with(",", "|"),
		"psql":           with(",", " | ", "options\n", "options\n-----+----\n") + "(2 rows)\n",
		"COPY":           with(",,", "\t\\N\t", ",\n", "\t\\N\n", ",", "\t", "'", `"`),
		"mysql":          with(",,", "\tNULL\t", ",\n", "\tNULL\n", ",", "\t"),
		"in <enable/>":   with(form, "<enable xmlns='urn:xmpp:push:0' jid='push.example.net' node='n1'>"+form+"</enable>"),
		"in a publish":   with(form, "<publish-options xmlns='"+nsPubSub+"'>"+form+"</publish-options>"),
		"in both":        with(form, "<enable><publish-options>"+form+"</publish-options></enable>"),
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
		device + ",,2026,":                            "line 5: enabled is before",
		device + ",,yesterday,":                       "line 5: enabled is not a time",
		device + ",,2026-02-30,":                      "line 5: enabled is not a time",
		"a@example.com,push.example.net,NULL,,,,":     "line 5: node is NULL",
		device + `,,,"a"b`:                            "line 5: a quote within quotes",
		device + `,,,"a";`:                            `only "," may follow the closing quote of column 7`,
		device + strings.Repeat("x", maxRowBytes):     "line 5: it is longer",
		device + ",,4000000000,":                      "line 5: enabled is in the future",
		device + ",,01/02/2026,":                      "line 5: enabled does not show whether the day",
		device + ",,," + secret:                       "line 5: options is not a form",
		device + ",,," + form[:len(form)-9]:           "line 5: options is not well-formed",
		device + ",,,</enable></iq>" + form:           "line 5: options is not",
		device + `,,,"` + form:                        "line 5",
		device + ",a,,\n" + device + ",b,,":           "line 6: line 5 has the same",
		strings.Repeat("x\n", 1000):                   "line 24: it has 1 column, but the header has 7\nfurther lines",
		"x\n" + device + ",,,\"\n" + form + "\"\nx\n": "has 7\nline 8: ",
	} {
		_, err := readRegistrations([]byte("A title\n" + sample + line))
		require.ErrorContains(t, err, want)
		assert.NotContains(t, err.Error(), secret)
	}
	_, body, _ := strings.Cut(sample, "\n")
	for text, want := range map[string]string{
		"": "line 1: the file must begin with a header", body: "line 1", body + sample: "line 1",
		"a\x00c\x00c\x00":                        "line 1: it is not text; unpack the file, or save it as CSV in UTF-8",
		"\naccount,service,node,optoins\n":       "line 2: column 4",
		"account,node,service,Node":              "column 4",
		"account,service,note":                   `column 3 may mean "node"`,
		"account,service,node,Client ID":         `column 4 may mean "client"`,
		"account,service\n":                      "needs the columns",
		"account\tservice\tnode\na@b\tc\td\\\\e": "line 2: node has a backslash",
	} {
		_, err := readRegistrations([]byte(text))
		assert.ErrorContains(t, err, want)
	}
}

func TestImportNamesUnknownColumns(t *testing.T) {
	use(t, "push.db")
	file := write(t, "push.csv", "account,owner,service,node\na@b,\"Ask\nx@y, or z\",c,d\n")
	assert.Contains(t, must(t, "import", file), `ignoring column 2 ("owner")`)
}

func TestImportLosesNothingInUnknownColumns(t *testing.T) {
	for rest, want := range map[string]string{
		"secret":                        "column 4: a secret belongs",
		"timestamp":                     `column 4 may mean "enabled"`,
		"options,xml\na@b,c,d,," + form: "line 2: column 5 contains XML",
		"notes\na@b,c,d,\"\nb@b,c,d,\"": "line 2: column 4 seems to contain the next lines",
	} {
		_, err := readRegistrations([]byte("account,service,node," + rest))
		assert.ErrorContains(t, err, want)
	}
}

// TestImportLongRow checks that the limit of a row covers all its lines, even
// if each cell is short. The limit begins again with each row.
func TestImportLongRow(t *testing.T) {
	const header = "account,service,node\n"
	const device = "a@example.com,push.example.net,n"
	const cell = ",\"\n\""
	for name, row := range map[string]string{
		"many cells": device + strings.Repeat(cell, maxRowBytes/2),
		"open quote": device + `,"` + strings.Repeat("\n", 2*maxRowBytes),
	} {
		_, err := readRegistrations([]byte(header + row))
		assert.ErrorContains(t, err, "line 2: a quote is not closed within 1 MB", name)
	}
	row := device + strings.Repeat(cell, maxRowBytes/8) + "\n"
	_, err := readRegistrations([]byte(header + strings.Repeat(row, 3)))
	assert.NoError(t, err)
}

// readOne returns the registration of a file with one further column.
func readOne(column, value string) (push.Registration, error) {
	text := fmt.Sprintf("account;service;node;%s\na@example.com;push.example.net;n;\"%s\"\n",
		column, strings.ReplaceAll(value, `"`, `""`))
	rs, err := readRegistrations([]byte(text))
	return rs[device{"a@example.com", push.Key{Service: "push.example.net", Node: "n"}}], err
}

func TestImportTimes(t *testing.T) {
	want := time.Date(2026, 1, 15, 13, 30, 0, 0, time.UTC)
	for _, text := range []string{
		"1768483800", "1768483800.000000", "1768483800,00", "1768483800000", "1768483800000000",
		"1768483800000000000", "2026-01-15T13:30:00Z", "2026-01-15t13:30:00z",
		"2026-01-15 13:30:00Z", "2026-01-15 13:30:00+00", "2026-01-15 14:30:00+0100",
		"2026-01-15T14:30:00.000+01:00", "2026-01-15 08:00:00-05:30", "2026-01-15 13:30:00 UTC",
		"2026-01-15 14:30:00 +0100 CET", "2026-01-15 13:30:00", "2026-01-15 13:30",
		"2026/01/15 13:30", "15.01.2026 13:30", "15/01/2026 13:30:00", "1/15/2026 1:30 PM",
		"15 Jan 2026 13:30", "January 15, 2026 13:30", "46037.5625",
	} {
		r, err := readOne("enabled", text)
		assert.NoError(t, err, text)
		assert.Equal(t, want, r.Enabled, text)
	}
	r, err := readOne("enabled", "2026-01-15")
	assert.NoError(t, err)
	assert.Equal(t, want.Truncate(24*time.Hour), r.Enabled)
}

func TestImportKeepsQuotedSpaces(t *testing.T) {
	rs, err := readRegistrations(
		[]byte("account,service,node\n\" a@b \",\" c \",\" n \"\na@b,c, m "))
	require.NoError(t, err)
	assert.Contains(t, rs, device{"a@b", push.Key{Service: "c", Node: " n "}})
	assert.Contains(t, rs, device{"a@b", push.Key{Service: "c", Node: "m"}})
}

// TestImportDropsNoOption gives options of which a server would ignore a part
// in a client's request.
func TestImportDropsNoOption(t *testing.T) {
	const muted = "<muted xmlns='" + nsMuted + "'>"
	const rooms = "<groupchat xmlns='" + nsGroupchat + "'>"
	for _, options := range []string{
		"<iq>" + form + "</iq>",
		"<publish-options xmlns='other'>" + form + "</publish-options>",
		"<enable node='other'>" + form + "</enable>",
		"<enable jid='other.example.net'>" + form + "</enable>",
		"<enable secret='" + secret + "'/>",
		"<enable xmlns:f='jabber:x:data'><f:x/></enable>",
		"<x><field var='secret'><value>" + secret + "</value></field></x>",
		"<x xmlns='jabber:x:data'><field var='secret'>" + secret + "</field></x>",
		"<x xmlns='jabber:x:data'><field xmlns='' var='secret'/></x>",
		"<x xmlns='jabber:x:data'><item><field var='secret'/></item></x>",
		"<field xmlns='jabber:x:data' var='secret'/>",
		form + form,
		form + "<secret>" + secret + "</secret>",
		form + secret,
		muted + "<item/></muted>",
		muted + "<item jid='@'/></muted>",
		rooms + "<room jid='ball@example.net' allow='sometimes'/></groupchat>",
		rooms + "<room jid='ball@example.net' allow='mentioned' nickname='J'/></groupchat>",
		rooms + "<room jid='ball@example.net' allow='always'/>" +
			"<room jid='Ball@example.net' allow='never'/></groupchat>",
		"<muted xmlns='" + nsMuted + "' jid='tybalt@example.net'/>",
		"<priority xmlns='tigase:push:priority:0' enabled='false'/>",
		"<x xmlns='jabber:x:data'><field var='secret' value='" + secret + "'/></x>",
		"<x xmlns='jabber:x:data' xmlns:a='a'><field var='a' a:type='" + secret + "'/></x>",
		"<x xmlns='jabber:x:data'><field var='a' var='secret'/></x>",
		"<enable away='yes'/>",
		"<enable name='a'/><enable name='b'/>",
	} {
		_, err := readOne("options", options)
		if assert.ErrorContains(t, err, "options", options) {
			assert.NotContains(t, err.Error(), secret)
		}
	}
	r, err := readOne("options", `<enable away="true" name="a&amp;b">`+form+`</enable>`)
	require.NoError(t, err)
	assert.Len(t, r.Options, 1)
	assert.True(t, r.Wishes.Away)
	assert.Equal(t, "a&b", r.Wishes.Name)
}

// TestImportTakesKnownAttributes gives each attribute that is stored, or that
// is only for people to read.
func TestImportTakesKnownAttributes(t *testing.T) {
	const room = "<room jid='ball@example.net' allow='mentioned' nick='J'/>"
	r, err := readOne("options", "<enable away='0' xml:lang='en'>"+
		"<f:x xmlns:f='jabber:x:data' type='submit' xml:lang='en'>"+
		"<f:field var='a' type='hidden' label='A'><f:value>b</f:value></f:field></f:x>"+
		"<encrypt xmlns='tigase:push:encrypt:0' alg='aes-128-gcm' max-size='3072'>"+
		"MDEyMzQ1Njc4OWFiY2RlZg==</encrypt>"+
		"<groupchat xmlns='"+nsGroupchat+"'>"+room+room+"</groupchat></enable>")
	require.NoError(t, err)
	assert.Equal(t, []push.Field{{Var: "a", Type: "hidden", Values: []string{"b"}}}, r.Options)
	assert.Equal(t, 3072, r.Wishes.Encryption.MaxSize)
	assert.Equal(t, "J", r.Wishes.Rooms[0].Nick)
}

// TestImportOverStored imports a line for a registration that an earlier import
// has stored.
func TestImportOverStored(t *testing.T) {
	const (
		early    = "1767225600"
		late     = "1767225601"
		jingle   = "<jingle xmlns='tigase:push:jingle:0'/>"
		conflict = "line 2: the database has this registration with other values"
	)
	type values struct{ resource, enabled, options string }
	cases := []struct {
		stored, line values
		want         string
		options      int // the number of fields in the end
	}{
		{values{"", early, ""}, values{"", early, form}, "1 to replace", 1},
		{values{"", "", ""}, values{"", "", form}, "1 to replace", 1},
		{values{"", early, ""}, values{"a", early, ""}, "1 to replace", 0},
		{values{"a", early, form + jingle}, values{"a", "", form + jingle}, "1 already stored", 1},
		{values{"a", early, form}, values{"", early, ""}, "1 already stored", 1},
		{values{"", late, form}, values{"", early, form}, "1 already stored", 1},
		{values{"", late, form}, values{"", early, jingle}, "0 already stored, 1 older", 1},
		{values{"", early, form}, values{"", early, form + jingle}, conflict, 1},
		{values{"", early, form}, values{"", "", jingle}, conflict, 1},
		{values{"a", early, form}, values{"b", early, ""}, conflict, 1},
	}
	t.Chdir(t.TempDir())
	s := store(t, "push.db")
	for i, c := range cases {
		account := fmt.Sprintf("user%d@example.com", i)
		run := func(v values) string {
			write(t, "push.csv", "account,service,node,resource,enabled,options\n"+
				account+",push.example.net,n,"+v.resource+","+v.enabled+","+v.options)
			out, err := command(t, "-database", "push.db", "import", "-write", "push.csv")
			return fmt.Sprint(out, err)
		}
		require.Contains(t, run(c.stored), "1 to add")
		assert.Contains(t, run(c.line), c.want, c)
		if c.want == "1 to replace" {
			assert.Contains(t, run(c.line), "1 already stored", c)
		}
		rs, err := s.List(t.Context(), account)
		require.NoError(t, err)
		assert.Len(t, rs[0].Options, c.options, c)
	}
}

// Only for Snikket may a resource replace a client ID with the same text.
func TestImportKeepsClientID(t *testing.T) {
	use(t, "push.db")
	const start = "account,service,node,client,resource,enabled,options\n" +
		juliet + ",push.example.net,n,"
	must(t, "import", "-write", write(t, "id.csv", start+"5f0c,,,"))
	_, err := command(t, "import", "-write", write(t, "resource.csv", start+",5f0c,,"))
	assert.ErrorContains(t, err, "with other values")
}

func TestImportOfChangedFile(t *testing.T) {
	p, err := makePlan(entries(strings.NewReader(sample)))
	require.NoError(t, err)
	s := store(t, filepath.Join(t.TempDir(), "push.db"))
	changed := entries(strings.NewReader(strings.Replace(sample, "id-1", "id-2", 1)))
	assert.ErrorContains(t, s.ImportFrom(t.Context(), p.choose(changed)), "file was changed")
	rs, err := s.List(t.Context(), "juliet@example.com")
	require.NoError(t, err)
	assert.Empty(t, rs)
}

func TestImportFromPipe(t *testing.T) {
	r, w, err := os.Pipe()
	require.NoError(t, err)
	defer r.Close()
	_, err = w.WriteString(sample)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	c := new(cli)
	content, release, err := c.rereadable(t.Context(), r)
	require.NoError(t, err)
	defer release()
	got, err := io.ReadAll(content)
	require.NoError(t, err)
	assert.Equal(t, sample, string(got))
	copied, _, _ := content.Outer()
	assert.IsType(t, new(os.File), copied, "the content must not be in memory")
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	assert.Empty(t, files, "the secrets must not be in a file with a name")
}

// TestImportFromStalledPipe interrupts the command while nobody writes.
func TestImportFromStalledPipe(t *testing.T) {
	r, w, err := os.Pipe()
	require.NoError(t, err)
	defer r.Close()
	defer w.Close()
	giveUp := time.AfterFunc(20*time.Second, func() { w.Close() })
	ctx, interrupt := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer interrupt()
	c := new(cli)
	_, _, err = c.rereadable(ctx, r)
	require.Error(t, err)
	assert.True(t, giveUp.Stop(), "the import has waited for the end of the pipe")
}

// TestPlanIsSmall checks that a million lines fit into 500 MB. The collector
// lets the heap grow to twice its live size, and a growing map needs as much
// again.
func TestPlanIsSmall(t *testing.T) {
	const lines = 5000
	var text bytes.Buffer
	writeLines(&text, lines)
	before := testenv.Heap()
	p, err := makePlan(entries(bytes.NewReader(text.Bytes())))
	require.NoError(t, err)
	assert.Less(t, (testenv.Heap()-before)/lines, 500/4)
	assert.Len(t, p, lines)
	runtime.KeepAlive(&text)
}

// writeLines writes a file with n registrations.
func writeLines(w io.Writer, n int) {
	fmt.Fprintln(w, "account,service,node,options")
	for i := range n {
		fmt.Fprintf(w, "u%d@example.com,push.example.net,%064x,%s\n", i, i, form)
	}
}

// TestImportPage reads the example in the README.
func TestImportPage(t *testing.T) {
	page, err := os.ReadFile("README.md")
	require.NoError(t, err)
	rs, err := readRegistrations(regexp.MustCompile("(?s)```csv\n(.*?)```").FindSubmatch(page)[1])
	require.NoError(t, err)
	assert.Len(t, rs, 1)
}

// FuzzImport checks that the Engine accepts each registration that was read.
func FuzzImport(f *testing.F) {
	f.Add([]byte(sample))
	f.Add([]byte(
		"x\n\"Node\";service;account;options\n;a;b@c/d;<muted xmlns='tigase:push:filter:muted:0'><item jid='e'/></muted>"))
	f.Add([]byte(exported))
	f.Add([]byte("account\tservice\tnode\toptions\na@b\tc\tn\t<enable away='1' name='a' node='n'>" +
		"<publish-options>" + form + "</publish-options></enable>"))
	f.Fuzz(func(t *testing.T, data []byte) {
		rs, err := readRegistrations(data)
		if err != nil {
			require.Contains(t, err.Error(), "line ")
			return
		}
		for _, r := range rs {
			require.NoError(t, push.CheckEvent(push.PushEnable{
				Session: push.SessionID{Account: r.Account}, Key: r.Key, Options: r.Options,
				Wishes: r.Wishes,
			}))
		}
	})
}

// BenchmarkBulk imports b.N lines, repeats the import with one more line, makes
// a backup and restores it. For each step it reports the seconds that have
// passed, and the processor time of the command. It also reports the memory
// that the process has taken from the system.
//
// With -benchtime 1000000x -timeout 60m, it needs 250 MB. PostgreSQL has a
// statement_timeout of 30 seconds. These are the command's seconds of processor
// time, without those of PostgreSQL's server:
//
//	               SQLite   PostgreSQL
//	import -write      63          119
//	the same again     76          129
//	backup             19           14
//	restore            15           13
func BenchmarkBulk(b *testing.B) {
	b.Run("sqlite", func(b *testing.B) { benchmarkBulk(b, "push.db") })
	b.Run("postgres", func(b *testing.B) {
		benchmarkBulk(b, pgtest.New(b, true).URL+"&statement_timeout=30s")
	})
}

func benchmarkBulk(b *testing.B, database string) {
	b.Chdir(b.TempDir())
	for name, lines := range map[string]int{"first.csv": b.N, "second.csv": b.N + 1} {
		file, err := os.Create(name)
		require.NoError(b, err)
		w := bufio.NewWriter(file)
		writeLines(w, lines)
		require.NoError(b, w.Flush())
		require.NoError(b, file.Close())
	}
	pushstore := func(command string) {
		args := append([]string{"-database", database}, strings.Fields(command)...)
		require.NoError(b, run(b.Context(), args, io.Discard, io.Discard))
	}
	measure := func(step, command string) {
		began := time.Now()
		used := testenv.ProcessorTime(b)
		pushstore(command)
		b.ReportMetric(time.Since(began).Seconds(), step+"-s")
		b.ReportMetric((testenv.ProcessorTime(b) - used).Seconds(), step+"-cpu-s")
	}
	pushstore("migrate")
	measure("import", "import -write first.csv")
	measure("repeat", "import -write second.csv")
	measure("backup", "backup saved.db")
	measure("restore", "restore saved.db")
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	b.ReportMetric(float64(m.Sys>>20), "MB")
}

// An import translates the list of Snikket for iOS. It must still recognise the
// list, even if an earlier version has stored it as the app sent it.
func TestImportSnikketListAgain(t *testing.T) {
	const room = "family@rooms.example.net"
	database := filepath.Join(t.TempDir(), "push.db")
	t.Setenv("PUSH_DATABASE", database)
	_, err := store(t, database).Enable(t.Context(), push.Registration{
		Account: juliet,
		Service: "push-ios.snikket.net", Node: "earlier",
		Enabled: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC),
		Wishes: &wishes.Wishes{
			Groupchat: true, Rooms: []wishes.Room{{Room: room, Allow: wishes.RoomAlways}},
		},
	}, 10)
	require.NoError(t, err)
	row := func(node, rooms string) string {
		return juliet + ",push-ios.snikket.net," + node + ",2026-01-01T00:00:00Z," +
			"<groupchat xmlns='tigase:push:filter:groupchat:0'>" + rooms + "</groupchat>\n"
	}
	const listed = "<room jid='" + room + "' allow='always'/>"
	file := write(t, filepath.Join(t.TempDir(), "devices.csv"),
		"account,service,node,enabled,options\n"+
			row("earlier", listed)+row("new", listed)+row("empty", ""))

	assert.Contains(t, must(t, "import", file), "1 already stored")
	must(t, "import", "-write", file)
	assert.Contains(t, must(t, "import", file), "3 already stored")
}

// TestImportOfChangedNode checks what a spreadsheet or a script can have done to
// an export.
func TestImportOfChangedNode(t *testing.T) {
	const plain, marked = "node", "node;pushstore_format"
	for _, c := range []struct{ columns, values, node, cause string }{
		{columns: plain, values: "~2B6162", cause: "pushstore_format is missing"},
		{columns: plain, values: `"~303037"`, cause: "pushstore_format is missing"},
		{columns: "node;resource", values: "n;~3d31", cause: "pushstore_format is missing"},
		{columns: plain, values: "~6162", node: "~6162"},
		{columns: marked, values: "~2B6162;", node: "~2B6162"},
		{columns: marked, values: "~2B6162;2.0", node: "+ab"},
		{columns: marked, values: "~2B6162;2,00", node: "+ab"},
		{columns: marked, values: "n;3", cause: "newer pushstore"},
		{columns: marked, values: "n;two", cause: "must be 2"},
		{columns: plain, values: "12345678901234500000", cause: "spreadsheet"},
		{columns: marked, values: "12345678901234500000;2", cause: "spreadsheet"},
		{columns: plain, values: "1.23457e+19", cause: "spreadsheet"},
		{columns: plain, values: "1,23457E19", cause: "spreadsheet"},
		{columns: plain, values: "12,345,678,901,234,500,000", cause: "spreadsheet"},
		{columns: plain, values: "1234567.0", cause: "spreadsheet"},
		{columns: plain, values: `"12345678901234500000"`, node: "12345678901234500000"},
		{columns: plain, values: "12345678901234567891", node: "12345678901234567891"},
		{columns: plain, values: "123456789012000", node: "123456789012000"},
		{columns: plain, values: "00000000000000000010", node: "00000000000000000010"},
		{columns: plain, values: "1e5", node: "1e5"},
	} {
		rs, err := readRegistrations([]byte("account;service;" + c.columns + "\na@b;c;" + c.values))
		if c.cause != "" {
			assert.ErrorContains(t, err, c.cause, c.values)
			continue
		}
		require.NoError(t, err, c.values)
		assert.Contains(t, rs, device{"a@b", push.Key{Service: "c", Node: c.node}}, c.values)
	}
}
