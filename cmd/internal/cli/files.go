package cli

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"

	"github.com/claviger/claviger/internal/textfile"
)

// ErrTooLarge reports a file over its limit.
var ErrTooLarge = errors.New("file is too large")

// ReadFile reads a file of at most limit bytes. The name "-" means standard input. The file is untrusted, so its size is
// checked before anything parses it: a longer one gives ErrTooLarge. A missing file is a usage error.
func (s *Streams) ReadFile(name string, limit int64) ([]byte, error) {
	in, size, err := s.Open(name, limit)
	if err != nil {
		return nil, err
	}
	defer in.Close()
	return readAll(name, in, size)
}

// ReadStart is like ReadFile, but returns the first n bytes of a file of any size.
func (s *Streams) ReadStart(name string, n int64) ([]byte, error) {
	in, size, err := s.Open(name, math.MaxInt64)
	if err != nil {
		return nil, err
	}
	defer in.Close()
	return readAll(name, io.LimitReader(in, n), min(size, n))
}

// Open is like ReadFile, but returns a stream. The size is 0 if it is unknown, as for a pipe. A regular file that is too
// large is refused at once. Reading from a pipe fails when the limit is exceeded.
func (s *Streams) Open(name string, limit int64) (_ io.ReadCloser, size int64, err error) {
	if name == "-" {
		return &limitedFile{ReadCloser: io.NopCloser(s.In), limit: limit}, 0, nil
	}
	f, err := os.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, 0, Usagef("%s does not exist", name)
	}
	if err != nil {
		return nil, 0, err
	}
	if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
		size = info.Size()
	}
	if size > limit {
		f.Close()
		return nil, 0, fmt.Errorf("%s: %w", name, tooLargeError(limit))
	}
	return &limitedFile{ReadCloser: f, limit: limit}, size, nil
}

func tooLargeError(limit int64) error {
	return fmt.Errorf("%w: at most %d bytes are read", ErrTooLarge, limit)
}

// limitedFile fails when more than limit bytes are read.
type limitedFile struct {
	io.ReadCloser
	read, limit int64
}

func (f *limitedFile) Read(b []byte) (int, error) {
	n, err := f.ReadCloser.Read(b)
	f.read += int64(n)
	if f.read > f.limit {
		return 0, tooLargeError(f.limit)
	}
	return n, err
}

// readAll reads a stream to its end. If the size is known, it allocates only once, because a growing buffer would use several
// times the size of the file.
func readAll(name string, in io.Reader, size int64) (raw []byte, err error) {
	if size == 0 {
		raw, err = io.ReadAll(in)
	} else {
		buffer := bytes.NewBuffer(make([]byte, 0, size+bytes.MinRead)) // ReadFrom needs MinRead spare bytes to detect the end without growing
		_, err = buffer.ReadFrom(in)
		raw = buffer.Bytes()
	}
	switch {
	case errors.Is(err, ErrTooLarge):
		return nil, fmt.Errorf("%s: %w", name, err)
	case err != nil:
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	return raw, nil
}

// ReadText is like ReadFile, but normalizes the text encodings that editors produce. See package textfile.
func (s *Streams) ReadText(name string, limit int64) ([]byte, error) {
	raw, err := s.ReadFile(name, limit)
	if err != nil {
		return nil, err
	}
	text, err := textfile.Text(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return text, nil
}

// Below resolves a relative path against dir. It returns the path unchanged if it is absolute, empty or "-".
func Below(dir, path string) string {
	if path == "" || path == "-" || dir == "" || filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dir, path)
}
