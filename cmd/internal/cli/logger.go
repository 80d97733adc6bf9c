package cli

import (
	"log/slog"

	"github.com/claviger/claviger/internal/redact"
)

// Logger writes to standard error, or nowhere.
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
