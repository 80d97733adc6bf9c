// Package logqueue keeps a daemon's log from delaying its requests. A Writer queues lines for a slow console, and Limit suppresses
// repeated warnings. Both count the lines that they drop.
package logqueue

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

const (
	maxQueued  = 1 << 20           // bytes
	maxRoutine = maxQueued * 3 / 4 // the rest of the queue is kept for warnings and errors
	flushTime  = 3 * time.Second
)

// Overflowed counts the lines that all Writers of this process have dropped. Suppressed counts the lines that all loggers
// from Limit have dropped.
var Overflowed, Suppressed atomic.Uint64

// Writer writes to Out in the background, in order. It drops lines while its queue is full, and then logs their number.
type Writer struct {
	Out io.Writer

	mu      sync.Mutex
	lines   [][]byte
	queued  int // bytes
	dropped int
	idle    chan struct{} // closed when the queue is written; nil while no goroutine writes
}

// Write queues one line. It never waits for Out, and never fails.
func (w *Writer) Write(line []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.queued >= maxQueued || (w.queued >= maxRoutine && isRoutine(line)) {
		w.dropped++
		Overflowed.Add(1)
		return len(line), nil
	}
	w.lines = append(w.lines, bytes.Clone(line))
	w.queued += len(line)
	if w.idle == nil {
		w.idle = make(chan struct{})
		go w.drainQueue()
	}
	return len(line), nil
}

// isRoutine reports whether slog's text or JSON handler has written the line at a level below warnings. Both put only the time
// before the level, so the text of a message cannot change the result.
func isRoutine(line []byte) bool {
	_, rest, _ := bytes.Cut(line, []byte(slog.LevelKey))
	level := bytes.TrimLeft(rest, `=":`)
	return bytes.HasPrefix(level, []byte("INFO")) || bytes.HasPrefix(level, []byte("DEBUG"))
}

func (w *Writer) drainQueue() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.lines) > 0 {
		lines := w.lines
		dropped := w.dropped
		w.lines = nil
		w.queued = 0
		w.dropped = 0
		w.mu.Unlock()

		if dropped > 0 {
			lines = append(lines, dropNotice(lines[0], dropped)) // any line serves as an example of the format
		}
		for _, line := range lines {
			if _, err := w.Out.Write(line); err != nil {
				Overflowed.Add(1)
			}
		}
		w.mu.Lock()
	}
	close(w.idle)
	w.idle = nil
}

// dropNotice returns a warning about dropped lines. It is JSON if the example line is JSON, and plain text otherwise.
func dropNotice(example []byte, dropped int) []byte {
	format := "time=%s level=WARN msg=%q lines=%d\n"
	if bytes.HasPrefix(example, []byte("{")) {
		format = `{"time":%q,"level":"WARN","msg":%q,"lines":%d}` + "\n"
	}
	return fmt.Appendf(nil, format, time.Now().Format(time.RFC3339), "log lines were dropped, because their reader is too slow", dropped)
}

// Flush waits up to three seconds for the queued lines. Call it before the process exits.
func (w *Writer) Flush() { w.awaitIdle(flushTime) }

func (w *Writer) awaitIdle(limit time.Duration) {
	w.mu.Lock()
	idle := w.idle
	w.mu.Unlock()
	if idle != nil {
		select {
		case <-idle:
		case <-time.After(limit):
		}
	}
}
