package docs

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// command is a command that a page tells its reader to run.
type command struct {
	page string
	dir  string // folder in which to run it, relative to docs
	args []string
}

// commands returns the commands in code that begin with go. It removes
// variables before them, quotes, and comments after a #.
func commands(t *testing.T, page string) (cs []command) {
	t.Helper()
	b, err := os.ReadFile(page)
	require.NoError(t, err)
	for _, m := range regexp.MustCompile(
		"(?m)(?:^|`)(?:[A-Z_]+=\\S+ )*(go (?:run|test|vet|generate|doc) [^`\n#]*)").FindAllStringSubmatch(
		string(b), -1) {
		args := strings.Fields(strings.NewReplacer("'", "", `"`,
			"").Replace(strings.Split(m[1], " | ")[0]))
		cs = append(cs, command{page, filepath.Dir(page), args})
	}
	return cs
}

// TestCommands checks each go command on a page without running it. The
// packages must exist, a test or benchmark must match, and the programs of this
// repository must have the flags.
func TestCommands(t *testing.T) {
	testenv.Slow(t)
	functions := make(map[string][]string) // by kind, such as Test or Benchmark
	err := filepath.WalkDir("..", func(path string, d os.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		b, err := os.ReadFile(path)
		for _, m := range regexp.MustCompile(
			`(?m)^func (Test|Fuzz|Benchmark|Example)(\w*)\(`).FindAllStringSubmatch(string(b), -1) {
			functions[m[1]] = append(functions[m[1]], m[1]+m[2])
		}
		return err
	})
	require.NoError(t, err)
	matches := func(pattern string, kinds ...string) bool {
		first, _, _ := strings.Cut(pattern, "/")
		re, err := regexp.Compile(first)
		return err == nil && slices.ContainsFunc(kinds, func(k string) bool {
			return slices.ContainsFunc(functions[k], re.MatchString)
		})
	}
	pages, err := filepath.Glob("*.md")
	require.NoError(t, err)
	total := 0
	for _, page := range append(pages, readmes...) {
		for _, c := range commands(t, page) {
			total++
			if filepath.Dir(page) == "." {
				c.dir = ".." // commands on pages in docs/ run in the root folder
			}
			line := strings.Join(c.args, " ")
			// If the folder is neither the root folder nor that of the page,
			// the page names it in its text.
			there := func(path string) bool {
				return slices.ContainsFunc([]string{
					c.dir, "..", "../cluster/jetstream", "../store/sql",
				}, func(dir string) bool {
					_, err := os.Stat(filepath.Join(dir, strings.TrimSuffix(path, "/...")))
					return err == nil
				})
			}
			for i, a := range c.args[2:] {
				next := ""
				if i+3 < len(c.args) {
					next = c.args[i+3]
				}
				switch {
				case strings.HasPrefix(a, "./") && !strings.HasSuffix(a, ".test") && !there(a) &&
					c.args[1] != "doc":
					t.Errorf("%s: %s: %s does not exist", page, line, a)
				case a == "-bench" && next != "." && !matches(next, "Benchmark"):
					t.Errorf("%s: %s: no benchmark matches %s", page, line, next)
				case a == "-run" && next != "^$" && next != "NAME" &&
					!matches(next, "Test", "Fuzz", "Example"):
					t.Errorf("%s: %s: no test matches %s", page, line, next)
				}
			}
			if c.args[1] != "run" {
				continue
			}
			// The program is the first argument that is a folder. Flags after
			// it belong to the program.
			at := slices.IndexFunc(c.args, func(a string) bool {
				return strings.HasPrefix(a, "./")
			})
			if at < 0 {
				continue
			}
			sources, _ := filepath.Glob(filepath.Join(c.dir, c.args[at], "*.go"))
			for _, a := range c.args[at+1:] {
				if !strings.HasPrefix(a, "-") {
					continue
				}
				name, _, _ := strings.Cut(strings.TrimLeft(a, "-"), "=")
				defined := slices.ContainsFunc(sources, func(f string) bool {
					b, _ := os.ReadFile(f)
					return regexp.MustCompile(
						`(?:Var|Bool|Int|String|Duration|Float64|Func)\(\s*(?:&?[\w.]+,\s*)?"` +
							regexp.QuoteMeta(name) + `"`).Match(b)
				})
				if !defined {
					t.Errorf("%s: %s: the program has no flag -%s", page, line, name)
				}
			}
		}
	}
	if total < 20 {
		t.Errorf("found only %d commands, want at least 20", total)
	}
}
