package words

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestCut(t *testing.T) {
	for _, c := range []struct {
		s    string
		n    int
		want string
	}{{"abc", 3, "abc"}, {"abcd", 3, "abc…"}, {"aäb", 3, "aäb"[:3] + "…"}, {"aäb", 2, "a…"},
		{"äb", 1, "…"}, {"\x80\x80\x80", 2, "…"}} {
		assert.Equal(t, c.want, Cut(c.s, c.n), "%q", c.s)
	}
}

func TestAnswer(t *testing.T) {
	for text, want := range map[string]string{
		"> Where?\n> When?\nHere":       "Here",
		">> Who?\r\n>\r\n> I\r\n\r\nNo": "No",
		"> Where?\nHere\n> When?\nNow":  "Here\n> When?\nNow",
		"> Who?\n > Juliet\nYes":        " > Juliet\nYes", // Has finds this name
		"> Sorry\n>_<":                  ">_<",
	} {
		assert.Equal(t, want, Answer(text))
		assert.Equal(t, want, Answer(want))
	}
	for _, text := range []string{"", ">", "> All is well\n \n", ">_<\nSorry", "Yes\n> Well?"} {
		assert.Equal(t, text, Answer(text))
	}
}
