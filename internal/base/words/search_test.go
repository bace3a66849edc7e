package words

import (
	"fmt"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"golang.org/x/text/unicode/norm"
)

func TestHas(t *testing.T) {
	for _, c := range []struct {
		word, text string
		want       bool
	}{
		{"juliet", "juliet", true},
		{"juliet", "hi juliet!", true},
		{"juliet", "hi Juliet, JULIET", true},
		{"Juliet", "juliet: come", true},
		{"juliet", "@juliet", true},
		{"juliet", "(juliet)", true},
		{"juliet", "juliet's", true},
		{"juliet", "julietta", false},
		{"juliet", "myjuliet", false},
		{"juliet", "my_juliet", false},
		{"juliet", "juliet2", false},
		{"juliet", "julieta juliet", true},
		{"juliet", "juliett\u0301 and juliet\u0301", false},
		{"juliet", "", false},
		{"", "hi", false},
		{" ", "hi you", false},
		{"juliet capulet", "hi Juliet Capulet", true},
		{"juliet capulet", "hi Juliet", false},
		{"[juliet]", "hi [Juliet]", true},
		{"[juliet]", "hi[juliet]ho", true},
		{"c++", "c++ is", true},
		// other scripts
		{"Ürsula", "hallo üRSULA", true},
		{"ursula", "hallo ürsula", false},
		{"Джульетта", "привет, джульетта", true},
		{"Джульетта", "привет, джульеттам", false},
		{"Σας", "ΣΑΣ", true},
		{"小明", "你好小明吗", true},
		{"さくら", "さくらさん", true},
		{"カナ", "カナチャン", true},
		{"민수", "민수님 전화 주세요", true},
		{"juliet", "juliet님", true},
		{"ராமு", "ராமுவுக்கு", true},
		{"রাম", "রামের", true},
		{"أحمد", "قل لأحمد", true},
		{"mika", "kerro Mikalle", true},
		{"Péter", "szólj Péternek!", true},
		{"Иван", "скажи Ивану", true},
		{"Ann", "Annual", false},
		{"Mark", "Market opens at nine", false},
		{"Chris", "Merry Christmas", false},
		{"Julia", "Julian: hi", false},
		{"Марк", "Маркетинг", false},
		{"Марк", "маркер", false},
		{"علي", "السلام عليكم", false},
		{"राम", "आराम", false},
		{"민수", "민수야", true},
		{"민수", "민수님께서", true},
		{"ケン", "ケンさん", true},
		{"Иван", "с Иваном", true},
		{"דני", "תגיד לדני", true},
		// other affixes, and names that are too short for one
		{"민수", "국민수", false},
		{"지은", "지은이름", false},
		{"날", "날씨", false},
		{"リン", "リンクを送ります", false},
		{"リン", "プリンを食べた", false},
		{"リン", "グリーンとダーリン", false},
		{"Максим", "Максимум десять минут", false},
		{"Иван", "Иванов", false},
		{"Марк", "Маркер", false},
		{"Марк", "почтовая марка", false},
		{"Ким", "Кима", false},
		{"שי", "נתראה ביום שישי", false},
		{"בן", "יין לבן", false},
		{"עמית", "חד פעמית", false},
		{"حسن", "الحسن", false},
		{"राम", "रामायण", false},
		{"أحمد", "https://example.com/لأحمد", false},
		{"Mark", "Mark2", false},
		{"小明", "你好@小明", true},
		{"小明", "小明，https://example.com", true},
		{"小明", "看https://example.com吧小明", true},
		{"小明", "https://example.com/小明", false},
		{"K", "\u212a is Kelvin", true},
		{"😀", "hi😀", true},
		// blocks of code
		{"juliet", "It says:\n```\nlogin of juliet failed\n```", false},
		{"juliet", "```log\r\njuliet\r\n```\r\nhm", false},
		{"juliet", "```\na\n```\njuliet?\n```\nb\n```", true},
		{"juliet", "```\na\n``` juliet?", true},
		{"juliet", "```\njuliet", true},
		{"juliet", "```a```\njuliet?\n```b```", true},
		{"juliet", "see ```\na\n```\njuliet?\n```\nb ```", true},
		// quoted lines, links and addresses
		{"juliet", "> juliet said\nno", false},
		{"juliet", "> romeo said\njuliet?", true},
		{"juliet", ">juliet\r\n> juliet\r\nhm", false},
		{"juliet", "https://example.com/juliet", false},
		{"juliet", "see https://juliet.example juliet", true},
		{"juliet", "(www.juliet.example)", false},
		{"juliet", "xmpp:juliet", false},
		{"juliet", "XMPP:juliet", false},
		{"juliet", "mailto:juliet", false},
		{"juliet", "juliet@example.com", false},
		{"juliet", "juliet.capulet@example.com", false},
		{"juliet", "nurse@juliet.example", false},
		{"juliet", "juliet@ home", true},
		{"juliet", "a@b juliet", true},
		{"juliet", "romeo/@juliet", true},
		{"juliet", "juliet, write to a@b.example", true},
		{"juliet", "juliet write to a@b.example", true},
		{"juliet", "juliet...@!", true},
		{"juliet", "juliet.x@!", true},
		{"juliet", "romeos", false},
		{"juliet", "juliet\u20dd", false},
		{"geo", "geo: come here", true}, // a scheme alone is not a link
		{"geo", "geo:1,2", false},
		// characters that can and cannot be part of a word
		{"juliet", "ajuliet zjuliet 0juliet 9juliet Ajuliet Zjuliet _juliet", false},
		{"juliet", "julieta julietz juliet0 juliet9 julietA julietZ juliet_", false},
		{"juliet", "{juliet`", true},
		{"juliet", "juliet\u203fx julieté juliet٣ juliet\u0903", false},
		{"juliet", "juliet\xff", true},
		{"juliet", "你好juliet吗", true},
		{"小明", "小王", false},
		{"c+", "c+\u0301", false},
		{"c+", "c+\u0903", false},
		{"😀", "😀\u200d👩", false},
		// only letters have upper and lower case
		{"az", "AZ", true},
		{"[x", "{x", false},
		{"`x", "@x", false},
		{"\u212a", "K is Kelvin", true},
		// an accent can be a character of its own
		{"Zo\u00eb", "ZOE\u0308: hi", true},
		{"E\u0301mile", "hi \u00e9mile", true},
		{"Vi\u1ec7t", "Vie\u0323\u0302t", true},
		{"Vi\u00eat", "Vi\u1ec7t", false},
		{"Zo\u00eb", "Zoe", false},
		{"Zoe", "Zo\u00eb Zoe\u0308", false},
		{"\uc218", "\uc219", false},
		// limits
		{strings.Repeat("n", 256), "hi " + strings.Repeat("N", 256), true},
		{strings.Repeat("n", 257), "hi " + strings.Repeat("n", 257), false},
		{"juliet", strings.Repeat(" ", 2048-6) + "juliet", true},
		{"juliet", strings.Repeat(" ", 2048-5) + "juliet", false},
		{"juliet", "juliet" + strings.Repeat(" ", 4096), true},
	} {
		assert.Equal(t, c.want, Has(c.text, c.word), "%q in %q", c.word, c.text)
	}
}

