package raftstore

import (
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// hclogAdapter lets raft log through slog. Raft's messages name servers, indexes and terms, but never the content of an entry.
// The adapter lowers each level by one, because most of raft's errors only mean that a peer is down.
type hclogAdapter struct {
	log      *slog.Logger
	name     string
	implied  []any
	throttle *logThrottle
}

// repeatInterval is the minimum time between two warnings with the same message. Raft repeats its warnings with every attempt
// to reach a peer that is down.
const repeatInterval = 10 * time.Second

// logThrottle limits how often the same warning is logged.
type logThrottle struct {
	mu   sync.Mutex
	last map[string]time.Time // when each key was last logged; a key is one of raft's few dozen messages, or a peer
}

// maxThrottledMessages bounds logThrottle.last. At the limit, the throttle forgets all messages.
const maxThrottledMessages = 1024

// isRepeat reports whether msg was logged within the last repeatInterval. If not, it records that msg is logged now.
func (t *logThrottle) isRepeat(msg string, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now.Sub(t.last[msg]) < repeatInterval {
		return true
	}
	if len(t.last) >= maxThrottledMessages {
		clear(t.last)
	}
	t.last[msg] = now
	return false
}

func newHclog(log *slog.Logger) *hclogAdapter {
	return &hclogAdapter{log: log, name: "raft", throttle: &logThrottle{last: map[string]time.Time{}}}
}

var _ hclog.Logger = (*hclogAdapter)(nil)

func slogLevel(l hclog.Level) slog.Level {
	switch l {
	case hclog.Error:
		return slog.LevelWarn
	case hclog.Warn:
		return slog.LevelInfo
	}
	return slog.LevelDebug
}

func (h *hclogAdapter) isEnabled(l hclog.Level) bool {
	return h.log.Enabled(context.Background(), slogLevel(l))
}

// Log forwards a message to slog, after rendering any hclog.Format values. It lowers a repeated warning to level Debug.
func (h *hclogAdapter) Log(l hclog.Level, msg string, args ...any) {
	if l == hclog.Off || !h.isEnabled(l) {
		return
	}
	out := make([]any, 0, len(args)+1)
	for i, a := range args {
		switch v := a.(type) {
		case hclog.Format:
			a = renderFormat(v)
		case fmt.Stringer:
			a = v.String()
		}
		if i%2 == 0 { // args alternates between keys and values, and slog requires keys to be strings
			a = fmt.Sprint(a)
		}
		out = append(out, a)
	}
	level := slogLevel(l)
	if level >= slog.LevelWarn && h.throttle.isRepeat(msg, time.Now()) {
		level = slog.LevelDebug
	}
	h.log.Log(context.Background(), level, msg, out...)
}

func renderFormat(v hclog.Format) string {
	if len(v) > 0 {
		if f, ok := v[0].(string); ok {
			return fmt.Sprintf(f, v[1:]...)
		}
	}
	return fmt.Sprint([]any(v)...)
}

func (h *hclogAdapter) Trace(msg string, args ...any) { h.Log(hclog.Trace, msg, args...) }
func (h *hclogAdapter) Debug(msg string, args ...any) { h.Log(hclog.Debug, msg, args...) }
func (h *hclogAdapter) Info(msg string, args ...any)  { h.Log(hclog.Info, msg, args...) }
func (h *hclogAdapter) Warn(msg string, args ...any)  { h.Log(hclog.Warn, msg, args...) }
func (h *hclogAdapter) Error(msg string, args ...any) { h.Log(hclog.Error, msg, args...) }

func (h *hclogAdapter) IsTrace() bool { return h.isEnabled(hclog.Trace) }
func (h *hclogAdapter) IsDebug() bool { return h.isEnabled(hclog.Debug) }
func (h *hclogAdapter) IsInfo() bool  { return h.isEnabled(hclog.Info) }
func (h *hclogAdapter) IsWarn() bool  { return h.isEnabled(hclog.Warn) }
func (h *hclogAdapter) IsError() bool { return h.isEnabled(hclog.Error) }

func (h *hclogAdapter) ImpliedArgs() []any { return h.implied }

func (h *hclogAdapter) With(args ...any) hclog.Logger {
	all := append(append([]any(nil), h.implied...), args...)
	return &hclogAdapter{log: h.log.With(args...), name: h.name, implied: all, throttle: h.throttle}
}

func (h *hclogAdapter) Name() string { return h.name }

func (h *hclogAdapter) Named(name string) hclog.Logger { return h.ResetNamed(h.name + name) }

func (h *hclogAdapter) ResetNamed(name string) hclog.Logger {
	return &hclogAdapter{log: h.log, name: name, implied: h.implied, throttle: h.throttle}
}

// SetLevel does nothing, because the slog handler determines the level.
func (h *hclogAdapter) SetLevel(hclog.Level) {}

// GetLevel returns the lowest level that is enabled. It skips Trace and Info, which map to the same slog level as Debug.
func (h *hclogAdapter) GetLevel() hclog.Level {
	for _, l := range []hclog.Level{hclog.Debug, hclog.Warn} {
		if h.isEnabled(l) {
			return l
		}
	}
	return hclog.Error
}

func (h *hclogAdapter) StandardLogger(*hclog.StandardLoggerOptions) *log.Logger {
	return slog.NewLogLogger(h.log.Handler(), slog.LevelInfo)
}

func (h *hclogAdapter) StandardWriter(o *hclog.StandardLoggerOptions) io.Writer {
	return h.StandardLogger(o).Writer()
}
