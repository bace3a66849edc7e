package trace

import (
	"archive/zip"
	"bytes"
	"compress/gzip"
	"io"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const pingLine = `{"at":1,"type":"ping","user":"juliet@example.com"}` + "\n"

// zipOfCopies returns a zip with n files that contain data.
func zipOfCopies(t *testing.T, n int, data []byte) []byte {
	var b bytes.Buffer
	w := zip.NewWriter(&b)
	for i := range n {
		f, err := w.Create("file" + strconv.Itoa(i))
		require.NoError(t, err)
		_, err = f.Write(data)
		require.NoError(t, err)
	}
	require.NoError(t, w.Close())
	return b.Bytes()
}

func TestNestedZips(t *testing.T) {
	data := []byte(pingLine)
	for depth := 1; depth <= 10; depth++ {
		data = zipOfCopies(t, 1, data)
		_, err := NewReader(bytes.NewReader(data)).Next()
		if depth <= 4 {
			require.NoError(t, err)
		} else {
			require.ErrorContains(t, err, "zips are nested more than 4 deep")
			require.ErrorContains(t, err, `"file0" in the zip`)
		}
	}
}

// The zip has 25 files of 1 MB. Each zip inside it is within both small limits.
func TestNestedFilesShareLimits(t *testing.T) {
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, err := w.Write(bytes.Repeat([]byte(pingLine), 20_000))
	require.NoError(t, err)
	require.NoError(t, w.Close())
	data := zipOfCopies(t, 5, zipOfCopies(t, 5, packed.Bytes()))
	read := func(left budget) error {
		r := join([]io.Reader{bytes.NewReader(data)}, nesting{left: &left})
		_, err := io.Copy(io.Discard, r)
		return err
	}
	assert.NoError(t, read(budget{bytes: 40e6, files: 100}))
	assert.ErrorIs(t, read(budget{bytes: 10e6, files: 100}), errUnpackedSize)
	assert.ErrorContains(t, read(budget{bytes: 40e6, files: 20}), "too many files")
}

// A json.Decoder would forever repeat a read that returns no data and no error.
func TestLimiterEndsWithError(t *testing.T) {
	l := &limiter{r: bytes.NewReader([]byte("abc")), remaining: 2, err: errTooLong}
	buf := make([]byte, 3)
	n, err := l.Read(buf)
	require.NoError(t, err)
	assert.Equal(t, 2, n)
	_, err = l.Read(buf)
	assert.ErrorIs(t, err, errTooLong)
}
