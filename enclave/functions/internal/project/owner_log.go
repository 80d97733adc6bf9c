package project

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Limits of the owner's log.
const (
	maxEntryText = 16 << 10 // bytes of lines, message and stack of one entry
	maxUnwritten = 64 << 10 // bytes of the entries that wait to be written
	logDelay     = time.Second
)

// logEntry describes a call for the project's owner.
func logEntry(function string, code wire.CodeHash, reply *wire.ReplyMessage, now time.Time, took time.Duration, by engine.Caller) wire.LogEntry {
	e := wire.LogEntry{
		Time: now.UTC().Truncate(time.Millisecond), Function: function, CodeHash: code.String(), Caller: by.Name, Schedule: by.Schedule, Milliseconds: took.Milliseconds(),
		Code: reply.Code, Name: reply.Name, Message: reply.Message, Stack: reply.Stack, Truncated: reply.Truncated,
	}
	left := maxEntryText
	for _, text := range []*string{&e.Name, &e.Message, &e.Stack} {
		if len(*text) > maxEntryText/4 {
			*text = strings.ToValidUTF8((*text)[:maxEntryText/4], "")
		}
		left -= len(*text)
	}
	for _, l := range wire.UnpackLogs(reply.Logs) {
		if left -= len(l.Text) + len(l.Level); left < 0 {
			e.Truncated = true
			break
		}
		e.Logs = append(e.Logs, l)
	}
	return e
}

// ownerLog collects entries for a moment, so that calls without kv do not cost a write each.
type ownerLog struct {
	wake func() // makes the worker write them

	mu        sync.Mutex
	unwritten []wire.LogEntry
	wakes     time.Time // when the last timer fires
}

// add drops the oldest entries if too many wait.
func (l *ownerLog) add(e wire.LogEntry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now := time.Now(); !now.Before(l.wakes) {
		l.wakes = now.Add(logDelay)
		time.AfterFunc(logDelay, l.wake)
	}
	l.unwritten = append(l.unwritten, e)
	total := 0
	for i, e := range slices.Backward(l.unwritten) {
		total += 256 + len(e.Name) + len(e.Message) + len(e.Stack)
		for _, line := range e.Logs {
			total += len(line.Level) + len(line.Text)
		}
		if total > maxUnwritten {
			l.unwritten = slices.Clone(l.unwritten[i+1:])
			break
		}
	}
}

func (l *ownerLog) take() []wire.LogEntry {
	l.mu.Lock()
	defer l.mu.Unlock()
	entries := l.unwritten
	l.unwritten = nil
	return entries
}

// flushLog writes the entries that wait. After an error they are lost.
func (s *storage) flushLog(ctx context.Context) {
	entries := s.project.log.take()
	if len(entries) == 0 {
		return
	}
	s.project.warn("writing the owner's log failed", s.Update(ctx, func(tx *persist.Tx) error {
		if hasCode, err := records.HasCode(tx); err != nil || !hasCode { // the project was deleted, and its log with it
			return err
		}
		return records.AppendLog(tx, entries...)
	}))
}
