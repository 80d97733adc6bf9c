package logqueue

import (
	"context"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"time"
)

const (
	maxRepeats  = 50                    // lines with the same message in one minute
	maxMessages = 256                   // distinct messages that are counted separately
	errorWait   = 20 * time.Millisecond // see LimitAndAwaitErrors
)

// Limit returns a logger that passes each warning or error message to h at most 50 times a minute. The next line that passes
// reports the number of dropped lines in the attribute "suppressed". Lower levels are not limited, because they record
// individual events such as requests.
func Limit(h slog.Handler) *slog.Logger { return LimitAndAwaitErrors(h, nil) }

// LimitAndAwaitErrors is like Limit, for code that may log an error and then exit without calling Flush. After it has passed
// an error to h, the logger waits up to 20 ms for queue to drain. The handler h must write to queue.
func LimitAndAwaitErrors(h slog.Handler, queue *Writer) *slog.Logger {
	return slog.New(limited{h, &repeats{windows: map[message]window{}}, queue})
}

// limited is the slog.Handler that applies the rate limit.
type limited struct {
	slog.Handler
	repeats *repeats
	queue   *Writer // may be nil
}

// WithAttrs implements slog.Handler.
func (l limited) WithAttrs(a []slog.Attr) slog.Handler {
	return limited{l.Handler.WithAttrs(a), l.repeats, l.queue}
}

// WithGroup implements slog.Handler.
func (l limited) WithGroup(name string) slog.Handler {
	return limited{l.Handler.WithGroup(name), l.repeats, l.queue}
}

// Handle implements slog.Handler.
func (l limited) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelWarn {
		text := r.Message
		// Compare messages only up to their first digit, because net/http puts the client's address into the message.
		if digit := strings.IndexAny(text, "0123456789"); digit >= 0 {
			text = text[:digit]
		}
		suppressed, pass := l.repeats.countLine(message{r.Level, text})
		if !pass {
			Suppressed.Add(1)
			return nil
		}
		if suppressed > 0 {
			r = r.Clone()
			r.AddAttrs(slog.Int("suppressed", suppressed))
		}
	}
	if r.Level >= slog.LevelError && l.queue != nil {
		defer l.queue.awaitIdle(errorWait)
	}
	return l.Handler.Handle(ctx, r)
}

// message identifies the lines that share one limit.
type message struct {
	level slog.Level
	text  string
}

// window counts the lines of one message during one minute.
type window struct {
	end   time.Time
	lines int
}

type repeats struct {
	mu      sync.Mutex
	windows map[message]window
}

// countLine counts a line, and reports in pass whether it is within the limit. If the line starts a new window, and lines were
// dropped in the previous window, suppressed is their number. In all other cases suppressed is zero or negative.
func (r *repeats) countLine(m message) (suppressed int, pass bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	if _, known := r.windows[m]; !known && len(r.windows) >= maxMessages {
		maps.DeleteFunc(r.windows, func(_ message, w window) bool { return !now.Before(w.end) })
		if len(r.windows) >= maxMessages {
			m.text = "" // further messages of this level share one limit
		}
	}
	w := r.windows[m]
	if !now.Before(w.end) {
		suppressed = w.lines - maxRepeats
		w = window{end: now.Add(time.Minute)}
	}
	w.lines++
	r.windows[m] = w
	return suppressed, w.lines <= maxRepeats
}