// FuzzHas checks that Has finds a word between spaces, and never finds a word
// that is not part of the text.
func FuzzHas(f *testing.F) {
	f.Add("juliet", "hi juliet!")
	f.Add("小明", "> 你好小明吗\nhttps://小明")
	f.Add("a\u0301", "a\u0301 b")
	f.Fuzz(func(t *testing.T, word, text string) {
		if Has(text, word) {
			assert.Contains(t, fold(text), fold(strings.TrimSpace(word)))
		}
		if trimmed := strings.TrimSpace(word); trimmed != "" && len(trimmed) <= 256 &&
			!strings.ContainsAny(trimmed, ":@>\n") && utf8.ValidString(word) &&
			!strings.HasPrefix(strings.ToLower(trimmed), "www.") &&
			// A mark would change the space before it.
			!unicode.IsMark([]rune(trimmed)[0]) && []rune(trimmed)[0] != '\u200d' {
			assert.True(t, Has("so "+trimmed+" is", word), "%q", trimmed)
		}
	})
}

// fold returns the same text for letters that differ only in case.
func fold(s string) string { return strings.ToUpper(strings.ToLower(strings.ToUpper(s))) }

// BenchmarkHas measures a text with the maximum length that does not contain
// the word.
func BenchmarkHas(b *testing.B) {
	for _, text := range []string{
		"But soft, what light through yonder window breaks. ", "juliets ",
	} {
		long := strings.Repeat(text, MaxText/len(text))
		b.Run(fmt.Sprintf("bytes=%d/alike=%v", len(long), strings.Contains(text, "juliet")),
			func(b *testing.B) {
				b.ReportAllocs()
				for b.Loop() {
					if Has(long, "juliet") {
						b.Fatal("Has found a word that the text does not contain")
					}
				}
			})
	}
}

// TestAppendParts compares the result for each character with package norm.
func TestAppendParts(t *testing.T) {
	for r := range rune(0x30000) { // the later planes have no decompositions
		parts := appendParts(nil, r)
		if want := norm.NFD.String(string(r)); string(parts) != want || len(parts) > maxParts {
			t.Fatalf("the parts of %U are %U, want %U", r, parts, []rune(want))
		}
	}
}

func TestHasAllocatesNothing(t *testing.T) {
	assert.Zero(t, testing.AllocsPerRun(10, func() {
		Has("Zoe\u0301, \u00e9t\u00e9, \ubbfc\uc218", "Zo\u00eb")
	}))
}
