// Package textfile reads text files in the encodings that editors use.
package textfile

import (
	"fmt"
	"io"
	"os"
)

// maxSize limits the files of Read, in bytes.
const maxSize = 1 << 20

// Read is like os.ReadFile, for a key, a certificate or settings. It refuses
// more than 1 MB, because an operator can name a huge file or a device by
// mistake.
func Read(name string) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxSize+1))
	if err != nil {
		return nil, err
	}
	if len(data) > maxSize {
		return nil, fmt.Errorf("%s has more than 1 MB, too much for its purpose", name)
	}
	return data, nil
}
