package manage

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/redact"
)

const (
	logDir          = "log"
	maxLogFile      = 1 << 20         // bytes
	maxLogBatch     = maxLogFile / 16 // bytes; a batch stops growing at this size
	maxLogLine      = 4 << 10         // bytes
	logQueueLength  = 512             // lines
	logFlushTimeout = time.Second
)

// LogFiles copies a daemon's log into two files, so that operators can read why an earlier process ended.
// Write never waits for the disk. It drops lines instead, and the file then says how many.
type LogFiles struct {
	lines   chan []byte // nil ends the writer
	done    chan struct{}
	dropped atomic.Int64
}

// OpenLogFiles starts the writer. The caller calls Close.
func OpenLogFiles(folder manageapi.Folder) *LogFiles {
	return startLogWriter(func(text []byte) error { return appendLog(folder, text) })
}

func startLogWriter(write func([]byte) error) *LogFiles {
	l := &LogFiles{lines: make(chan []byte, logQueueLength), done: make(chan struct{})}
	go func() {
		defer close(l.done)
		for closed := false; !closed; {
			var batch []byte
			var count int64
			batch, count, closed = l.nextBatch()
			dropped := l.dropped.Swap(0)
			if dropped > 0 {
				batch = fmt.Appendf(batch, "%d log lines were dropped, because the disk was slow or full\n", dropped)
			}
			if write(batch) != nil {
				l.dropped.Add(dropped + count) // nothing was written, so a later batch reports all of these
			}
		}
	}()
	return l
}

// nextBatch waits for a line, and returns it together with the lines that are already queued behind it. It also returns
// the number of queue entries that it consumed, and whether the last one was the nil from Close.
func (l *LogFiles) nextBatch() (batch []byte, count int64, closed bool) {
	for {
		line := <-l.lines
		count++
		if line == nil {
			return batch, count, true
		}
		batch = append(batch, line...)
		if len(l.lines) == 0 || len(batch) >= maxLogBatch {
			return batch, count, false
		}
	}
}

// Write queues one line.
func (l *LogFiles) Write(line []byte) (int, error) {
	text := bytes.TrimSuffix(line[:min(len(line), maxLogLine)], []byte("\n"))
	select {
	case l.lines <- fmt.Appendf(nil, "%s\n", text):
	default:
		l.dropped.Add(1)
	}
	return len(line), nil
}

// Close logs the reason why the daemon exits, unless it is nil. It waits up to logFlushTimeout for the queued lines to
// be written.
func (l *LogFiles) Close(reason error) {
	if reason != nil {
		slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{ReplaceAttr: redact.Attr})).Error("ended", "reason", reason)
	}
	go func() { l.lines <- nil }()
	select {
	case <-l.done:
	case <-time.After(logFlushTimeout):
	}
}

// appendLog appends to the newest file. When that file is full, appendLog keeps it, removes all older ones, and begins a new one.
func appendLog(folder manageapi.Folder, text []byte) error {
	files, err := listLogs(folder)
	if err != nil {
		return err
	}
	number := 1
	if last := len(files) - 1; last >= 0 {
		number, _ = strconv.Atoi(files[last].Name[:8]) // listLogs returns only names that begin with 8 digits
		if files[last].Size+int64(len(text)) > maxLogFile {
			number++
			for _, old := range files[:last] {
				err = errors.Join(err, folder.Remove(logDir+"/"+old.Name))
			}
		}
	}
	path, pathErr := folder.Path(fmt.Sprintf("%s/%08d.log", logDir, number))
	mkdirErr := os.MkdirAll(filepath.Dir(path), 0o700)
	if err := errors.Join(err, pathErr, mkdirErr); err != nil {
		return err
	}
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(text)
	return errors.Join(err, file.Close())
}

// listLogs returns the log files, oldest first.
func listLogs(folder manageapi.Folder) ([]manageapi.Entry, error) {
	dir, err := folder.Path(logDir)
	if err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	files := []manageapi.Entry{}
	for _, e := range entries {
		if info, err := e.Info(); err == nil && manageapi.LogName.MatchString(e.Name()) {
			files = append(files, manageapi.Entry{Name: e.Name(), Size: info.Size(), Modified: info.ModTime()})
		}
	}
	return files, nil
}
