// Command systems reports code and tests in the repository's modules that do
// not compile for other systems. It only parses the code and checks its types,
// which takes a fraction of the time of compiling it.
//
//	systems windows darwin linux/386
package main

import (
	"fmt"
	"os"
	"runtime/debug"
	"strings"

	"golang.org/x/tools/go/packages"
)

func main() {
	// Most of the memory stays in use, so frequent collections free little.
	debug.SetGCPercent(400)
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "systems:", err)
		os.Exit(1)
	}
}

func run(systems []string) error {
	for _, system := range systems {
		goos, arch, _ := strings.Cut(system, "/")
		cfg := &packages.Config{
			Mode: packages.NeedName | packages.NeedImports | packages.NeedDeps |
				packages.NeedTypes | packages.NeedSyntax | packages.NeedTypesSizes,
			Env:   append(os.Environ(), "GOOS="+goos, "GOARCH="+arch, "CGO_ENABLED=0"),
			Tests: true,
		}
		all, err := packages.Load(cfg, "work")
		if err != nil {
			return err
		}
		if n := packages.PrintErrors(all); n > 0 {
			return fmt.Errorf("%d errors for %s", n, system)
		}
		fmt.Printf("all packages and their tests compile for %s\n", system)
	}
	return nil
}
