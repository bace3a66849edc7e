package main

import (
	"flag"
	"os"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/assert"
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
	assert.Error(t, err, "%s", out)
	assert.Contains(t, string(out), "takes no arguments")
}
