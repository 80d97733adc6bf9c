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
	logDir       = "log"
	maxLogFile   = 1 << 20 // bytes
	maxLogLine   = 4 << 10 // bytes
	logQueue     = 512     // lines
	logFlushTime = time.Second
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
	l := &LogFiles{lines: make(chan []byte, logQueue), done: make(chan struct{})}
	go func() {
		defer close(l.done)
		for open := true; open; {
			var batch []byte
			count := int64(0)
			for ; open && (count == 0 || (len(l.lines) > 0 && len(batch) < maxLogFile/16)); count++ {
				line := <-l.lines
				batch, open = append(batch, line...), line != nil
			}
			dropped := l.dropped.Swap(0)
			if dropped > 0 {
				batch = fmt.Appendf(batch, "%d log lines were dropped, because the disk was slow or full\n", dropped)
			}
			if write(batch) != nil {
				l.dropped.Add(dropped + count)
			}
		}
	}()
	return l
}

// Write queues one line.
func (l *LogFiles) Write(line []byte) (int, error) {
	select {
	case l.lines <- fmt.Appendf(nil, "%s\n", bytes.TrimSuffix(line[:min(len(line), maxLogLine)], []byte("\n"))):
	default:
		l.dropped.Add(1)
	}
	return len(line), nil
}

// Close records why the daemon ends, if it has failed, and waits a moment for the queued lines.
func (l *LogFiles) Close(reason error) {
	if reason != nil {
		slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{ReplaceAttr: redact.Attr})).Error("ended", "reason", reason)
	}
	go func() { l.lines <- nil }()
	select {
	case <-l.done:
	case <-time.After(logFlushTime):
	}
}

// appendLog appends to the newest file. When that one is full, it removes the older ones and begins another.
func appendLog(folder manageapi.Folder, text []byte) error {
	files, err := listLogs(folder)
	if err != nil {
		return err
	}
	number := 1
	if last := len(files) - 1; last >= 0 {
		if number, _ = strconv.Atoi(files[last].Name[:8]); files[last].Size+int64(len(text)) > maxLogFile {
			number++
			for _, old := range files[:last] {
				err = errors.Join(err, folder.Remove(logDir+"/"+old.Name))
			}
		}
	}
	path, linked := folder.Path(fmt.Sprintf("%s/%08d.log", logDir, number))
	if err = errors.Join(err, linked, os.MkdirAll(filepath.Dir(path), 0o700)); err != nil {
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
