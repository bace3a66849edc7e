//go:build linux

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/store/sql/internal/pgtest"
)

// This file exports values that a spreadsheet could run, or that CSV could
// change, with the commands of README.md.

// ordinaryNode is like a token of FCM. Operators must find it in the file.
const ordinaryNode = "cQ3x-Y_z:APA91b+/="

var chosenNodes = []string{
	ordinaryNode, "", "=1+1", "+1", "-1", "@SUM(A1)", "＝1", " =1", "'=1", `"=1"`, "a;=3+4;b",
	"a,=1", "a|=1", "a =1", "a\t=1", "a\n=1", "a\r=1", "a ", "~41", "hex:41", "NULL", `\N`, "1E+5",
	"007", "12345678901234500000",
}

// Each user has the same secret, and one of the nodes.
const (
	chosenSecret = "s;=1"
	chosenForm   = "<x xmlns='jabber:x:data'><field var='secret'><value>" + chosenSecret +
		"</value></field></x>"
)

func chosenUser(i int) string { return fmt.Sprint("+49", i) }

// checkChosenValues checks that no formula can begin after any separator in the
// export, and that the import restores each value.
func (m *move) checkChosenValues() {
	data, err := os.ReadFile(filepath.Join(m.dir, "push.csv"))
	require.NoError(m.t, err)
	assert.NotRegexp(m.t, `(^|[\s,;|])["']*[=＝+@-]`, string(data))
	assert.Contains(m.t, string(data), ordinaryNode)
	assert.NotRegexp(m.t, `,"?(007|12345678901234500000)`, string(data))
	all, err := readRegistrations(data)
	require.NoError(m.t, err)
	want, got := make(map[string]string), make(map[string]string)
	for i, node := range chosenNodes {
		want[chosenUser(i)+"@example.com"] = node
	}
	for _, r := range all {
		got[r.Account] = r.Node
		require.Len(m.t, r.Options, 1)
		assert.Equal(m.t, []string{chosenSecret}, r.Options[0].Values)
	}
	assert.Equal(m.t, want, got)
}

// decimalBytes returns the bytes of s as numbers, with commas between them.
func decimalBytes(s string) string {
	return strings.ReplaceAll(strings.Trim(fmt.Sprint([]byte(s)), "[]"), " ", ",")
}

func TestProsodyExportsNoFormula(t *testing.T) {
	m := exportFromSnikket(t, "unused.db", "return {};")
	const format = `return { { jid = "push.example.net"; resource = "=2+3"; node = "%s";
	options = { name = "x"; attr = { xmlns = "jabber:x:data" };
		{ name = "field"; attr = { var = "secret" }; { name = "value"; attr = {}; %q } } } } };`
	for i, node := range chosenNodes {
		var escaped string
		for _, b := range []byte(node) {
			escaped += fmt.Sprintf(`\%03d`, b)
		}
		file := strings.ReplaceAll(chosenUser(i), "+", "%2b") + ".dat"
		write(t, filepath.Join(m.dir, "example%2ecom", "cloud_notify", file),
			fmt.Sprintf(format, escaped, chosenSecret))
	}
	m.page("prosodyctl")
	m.checkChosenValues()
}

// writeMnesiaTable writes the file push_session.DAT with the given Erlang terms.
func (m *move) writeMnesiaTable(terms string) {
	write(m.t, filepath.Join(m.dir, "terms"), terms)
	write(m.t, filepath.Join(m.dir, "fill.escript"), `#!/usr/bin/env escript
main(_) ->
    {ok, Rows} = file:consult("terms"),
    {ok, T} = dets:open_file(t, [{file, "push_session.DAT"}, {type, bag}, {keypos, 2}]),
    ok = dets:insert(T, Rows),
    ok = dets:close(T).
`)
	m.shell("escript fill.escript")
}

func TestMnesiaExportsNoFormula(t *testing.T) {
	m := newMove(t, "ejabberd", "/usr/bin/escript")
	const format = `{push_session, {<<%q>>, <<"example.com">>}, {1767, 225600, 0},
	{<<>>, <<"push.example.net">>, <<>>}, <<%s>>,
	{xmlel, <<"x">>, [{<<"xmlns">>, <<"jabber:x:data">>}], [{xmlel, <<"field">>,
		[{<<"var">>, <<"secret">>}], [{xmlel, <<"value">>, [], [{xmlcdata, <<%q>>}]}]}]}}.
`
	var terms string
	for i, node := range chosenNodes {
		terms += fmt.Sprintf(format, chosenUser(i), decimalBytes(node), chosenSecret)
	}
	m.writeMnesiaTable(terms)
	m.page("escript")
	m.checkChosenValues()
}

// writeChosenTable writes the file fill.sql, which creates ejabberd's table.
func (m *move) writeChosenTable() {
	quote := func(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }
	script := "CREATE TABLE push_session " +
		"(username text, timestamp bigint, service text, node text, xml text);\n"
	for i, node := range chosenNodes {
		const format = "INSERT INTO push_session VALUES " +
			"(%s, 1767225600000000, 'push.example.net', %s, %s);\n"
		script += fmt.Sprintf(format, quote(chosenUser(i)), quote(node), quote(chosenForm))
	}
	write(m.t, filepath.Join(m.dir, "fill.sql"), script)
}

func TestSQLiteExportsNoFormula(t *testing.T) {
	m := newMove(t, "sqlite3", "/usr/bin/sqlite3")
	m.writeChosenTable()
	m.shell("sqlite3 ejabberd.db < fill.sql")
	m.page("sqlite3")
	m.checkChosenValues()
}

func TestPostgresExportsNoFormula(t *testing.T) {
	m := newMove(t, "postgresql", "/usr/bin/psql")
	m.env = append(m.env, "DATABASE="+pgtest.New(t, false).URL)
	m.writeChosenTable()
	m.shell(`psql --quiet "$DATABASE" < fill.sql`)
	m.shell(strings.Replace(commandsOf(t, "README.md", "psql --csv"), "ejabberd", `"$DATABASE"`, 1))
	m.checkChosenValues()
}

// Only the column pushstore_format gives ~ a meaning.
func TestUnmarkedValuesStayLiteral(t *testing.T) {
	for _, node := range []string{"~41", "hex:41"} {
		for _, end := range [][2]string{{"", ""}, {",pushstore_format", ","}} {
			file := "account,service,node" + end[0] + "\n" + juliet + ",push.example.net," + node + end[1]
			all, err := readRegistrations([]byte(file))
			require.NoError(t, err)
			require.Len(t, all, 1)
			for _, r := range all {
				assert.Equal(t, node, r.Node)
			}
		}
	}
	for _, end := range []string{"~4,2", "~ff,2", "n1,3"} {
		file := "account,service,node,pushstore_format\n" + juliet + ",push.example.net," + end
		_, err := readRegistrations([]byte(file))
		assert.ErrorContains(t, err, "line 2", end)
	}
}
