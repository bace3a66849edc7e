//go:build !(linux || darwin || freebsd || netbsd || openbsd || dragonfly || windows)

package filelock

import "os"

// Try returns true without locking the file, because this system does not
// support locks.
func Try(*os.File) (bool, error) { return true, nil }

// Close unlocks and closes a file.
func Close(f *os.File) error { return f.Close() }
