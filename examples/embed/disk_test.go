//go:build linux

package main

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

func TestFullDisk(t *testing.T) {
	const size = 4 << 20
	disk := t.TempDir()
	if err := syscall.Mount("tmpfs", disk, "tmpfs", 0, "size=4m"); err != nil {
		testenv.Missing(t, "cannot mount tmpfs, which requires root: %v", err)
	}
	defer syscall.Unmount(disk, syscall.MNT_DETACH)
	filler := filepath.Join(disk, "filler")
	message := `<message type="chat" to="` + juliet + `"><body>two</body></message>`
	request := `<presence type="subscribe" to="` + juliet + `"/>`

	inFolder(t, disk, func(t *testing.T, s *story) {
		phone, romeo := s.phone(), s.connect("romeo", "orchard")
		s.write(phone, join)
		phone.Close()
		s.write(romeo, join)
		s.romeoWrites("one")
		require.Equal(t, 1, s.rings())
		require.ErrorIs(t, os.WriteFile(filler, make([]byte, size), 0o600), syscall.ENOSPC)

		for _, stanza := range []string{message, line, request} {
			s.write(romeo, stanza)
			assert.NotNil(t, s.next(romeo, has("internal-server-error")), stanza)
		}
		nurse := s.connect("nurse", "laptop")
		s.write(nurse, join)
		assert.NotNil(t, s.next(nurse, has("internal-server-error")))
		assert.Equal(t, "error", s.set(nurse, room, query), "she is no member")
		assert.Equal(t, "error", s.set(nurse, domain, newPassword))
		laptop := s.connect("juliet", "laptop")
		assert.Equal(t, "error", s.set(laptop, juliet, muteRomeo))
		assert.Equal(t, []string{"one"}, s.fetch(laptop, juliet, "").texts)
		laptop.Close()
		assert.Zero(t, s.rings(), "the phone would find nothing")

		require.NoError(t, os.Remove(filler))
		s.connect("nurse", "laptop") // with her old password
		s.write(romeo, request)
		assert.Equal(t, 1, s.rings(), "the refused request is not pending")
		s.romeoWrites("three")
		assert.Equal(t, 1, s.rings(), "the refused setting does not mute him")
		s.crash()
		assert.Equal(t, []string{"one", "three"}, s.fetch(s.phone(), juliet, "").texts)
	})
}
