//go:build !linux && !darwin

package progress

import "io"

// columns returns 0, because the width of a terminal is unknown on this system.
func columns(io.Writer) int { return 0 }
