package addr

import (
	"strings"
	"testing"
	"unicode"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"mellium.im/xmpp/jid"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestIsPrepared compares isPrepared with the result of jid.Parse, for
// addresses that contain each byte.
func TestIsPrepared(t *testing.T) {
	const letters, digits = "abcdefghijklmnopqrstuvwxyz", "0123456789"
	wants := map[string]bool{
		"": false, "a": true, "example.com": true, "juliet@example.com": true,
		"juliet@example.com/balcony": true, "example.com/a@b/c": true,
		"@example.com": false, "juliet@": false, "juliet@/x": false, "/x": false,
		"example.com/": false, "juliet@example.com/": false, "a@b@c": false,
		".a": false, "-a": false, "a.": false, "a-": false, "a..b": false, "a--b": false,
		"a-.b": false, "a.-b": false, "a-b.c-d": true,
		"a/b..c--d-": true, ".-a--.-@example.com": true,
		"a/" + strings.Repeat("x", 1021): true, "a/" + strings.Repeat("x", 1022): false,
	}
	for b := range 256 {
		c := string([]byte{byte(b)})
		is := func(set string) bool { return strings.Contains(set, c) }
		wants["x"+c+"x@example.com"] = is(letters + digits +
			"!#$%()*+,-.;=?[\\]^_`{|}~/") // x/x@example.com is a domain with a resource
		wants["x"+c+"x.example.com"] = is(letters + digits + ".-@/")
		wants["example.com/x"+c+"x"] = b >= ' ' && b < 0x7f
	}
	for s, want := range wants {
		require.Equal(t, want, isPrepared(s), "%q", s)
		j, err := jid.Parse(s)
		if want {
			require.NoError(t, err, s)
			require.Equal(t, s, j.String())
		}
		if p, err2 := Prepared(s); s != "" {
			require.Equal(t, err == nil, err2 == nil, "%q", s)
			if err == nil {
				require.Equal(t, j.String(), p)
			}
		}
	}
	// The prepared forms of these addresses would change if they were prepared
	// again.
	for _, s := range []string{"a..", "u@a...", "u@A../r"} {
		p, err := Prepared(s)
		require.ErrorContains(t, err, "is not a JID", "%q", s)
		require.Empty(t, p)
	}
	// Text that XML does not allow is not an address.
	for _, s := range []string{"a@x/\x01", "a@x/\xff", "a@x/\ufffe", "a\ufffe@x", "a@x/\x7f"} {
		p, err := Prepared(s)
		assert.Error(t, err, "%q", s)
		assert.Empty(t, p)
	}
}

// TestPreparedLetters puts each letter that is accepted without the parser into
// each part of an address, alone and next to another one. The parser must not
// change any.
func TestPreparedLetters(t *testing.T) {
	testenv.Slow(t)
	step := 1
	if testing.Short() {
		step = 7
	}
	letters := 0
	for r := rune(0x80); r <= unicode.MaxRune; r += rune(step) {
		c := string(r)
		for _, s := range [...]string{
			"x" + c + "@a", c + c + "@a", "x" + c + ".a", c + c, "a/x" + c, "a/" + c + c + " ",
		} {
			if !isPrepared(s) {
				continue
			}
			letters++
			j, err := jid.Parse(s)
			require.NoError(t, err, "%q", s)
			require.Equal(t, s, j.String())
		}
	}
	require.Greater(t, letters, 6*30_000/step)
	for _, s := range []string{
		"jürgen@bücher.example/Jürgens Telefon", "żółć@example.com", "юлия@пример.example/Балкон",
		"ジュリエット@例え.example",
	} {
		require.True(t, isPrepared(s), s)
	}
}

// TestNewerResource checks a character of Unicode 16, and one that no version
// has assigned. Only a resource is kept as it is.
func TestNewerResource(t *testing.T) {
	for _, c := range []string{"\U0001FAE9", "\U000E0FFF"} {
		p, err := Prepared("Romeo@Example.NET/Phone/" + c)
		require.NoError(t, err)
		assert.Equal(t, "romeo@example.net/Phone/"+c, p)
		assert.Equal(t, p, Spelled(p))
		for _, s := range []string{
			c + "@example.net/" + c, "/" + c, "a/\n" + c, "a/" + strings.Repeat(c, 256),
		} {
			_, err := Prepared(s)
			assert.Error(t, err, "%q", s)
		}
	}
}

func TestRouted(t *testing.T) {
	for s, want := range map[string]string{
		"Romeo♥@Example.NET/A": "romeo♥@example.net/A", "♥@example.net": "♥@example.net",
		"romeo@my_host.example": "romeo@my_host.example", "ab--c.example/x": "ab--c.example/x",
		"Romeo@example.net": "romeo@example.net",
		// No server routes these.
		"♥ @a": "", "♥'@a": "", "♥@a@b": "", "@a_b": "", "♥@": "", "♥@a..b": "", "♥@a/": "",
		"♥@a:1": "", "♥\xff@a": "",
	} {
		got, err := Routed(s)
		assert.Equal(t, want, got, s)
		assert.Equal(t, want == "", err != nil, s)
		if want != "" {
			assert.Equal(t, want, Spelled(s))
		}
	}
}

func TestBareResourceDomain(t *testing.T) {
	for s, want := range map[string][3]string{
		"juliet@example.com":            {"juliet@example.com", "", "example.com"},
		"example.com":                   {"example.com", "", "example.com"},
		"juliet@example.com/balcony":    {"juliet@example.com", "balcony", "example.com"},
		"juliet@example.com/by/the/way": {"juliet@example.com", "by/the/way", "example.com"},
	} {
		assert.Equal(t, want, [3]string{Bare(s), Resource(s), Domain(Bare(s))})
	}
}
