//go:build linux || darwin

package progress

import (
	"io"
	"os"
	"syscall"
	"unsafe"
)

// columns returns the current width of a terminal, or 0 if it is unknown.
func columns(terminal io.Writer) int {
	f, ok := terminal.(*os.File)
	if !ok {
		return 0
	}
	var size struct{ rows, columns, _, _ uint16 } // struct winsize in ioctl_tty(2)
	_, _, errno := syscall.Syscall(syscall.SYS_IOCTL, f.Fd(), syscall.TIOCGWINSZ,
		uintptr(unsafe.Pointer(&size)))
	if errno != 0 {
		return 0
	}
	return int(size.columns)
}
