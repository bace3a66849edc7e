package sqlstore

import (
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
)

// state is an error of a PostgreSQL driver with the given SQLSTATE.
type state string

func (s state) Error() string    { return "ERROR (SQLSTATE " + string(s) + ")" }
func (s state) SQLState() string { return string(s) }

func TestIsTransient(t *testing.T) {
	reset := &net.OpError{Op: "read", Err: os.NewSyscallError("read", syscall.ECONNRESET)}
	for _, c := range []struct {
		err       error
		transient bool // whether the error is transient before a commit, and during it
		committed bool
	}{
		{state("40001"), true, true}, // serialization failure: nothing was committed
		{state("40P01"), true, true},
		{state("55P03"), true, true},
		{state("57P01"), true, false},
		{state("57P02"), true, false},
		{state("57P03"), true, false},
		{state("57P05"), true, false},
		{state("25P03"), true, false},
		{state("25006"), true, true}, // the server is a standby
		{driver.ErrBadConn, true, false},
		{state("23505"), false, false},
		{state("53100"), false, false}, // disk full
		{io.ErrUnexpectedEOF, true, false},
		{errors.New("conn closed"), true, false},
		{reset, true, false},
		{syscall.EPIPE, true, false},
		{syscall.Errno(10053), true, false}, // Windows has aborted the connection
		{syscall.Errno(10054), true, false}, // a reset on Windows
		{syscall.ECONNREFUSED, false, false},
		{errors.New("database is locked (5) (SQLITE_BUSY)"), true, true},
		{errors.New("database table is locked: push_registrations (6)"), true, true},
		{errors.New("database or disk is full (13)"), false, false},
		{errAccountLocked, true, true},
	} {
		if got := isTransient(fmt.Errorf("wrapped: %w", c.err)); got != c.transient {
			t.Errorf("isTransient(%v) = %v, want %v", c.err, got, c.transient)
		}
		if got := isTransient(fmt.Errorf("wrapped: %w", commitError{c.err})); got != c.committed {
			t.Errorf("isTransient(%v of a commit) = %v, want %v", c.err, got, c.committed)
		}
	}
}
