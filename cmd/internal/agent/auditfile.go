package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"
)

// ErrNotRecorded is the reason for refusing a request whose line could not be written. The agent's log has the cause.
var ErrNotRecorded = errors.New("the agent cannot write its audit file, so it refuses the request")

// AuditFile is the file of --audit-file. It is opened for each line, so that a rotation needs no signal and no line goes
// into a deleted file. It is safe for concurrent use. A nil AuditFile records nothing.
type AuditFile struct {
	name string
	log  *slog.Logger

	mu      sync.Mutex
	refused int // lines that could not be written since the last one that could
}

// NewAuditFile creates the named file, or checks that the agent may append to it.
func NewAuditFile(name string, log *slog.Logger) (*AuditFile, error) {
	if slices.Contains([]string{"-", "stdout", "stderr", "discard"}, name) {
		return nil, fmt.Errorf("%q is not supported: name a file, because the host may be able to read the agent's output", name)
	}
	file, _, err := openPrivateFile(name)
	if err != nil {
		return nil, err
	}
	return &AuditFile{name: name, log: log}, file.Close()
}

// Record appends a line. If it returns ErrNotRecorded, the caller must refuse the request.
func (f *AuditFile) Record(line AuditLine) error {
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	line.Time = time.Now().UTC()
	line.RefusedBefore = f.refused
	if err := appendLine(f.name, line); err != nil {
		if f.refused == 0 {
			f.log.Error("the audit file cannot be written, so the agent refuses all requests", "error", err)
		}
		f.refused++
		return ErrNotRecorded
	}
	if f.refused > 0 {
		f.log.Info("the audit file can be written again", "refused", f.refused)
		f.refused = 0
	}
	return nil
}

// isFailing reports whether the last line could not be written.
func (f *AuditFile) isFailing() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.refused > 0
}

func appendLine(name string, line AuditLine) error {
	text, err := json.Marshal(line)
	if err != nil {
		return err
	}
	file, size, err := openPrivateFile(name)
	if err != nil {
		return err
	}
	if endsWithinLine(file, size) { // as after a power failure
		text = slices.Insert(text, 0, '\n')
	}
	if _, err := file.Write(append(text, '\n')); err != nil {
		// A full disk may have taken a part of the line, which a collector could not parse.
		return errors.Join(err, file.Truncate(size), file.Close())
	}
	return file.Close()
}

func endsWithinLine(file *os.File, size int64) bool {
	var last [1]byte
	n, _ := file.ReadAt(last[:], max(size-1, 0)) // reads nothing from an empty file
	return n == 1 && last[0] != '\n'
}

// openPrivateFile opens or creates a file for appending. It refuses one that another user could have prepared.
func openPrivateFile(name string) (_ *os.File, size int64, _ error) {
	if info, err := os.Lstat(name); err == nil && !info.Mode().IsRegular() {
		return nil, 0, fmt.Errorf("%s is a link, a directory or a special file: name a regular file", name)
	}
	file, err := os.OpenFile(name, os.O_RDWR|os.O_APPEND|os.O_CREATE|plainFileFlags, 0o600)
	if err != nil {
		return nil, 0, err
	}
	info, err := file.Stat()
	if err != nil {
		return nil, 0, errors.Join(err, file.Close())
	}
	if !info.Mode().IsRegular() || !IsPrivateFile(info) {
		file.Close()
		return nil, 0, fmt.Errorf("%s must belong to the agent's user, and have the mode 0600 or 0640", name)
	}
	return file, info.Size(), nil
}
