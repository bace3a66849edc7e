package docs

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf8"
)

// TestWidth checks that comments are wrapped at 80 columns, and that few lines
// of code are wider than 100. A tab has four columns. Comments that are
// indented, such as tables, and the output of examples may be wider.
func TestWidth(t *testing.T) {
	lines, wide := 0, 0
	err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			if name := d.Name(); name == "testdata" || name == "node_modules" || name == ".git" {
				return fs.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "example_test.go") {
			return nil
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		for i, line := range strings.Split(string(data), "\n") {
			width := utf8.RuneCountInString(strings.ReplaceAll(line, "\t", "    "))
			text, comment := strings.CutPrefix(strings.TrimLeft(line, "\t"), "// ")
			switch {
			case !comment && !strings.HasSuffix(path, "_test.go"):
				lines++
				if width > 100 {
					wide++
				}
			case comment && width > 80 && text[0] != ' ' && strings.Contains(text, " "):
				t.Errorf("%s:%d: the comment has %d columns; wrap it at 80", path, i+1, width)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if wide*50 > lines {
		t.Errorf("%d of %d lines of code are wider than 100 columns, which is more than 2 %%",
			wide, lines)
	}
}
