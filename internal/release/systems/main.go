// Command systems reports code in the repository's modules that does not
// compile for other systems. It only parses the code and checks its types,
// which takes a fraction of the time of compiling it.
//
//	systems windows darwin linux/386
package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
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
	out, err := exec.Command("go", "work", "edit", "-json").Output()
	if err != nil {
		return fmt.Errorf("go work edit: %w", err)
	}
	var work struct{ Use []struct{ DiskPath string } }
	if err := json.Unmarshal(out, &work); err != nil {
		return err
	}
	var patterns []string
	for _, m := range work.Use {
		// The servers to which these modules belong need not support all
		// systems.
		if !strings.HasPrefix(m.DiskPath, "./hosts/") {
			patterns = append(patterns, m.DiskPath+"/...")
		}
	}
	for _, system := range systems {
		goos, arch, _ := strings.Cut(system, "/")
		cfg := &packages.Config{
			Mode: packages.NeedName | packages.NeedImports | packages.NeedDeps |
				packages.NeedTypes | packages.NeedSyntax | packages.NeedTypesSizes,
			Env: append(os.Environ(), "GOOS="+goos, "GOARCH="+arch, "CGO_ENABLED=0"),
		}
		all, err := packages.Load(cfg, patterns...)
		if err != nil {
			return err
		}
		if n := packages.PrintErrors(all); n > 0 {
			return fmt.Errorf("%d errors for %s", n, system)
		}
		fmt.Printf("%d packages compile for %s\n", len(all), system)
	}
	return nil
}
