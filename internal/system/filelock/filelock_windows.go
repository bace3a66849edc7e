package filelock

import (
	"errors"
	"os"
	"syscall"
	"unsafe"
)

var lockFileEx = syscall.NewLazyDLL("kernel32.dll").NewProc("LockFileEx")

const (
	// LOCKFILE_FAIL_IMMEDIATELY, LOCKFILE_EXCLUSIVE_LOCK (fileapi.h).
	failImmediately, exclusive = 1, 2
	errorLockViolation         = syscall.Errno(33) // winerror.h
)

// Try locks a file until the process ends. It returns false if another process
// has locked the file. If the file system does not support locks, Try returns
// true without locking the file.
func Try(f *os.File) (bool, error) {
	var at syscall.Overlapped // the position of the locked byte: the first one of the file
	ok, _, err := lockFileEx.Call(f.Fd(), failImmediately|exclusive, 0, 1, 0,
		uintptr(unsafe.Pointer(&at)))
	switch {
	case ok != 0, errors.Is(err, errors.ErrUnsupported):
		return true, nil
	case errors.Is(err, errorLockViolation), errors.Is(err, syscall.ERROR_IO_PENDING):
		return false, nil
	default:
		return false, err
	}
}

// Close unlocks and closes a file.
func Close(f *os.File) error { return f.Close() }
