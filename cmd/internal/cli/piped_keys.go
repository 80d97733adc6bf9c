package cli

import (
	"bytes"
	"io/fs"
	"os"
	"sync"
)

// pipedKeys holds the keys that a command has read from pipes, by file name.
type pipedKeys struct {
	mu    sync.Mutex
	texts map[string][]byte
}

// ReadKeyText is like ReadText, for a key that several steps of a command need. A pipe is empty after its first use, so its text
// is kept until the command ends. The caller may clear the result.
func (s *Streams) ReadKeyText(name string, limit int64) ([]byte, error) {
	if s.piped == nil || !isPipe(name) {
		return s.ReadText(name, limit)
	}
	s.piped.mu.Lock()
	defer s.piped.mu.Unlock()
	text, isKept := s.piped.texts[name]
	if !isKept {
		var err error
		text, err = s.ReadText(name, limit)
		if err != nil {
			return nil, err
		}
		s.piped.texts[name] = text
	}
	return bytes.Clone(text), nil
}

func isPipe(name string) bool {
	if name == "-" {
		return true
	}
	info, err := os.Stat(name)
	return err == nil && info.Mode()&fs.ModeNamedPipe != 0
}
