package main

import (
	"flag"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func Example() {
	main()
	// Output:
	// ring phone through push.example.net
	// why: message stored offline
}

// TestArguments runs main in another process, with an argument.
func TestArguments(t *testing.T) {
	if flag.NArg() > 0 {
		main()
		return
	}
	out, err := exec.Command(os.Args[0], "-test.run=^TestArguments$", "extra").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "takes no arguments") {
		t.Errorf("the argument was not refused: %v\n%s", err, out)
	}
}
