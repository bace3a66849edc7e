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
