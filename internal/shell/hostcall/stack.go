package hostcall

// GrowStack makes the stack of a new goroutine as large as a decision of the
// Engine needs it. Otherwise the runtime would copy the stack several times
// while it is deep, which costs more than the decision.
// BenchmarkHandle/publish=first in internal/test/api measures the effect.
func GrowStack() { useStack(0) }

// useStack has a large frame. It does not take the time to clear the frame if i
// is zero.
//
//go:noinline
func useStack(i int) byte {
	if i == 0 {
		return 0
	}
	var frame [10 << 10]byte
	return frame[i]
}
