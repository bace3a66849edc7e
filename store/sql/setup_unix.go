//go:build unix

package sqlstore

import (
	"errors"
	"io/fs"
	"syscall"
)

// isReadOnlyFile reports whether a file exists that this user may not write to.
// It does not open the file, because closing it would end SQLite's locks.
func isReadOnlyFile(name string) bool {
	const mayWrite = 2 // W_OK in access(2)
	return errors.Is(syscall.Access(name, mayWrite), fs.ErrPermission)
}
