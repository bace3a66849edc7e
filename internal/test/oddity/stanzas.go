package oddity

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/shapes"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/internal/wire/stanzaxml"
)

// This file makes the odd stanzas. It takes those of the scenarios, adds
// elements of package shapes, and replaces their values.

var (
	// stamps are near the limits of JSON, of Unix times and of time.Duration.
	stamps = []string{
		"0000-01-01T00:00:00+01:00", "2000-01-01T00:00:00+24:00", "9999-12-31T23:59:59-01:00",
		"0002-01-01T00:00:00+23:59", "1677-09-21T00:12:43Z", "1969-12-31T23:59:59.999999999Z",
		"2000-01-01T00:00:00-23:60", "2106-02-07T06:28:16Z", "2262-04-12T00:00:00Z",
	}
	numbers = []string{"0", "-1", "1", "3", "1e9", "2147483647", "18446744073709551616"}
	// pieces are escaped or refused by JSON, XML, HTTP or SQL, or mean
	// something in a text.
	pieces = []string{
		"a", "é", "😀", "<", "&", `"`, "'", `\`, "%", " ", "\r\n", "\x7f", "\u2028", "\ufffd",
		"\u0301", "İ", "\ufdfa", "/", "@", "> ", "https://", `\u0000`, "juliet ",
	}
	// sizes are near the limits of the library and of the vendors, in bytes.
	sizes = []int{0, 8, 32, 64, 256, 257, 1023, 2048, 2847, 4096, 16 << 10, 33 << 10}
)

// Stanzas returns the odd stanzas of a seed, in a short list for each user.
// USER stands for her account.
func Stanzas(tb testing.TB, seed int) [][]string {
	d := dice{rand.New(rand.NewPCG(uint64(seed), 0))}
	kinds := scenarioStanzas(tb)
	children := shapeChildren()
	// Calls have the most values that reach a device, so each seed has some.
	long := strings.Repeat(`\`, 1023)
	lists := [][]string{
		calls("tybalt@example.org/a", stamps[seed%len(stamps)]),
		calls(long+"@example.org/"+long, ""),
	}
	for range 10 {
		var list []string
		for range 5 {
			list = append(list, d.stanza(tb, d.pick(d.pick(kinds)), children))
		}
		lists = append(lists, list)
	}
	return lists
}

// calls returns a room's call, a call with its end, and a call that rings on.
func calls(from, stamp string) []string {
	message := func(typ, from, name, space, id string) string {
		return fmt.Sprintf(`<message type="%s" from="%s" to="USER"><%s xmlns="urn:xmpp:%s:0" `+
			`id="%s"/><delay xmlns="urn:xmpp:delay" stamp="%s"/></message>`,
			typ, from, name, space, id, stamp)
	}
	return []string{
		message("groupchat", room+"/tybalt", "invite", "call-invites", "c1"),
		message("chat", from, "propose", "jingle-message", "c2"),
		message("chat", from, "retract", "jingle-message", "c2"),
		message("chat", from, "propose", "jingle-message", "c3"),
	}
}

// scenarioStanzas returns the stanzas that others send in the scenarios. They
// are grouped by their kind, so that a rare kind is chosen as often as a text.
func scenarioStanzas(tb testing.TB) (kinds [][]string) {
	pattern := filepath.Join(testenv.Root(tb), "internal/test/rules/testdata/rules/*/*.txt")
	files, err := filepath.Glob(pattern)
	require.NoError(tb, err)
	definition := regexp.MustCompile(`(?m)^stanza \S+ (<.*>)`)
	byKind := make(map[string][]string)
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(tb, err)
		for _, match := range definition.FindAllSubmatch(text, -1) {
			st, err := push.ParseStanza("", match[1])
			if err == nil && st.From != "" && !strings.HasPrefix(st.From, "user") {
				kind := fmt.Sprint(st.Kind, st.Type == push.MessageGroupchat, st.Content)
				byKind[kind] = append(byKind[kind], string(match[1]))
			}
		}
	}
	for _, kind := range slices.Sorted(maps.Keys(byKind)) {
		kinds = append(kinds, byKind[kind])
	}
	return kinds
}

// shapeChildren returns each element of a message that a parser reads.
func shapeChildren() (children []string) {
	for _, shape := range shapes.Shapes() {
		e, err := stanzaxml.ParseElement([]byte(shape.Text(10)))
		if err != nil || e.Attr("type") != "chat" {
			continue
		}
		for _, child := range e.Children() {
			children = append(children, string(child.Append(nil)))
		}
	}
	return children
}

type dice struct{ *rand.Rand }

func (d dice) pick[T any](list []T) T { return list[d.IntN(len(list))] }

// stanza returns the stanza base with a delay, some of the given children, and
// odd values.
func (d dice) stanza(tb testing.TB, base string, children []string) string {
	parse := func(text string) *stanzaxml.Element {
		e, err := stanzaxml.ParseElement([]byte(text))
		require.NoError(tb, err)
		return e
	}
	e := parse(base)
	e.SetAttr("id", "odd")
	e.Add(parse(`<delay xmlns="urn:xmpp:delay" stamp="` + d.pick(stamps) + `"/>`))
	for range d.IntN(3) {
		e.Add(parse(d.pick(children)))
	}
	d.spoil(e)
	return string(e.Append(nil))
}

// spoil replaces about half of the attributes and texts in e. It keeps those
// that decide what the stanza is and who gets it.
func (d dice) spoil(e *stanzaxml.Element) {
	for i := range e.Attrs {
		if d.IntN(2) == 0 {
			continue
		}
		switch a := &e.Attrs[i]; a.Name.Local {
		case "type", "action", "node", "for", "to", "by", "code", "stamp":
		case "start", "end":
			a.Value = d.pick(numbers)
		case "from", "jid":
			a.Value = d.address(a.Value)
		default:
			a.Value = d.text(d.pick(sizes))
		}
	}
	for i, node := range e.Nodes {
		if node.Element != nil {
			d.spoil(node.Element)
		} else if d.IntN(2) == 0 {
			e.Nodes[i].Chars = d.text(d.pick(sizes))
		}
	}
}

// text returns one piece, repeated up to size bytes.
func (d dice) text(size int) string {
	piece := d.pick(pieces)
	return strings.Repeat(piece, size/len(piece))
}

// address gives an address the longest resource, and sometimes the longest
// local part.
func (d dice) address(old string) string {
	bare, _, _ := strings.Cut(old, "/")
	if d.IntN(3) == 0 {
		bare = d.text(1023) + "@example.net"
	}
	return bare + "/" + d.text(1023)
}
