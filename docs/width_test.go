package docs

import (
	"os"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

// TestWidth checks that comments are wrapped at 80 columns, and the code of
// tests at 100. For other code, the gate has a linter. A tab has four columns.
// Comments that are indented, the output of examples, and lines with a string
// may be wider. So may a few other lines, for the rows of tables.
func TestWidth(t *testing.T) {
	lines := 0
	wide := make(map[string]int) // by file
	total := 0
	for _, name := range goFiles(t) {
		if strings.HasSuffix(name, "example_test.go") {
			continue
		}
		data, err := os.ReadFile(name)
		require.NoError(t, err)
		for i, line := range strings.Split(string(data), "\n") {
			width := utf8.RuneCountInString(strings.ReplaceAll(line, "\t", "    "))
			text, comment := strings.CutPrefix(strings.TrimLeft(line, "\t"), "// ")
			switch {
			case !comment && strings.HasSuffix(name, "_test.go"):
				lines++
				if width > 100 && !strings.ContainsAny(line, "\"`") {
					wide[name]++
					total++
				}
			case comment && width > 80 && text[0] != ' ' && strings.Contains(text, " "):
				t.Errorf("%s:%d: the comment has %d columns; wrap it at 80", name, i+1, width)
			}
		}
	}
	if total > lines/1000 {
		t.Errorf("more than one in 1,000 lines of tests is wider than 100 columns: %v", wide)
	}
}
