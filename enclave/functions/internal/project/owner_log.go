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
	maxEntryText     = 16 << 10    // bytes of text in one entry: its log lines, and the error's name, message and stack
	maxUnwritten     = 64 << 10    // bytes of all entries that are waiting to be written
	logEntryOverhead = 256         // bytes that a waiting entry counts in addition to its text
	logDelay         = time.Second // how long entries are collected before they are written
)

// logEntry returns the entry that describes a call to the project's owner. It truncates the text to maxEntryText.
func logEntry(function string, code wire.CodeHash, reply *wire.ReplyMessage, now time.Time, took time.Duration, caller engine.Caller) wire.LogEntry {
	e := wire.LogEntry{
		Time:         now.UTC().Truncate(time.Millisecond),
		Function:     function,
		CodeHash:     code.String(),
		Caller:       caller.Name,
		Schedule:     caller.Schedule,
		Milliseconds: took.Milliseconds(),
		Code:         reply.Code,
		Name:         reply.Name,
		Message:      reply.Message,
		Stack:        reply.Stack,
		Truncated:    reply.Truncated,
	}
	remaining := maxEntryText
	for _, text := range []*string{&e.Name, &e.Message, &e.Stack} {
		if len(*text) > maxEntryText/4 {
			*text = strings.ToValidUTF8((*text)[:maxEntryText/4], "")
		}
		remaining -= len(*text)
	}
	for _, l := range wire.UnpackLogs(reply.Logs) {
		remaining -= len(l.Text) + len(l.Level)
		if remaining < 0 {
			e.Truncated = true
			break
		}
		e.Logs = append(e.Logs, l)
	}
	return e
}

// ownerLog buffers the entries of the owner's log briefly, so that calls which do not use kv do not each cost a write.
type ownerLog struct {
	wake func() // makes the worker write the buffered entries

	mu        sync.Mutex
	unwritten []wire.LogEntry
	nextWake  time.Time // when the most recently started timer fires and calls l.wake
}

// add buffers an entry. It drops the oldest entries if the buffer exceeds maxUnwritten.
func (l *ownerLog) add(e wire.LogEntry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now := time.Now(); !now.Before(l.nextWake) {
		l.nextWake = now.Add(logDelay)
		time.AfterFunc(logDelay, l.wake)
	}
	l.unwritten = append(l.unwritten, e)
	total := 0
	for i, e := range slices.Backward(l.unwritten) {
		total += logEntryOverhead + len(e.Name) + len(e.Message) + len(e.Stack)
		for _, line := range e.Logs {
			total += len(line.Level) + len(line.Text)
		}
		if total > maxUnwritten {
			l.unwritten = slices.Clone(l.unwritten[i+1:]) // keep only the entries that are newer than entry i
			break
		}
	}
}

// takeEntries empties the buffer, and returns its entries.
func (l *ownerLog) takeEntries() []wire.LogEntry {
	l.mu.Lock()
	defer l.mu.Unlock()
	entries := l.unwritten
	l.unwritten = nil
	return entries
}

// flushLog writes the buffered entries of the owner's log. If that fails, they are lost.
func (s *storage) flushLog(ctx context.Context) {
	entries := s.project.log.takeEntries()
	if len(entries) == 0 {
		return
	}
	err := s.Update(ctx, func(tx *persist.Tx) error {
		if hasCode, err := records.HasCode(tx); err != nil || !hasCode { // the project was deleted, and its log with it
			return err
		}
		return records.AppendLog(tx, entries...)
	})
	s.project.warnOnError("writing the owner's log failed", err)
}
