package progress

import (
	"bufio"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestNarrowTerminal writes to the master of a pseudoterminal, which echoes the
// text. The user makes the window narrower twice.
func TestNarrowTerminal(t *testing.T) {
	terminal, err := os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		testenv.Missing(t, "no pseudoterminal: %v", err)
	}
	defer terminal.Close()
	resize := func(columns uint16) {
		size := [4]uint16{24, columns}
		_, _, errno := syscall.Syscall(syscall.SYS_IOCTL, terminal.Fd(), syscall.TIOCSWINSZ,
			uintptr(unsafe.Pointer(&size)))
		require.Zero(t, errno)
	}
	synctest.Test(t, func(*testing.T) {
		l := New(terminal, "row")
		l.Begin("importing")
		l.Add(1000)
		for _, columns := range []uint16{80, 20} {
			resize(columns)
			synctest.Sleep(time.Second)
		}
		resize(10)
		l.End()
	})
	_, err = terminal.WriteString("$")
	require.NoError(t, err)
	echo, err := bufio.NewReader(terminal).ReadString('$')
	require.NoError(t, err)
	want := []string{"", "importing: 1000 rows read, 1s", "importing: 1000 r", "         ", "$"}
	assert.Equal(t, want, strings.Split(echo, "\r\n"), "the echo of CR is CR LF")
}
