package filelock

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// Link is os.Link. A test replaces it.
var Link = os.Link

// WriteOnce writes a file that only its owner can read. After a crash, the file
// is complete or does not exist. If the file system has hard links, an existing
// file stays as it is. So callers must read the file afterwards.
func WriteOnce(name string, text []byte) error {
	f, err := os.CreateTemp(filepath.Dir(name), ".key*") // mode 0600
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.Write(text)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	// Unlike os.Rename, os.Link does not replace an existing file.
	if err := Link(f.Name(), name); err == nil || errors.Is(err, fs.ErrExist) {
		return nil
	}
	return os.Rename(f.Name(), name) // exFAT and some network folders have no hard links
}
