package cli

import (
	"log/slog"

	"github.com/claviger/claviger/internal/logqueue"
	"github.com/claviger/claviger/internal/redact"
)

// Logger returns a logger that writes to standard error if verbose is set, and otherwise discards everything.
func Logger(s *Streams, verbose bool) *slog.Logger {
	if !verbose {
		return slog.New(slog.DiscardHandler)
	}
	options := &slog.HandlerOptions{ReplaceAttr: redact.Attr}
	if s.JSON {
		return slog.New(slog.NewJSONHandler(s.Err, options))
	}
	return slog.New(slog.NewTextHandler(s.Err, options))
}

// QueueLog makes writes to standard error non-blocking, for a command that serves requests. The returned function flushes
// the queue and restores the stream.
func (s *Streams) QueueLog() (restore func()) {
	queue := &logqueue.Writer{Out: s.Err}
	s.Err = queue
	return func() {
		queue.Flush()
		s.Err = queue.Out
	}
}
