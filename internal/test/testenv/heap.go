package testenv

import "runtime"

// Heap returns the number of bytes that the process uses on the heap.
func Heap() int {
	runtime.GC()
	runtime.GC() // pools release their memory in the second collection
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}
