package token

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

const (
	ofApple  = "7c1d0f3a9be24468a1f05c7e93d2b6417f08ce55a3b94d12e6c07a8f4b3d9e21"
	ofGoogle = "dGx3Qk1uUjA:APA91bH-x_7Zr4mKq2Lw9VtYc0Ne5sFhJ8uDi3oPaXgB6"
)

// pastes contains texts that people paste, with the nodes that they mean.
var pastes = map[string]string{
	ofApple:                       ofApple,
	strings.ToUpper(ofApple):      ofApple,
	Masked(ofApple):               ofApple,
	"7c1d0f…9e21":                 ofApple,
	"7c1d0f...9e21":               ofApple,
	"7c1d0f3a9be2...":             ofApple,
	"node=7c1d0f…9e21":            ofApple,
	`node="7c1d0f...9e21",`:       ofApple,
	`{"node":"7c1d0f\u20269e21"}`: ofApple,
	"push.example.net/" + ofApple: ofApple,
	"Device token: " + ofApple:    ofApple,
	"node=" + ofApple:             strings.ToUpper(ofApple),
	ofGoogle:                      ofGoogle,
	"FCM token: " + ofGoogle:      ofGoogle,
	"node=phone":                  "phone",

	"level=WARN account=juliet@example.com node=7c1d0f…9e21 cause=gone":         ofApple,
	"<7c1d0f3a 9be24468 a1f05c7e 93d2b641 7f08ce55 a3b94d12 e6c07a8f 4b3d9e21>": ofApple,
	"{length = 32, bytes = 0x7c1d0f3a 9be24468 ... e6c07a8f 4b3d9e21 }":         ofApple,

	// These are rows of sqlite3, of psql and of an import's file.
	"juliet@example.com|push.example.net|" + ofApple + "|||/phone|1767225600000000000|0": ofApple,
	"juliet|away@irc.example.com|push.example.net|" + ofGoogle:                           ofGoogle,
	" juliet@example.com | push.example.net | " + ofGoogle:                               ofGoogle,
	"2,1767225600,juliet@example.com,push.example.net," + ofApple + ",<x/>":              ofApple,
	`"juliet@example.com";"push.example.net";"` + ofGoogle + `"`:                         ofGoogle,
	ofApple + "|juliet@example.com":                                                      ofApple,
	ofGoogle + "|juliet@example.com":                                                     ofGoogle,
	ofGoogle + "\tjuliet@example.com":                                                    ofGoogle,
}

func TestPastedTokenMeansItsNode(t *testing.T) {
	for text, node := range pastes {
		for _, text := range []string{text, Hide(text), Mask(text)} {
			p := Parse(text)
			assert.True(t, p.Matches(node), text)
			assert.True(t, HasEnds(node, p.Prefix, p.Suffix), text)
			assert.False(t, p.Matches("0"+node[1:]), text)
		}
		assert.NotContains(t, strings.ToLower(Hide(text)), ofApple[24:32], text)
		assert.NotContains(t, Hide(text), ofGoogle[24:32], text)
	}
}

func TestPatternMeansNoOtherNode(t *testing.T) {
	twin := strings.Replace(ofApple, "93d2", "93d3", 1)
	for _, text := range []string{twin, Masked(twin), ofApple[:20], "", "…", "7…1", "node="} {
		assert.False(t, Parse(text).Matches(ofApple), text)
	}
}

func TestHideLeavesNames(t *testing.T) {
	for _, text := range []string{
		"Juliet.Capulet1597OfVerona@example.com 14:02", "eu1.prod.push.example.net",
		"cancel/internal-server-error", "juliet 2026-01-31 14:02", Short(ofApple),
		"JulietCapulet1597OfVerona|away%irc.example.net@irc.example.com",
		"juliet@example.com/0b7f4c1e-52d9-4a63-9e08-c3a1d6f27b45",
	} {
		assert.Equal(t, text, Hide(text))
	}
}

func TestHideFindsTokenAtAnyJoint(t *testing.T) {
	for _, joint := range strings.Split(`|,;:/&"'<>( `, "") {
		for _, node := range []string{ofApple, ofGoogle} {
			assert.NotContains(t, Hide("juliet@example.com"+joint+node), node[24:32], joint)
			assert.NotContains(t, Hide(node+joint+"juliet@example.com"), node[24:32], joint)
		}
	}
}

// A short token, a bar and a JID have the form of an address from IRC.
func TestHideFindsTokenOfAnyLengthInRow(t *testing.T) {
	for n := maxWhole + 1; n <= len(ofGoogle); n++ {
		node := ofGoogle[:n]
		for _, row := range []string{
			node + "|juliet@example.com", node + "||juliet@example.com|phone",
			"phone|" + node + "|juliet@example.com", "juliet@example.com|" + node,
		} {
			assert.Equal(t, Short(node), Hide(row), row)
		}
	}
}

// Only a resource that is no longer than a UUID stays.
func TestHideFindsTokenInPlaceOfResource(t *testing.T) {
	for n := 37; n <= len(ofApple); n++ {
		assert.NotContains(t, Hide("juliet@example.com/"+ofApple[:n]), ofApple[24:32], n)
	}
}

func TestFindAddress(t *testing.T) {
	const juliet = "juliet@example.com"
	for text, want := range map[string]string{
		"account=" + juliet: juliet,
		`level=WARN account="` + juliet + `" cause=gone`: juliet,
		"Ask " + juliet + ".":                            juliet,
		juliet + "/phone, please":                        juliet,
		juliet + "|push.example.net|phone":               juliet,
		"2|1767225600|" + juliet:                         juliet,
		"juliet|away@irc.example.com,":                   "juliet|away@irc.example.com",
		"jülchen@bücher.example;":                        "jülchen@bücher.example",
		"juliet @example.com":                            "",
		"juliet@":                                        "",
	} {
		assert.Equal(t, want, FindAddress(text), text)
	}
}

func FuzzParse(f *testing.F) {
	for text := range pastes {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		Parse(text).Matches(ofApple)
		hidden := Hide(text)
		assert.Empty(t, findToken(hidden), hidden)
	})
}
