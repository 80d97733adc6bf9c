package cli

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/claviger/claviger/internal/saved"
)

// ErrTooLarge reports a file over its limit.
var ErrTooLarge = errors.New("file is too large")

// ReadFile reads at most limit bytes of a file; "-" is standard input. A longer file is ErrTooLarge: what is read here
// comes from outside and is bounded before anything looks at it. A missing file is wrong usage.
func (s *Streams) ReadFile(name string, limit int64) ([]byte, error) {
	raw, err := s.ReadStart(name, limit+1)
	if err == nil && int64(len(raw)) > limit {
		return nil, fmt.Errorf("%s: %w: at most %d bytes are read", name, ErrTooLarge, limit)
	}
	return raw, err
}

// firstRead is how many bytes of a file are read at first: most evidence and collateral is smaller.
const firstRead = 8 << 10

// ReadStart is ReadFile for the first n bytes of a file, which may have more.
func (s *Streams) ReadStart(name string, n int64) ([]byte, error) {
	in := s.In
	if name != "-" {
		f, err := os.Open(name)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, Usagef("%s does not exist", name)
		}
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	}
	raw := bytes.NewBuffer(make([]byte, 0, min(n, firstRead)+bytes.MinRead))
	if _, err := raw.ReadFrom(io.LimitReader(in, n)); err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	return raw.Bytes(), nil
}

// ReadText is ReadFile for text, however an editor has saved it: see package saved.
func (s *Streams) ReadText(name string, limit int64) ([]byte, error) {
	raw, err := s.ReadFile(name, limit)
	if err != nil {
		return nil, err
	}
	text, err := saved.Text(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return text, nil
}

// Below resolves name against base unless it is absolute, empty or "-".
func Below(base, name string) string {
	if name == "" || name == "-" || base == "" || filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(base, name)
}
