package words

import (
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
)

func TestRedact(t *testing.T) {
	secrets := []string{"tiger-lily-secret", "1", "", "k7Qw"}
	messages := []string{"Parting is such\nsweet <sorrow>", "再见了朋友", "hi"}
	for text, want := range map[string]string{
		"Unknown field 'secret'":                           "Unknown field 'secret'",
		"STARTTLS is required by [2001:db8::2]:5269":       "STARTTLS […] required by [2001:db8::2]:5269",
		"TooManyProviderTokenUpdates, this means 410":      "TooManyProviderTokenUpdates, this means 410",
		" two\r\n\tlines\x1b[0m\u202e\xff.":                "two lines [0m .",
		"bad value 'tiger-lily-secret'.":                   "bad value '[…]'.",
		"bad value TIGER-LIL...":                           "bad value […]...",
		"sandbox=1, key=k7Qw":                              "sandbox=[…], key=[…]",
		"not sent: parting is such sweet &lt;sorrow&gt;":   "not sent: […] &lt;[…]&gt;",
		"banned word: sweet":                               "banned word: […]",
		`body "hi"`:                                        `body "[…]"`,
		"无效消息再见了":                                          "无效消息[…]",
		`{"body":"\u518d\u89c1"}`:                          `{"body":"[…]"}`,
		"GET /?body=%E5%86%8D":                             "GET /?body=[…]",
		"no key dGlnZXItbGlseS1zZWNyZXQ= here":             "no key […]= here",
		strings.Repeat("x ", 28) + "tiger-lily-secret end": strings.Repeat("x ", 28) + "[……",
	} {
		assert.Equal(t, want, Redact(text, 60, secrets, messages), text)
	}
}

func FuzzRedact(f *testing.F) {
	f.Add("bad value: ", "tiger-lily", "\n\xff")
	f.Add("İ\u0301", "ȺȺȺȺ", "%41")
	f.Fuzz(func(t *testing.T, before, secret, after string) {
		got := Redact(before+secret+after, 200, []string{secret}, nil)
		assert.True(t, utf8.ValidString(got))
		assert.LessOrEqual(t, len(got), 200+len("…"))
		assert.False(t, strings.ContainsFunc(got, func(r rune) bool { return !unicode.IsPrint(r) }))
		if len(secret) >= secretRun && secret == oneLine(secret) &&
			!strings.ContainsAny(secret, "[…]") {
			assert.NotContains(t, got, secret)
		}
	})
}
