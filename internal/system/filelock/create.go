package filelock

import (
	"errors"
	"io/fs"
	"os"
	"sync"
)

// creating is held while Create has a file open.
var creating sync.Mutex

// Create creates an empty database file that only its owner can read. It does
// not open an existing file. If a process closes any descriptor of a file, it
// loses all its POSIX locks on that file, including those of SQLite
// (fcntl(2); "How To Corrupt An SQLite Database File", §2.2).
func Create(path string) error {
	creating.Lock()
	defer creating.Unlock()
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	return f.Close()
}
