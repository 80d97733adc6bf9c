package functions

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// The owner's log has what scheduled calls did, and those of callers who agree. It is in the project's store: a record for
// each call, the oldest of which go to make room.
const (
	prefixLog     = "l/" // then the entry's number
	maxLogEntries = 1000
	maxLogBytes   = 1 << 20
	maxEntryText  = 16 << 10 // bytes of lines, message and stack of one entry
	maxUnwritten  = 64 << 10 // bytes of the entries that wait to be written
	logDelay      = time.Second
)

func entryOf(function string, code CodeHash, reply *wire.ReplyMessage, now time.Time, took time.Duration, by engine.Caller) LogEntry {
	e := LogEntry{
		Time: now.UTC().Truncate(time.Millisecond), Function: function, CodeHash: code.String(), Caller: by.Name, Schedule: by.Schedule, Milliseconds: took.Milliseconds(),
		Code: reply.Code, Name: reply.Name, Message: reply.Message, Stack: reply.Stack, Truncated: reply.Truncated,
	}
	left := maxEntryText
	for _, text := range []*string{&e.Name, &e.Message, &e.Stack} {
		*text = cut(*text, min(left, maxEntryText/4))
		left -= len(*text)
	}
	for _, l := range wire.UnpackLogs(reply.Logs) {
		if left < len(l.Text)+len(l.Level) {
			e.Truncated = true
			break
		}
		left -= len(l.Text) + len(l.Level)
		e.Logs = append(e.Logs, l)
	}
	return e
}

// cut shortens a text to whole characters.
func cut(text string, most int) string {
	if len(text) <= most {
		return text
	}
	for most > 0 && text[most]&0xC0 == 0x80 {
		most--
	}
	return text[:most]
}

// putLog appends entries and drops the oldest ones beyond the limits.
func putLog(tx *persist.Tx, entries []LogEntry) error {
	var sizes []int
	var keys [][]byte
	total := 0
	for key, entry := range tx.Prefix([]byte(prefixLog)) {
		keys, sizes, total = append(keys, key), append(sizes, len(entry)), total+len(entry)
	}
	last := uint64(0)
	if n := len(keys); n > 0 {
		last = binary.BigEndian.Uint64(keys[n-1][len(prefixLog):])
	}
	for _, e := range entries {
		last++
		e.Number = last
		raw, err := json.Marshal(e)
		if err != nil {
			return err
		}
		key := binary.BigEndian.AppendUint64([]byte(prefixLog), last)
		if err := tx.Put(key, raw); err != nil {
			return err
		}
		keys, sizes, total = append(keys, key), append(sizes, len(raw)), total+len(raw)
	}
	for i := 0; len(keys)-i > maxLogEntries || total > maxLogBytes; i++ {
		if err := tx.Delete(keys[i]); err != nil {
			return err
		}
		total -= sizes[i]
	}
	return nil
}

// readLog returns the entries behind a number, the newest ones if they are too many.
func readLog(ctx context.Context, store *persist.Map, after uint64) (entries []LogEntry, err error) {
	err = store.View(ctx, func(tx *persist.Tx) error {
		for key, raw := range tx.Prefix([]byte(prefixLog)) {
			if binary.BigEndian.Uint64(key[len(prefixLog):]) <= after {
				continue
			}
			var e LogEntry
			if err := json.Unmarshal(raw, &e); err != nil {
				return err
			}
			entries = append(entries, e)
		}
		return nil
	})
	return entries, err
}

// logEntrySize is about what the entry takes.
func logEntrySize(e *LogEntry) int {
	n := 256 + len(e.Name) + len(e.Message) + len(e.Stack)
	for _, l := range e.Logs {
		n += len(l.Level) + len(l.Text)
	}
	return n
}

// tell enters a call in the owner's log, a little later: with others, so that calls without kv cost no write each. The
// oldest go if too many wait.
func (p *project) tell(e LogEntry) {
	p.logMu.Lock()
	defer p.logMu.Unlock()
	p.unwritten = append(p.unwritten, e)
	total := 0
	for i := len(p.unwritten) - 1; i >= 0; i-- {
		if total += logEntrySize(&p.unwritten[i]); total > maxUnwritten {
			p.unwritten = slices.Clone(p.unwritten[i+1:])
			break
		}
	}
	if !p.telling {
		p.telling = true
		time.AfterFunc(logDelay, func() { p.host.worker.wake(p.id) })
	}
}

// flushLog writes what waits. What does not fit the store is lost.
func (p *project) flushLog(ctx context.Context, store *persist.Map) {
	p.logMu.Lock()
	entries := p.unwritten
	p.unwritten, p.telling = nil, false
	p.logMu.Unlock()
	if len(entries) == 0 {
		return
	}
	err := store.Update(ctx, func(tx *persist.Tx) error {
		if code, err := tx.Has(codePiece(0)); err != nil || !code { // the project was deleted, and its log with it
			return err
		}
		return putLog(tx, entries)
	})
	if err != nil {
		p.host.cfg.Logger.Warn("writing the owner's log", "project", p.id.String(), "error", err)
	}
}

// dropLog forgets what waits.
func (p *project) dropLog() {
	p.logMu.Lock()
	defer p.logMu.Unlock()
	p.unwritten = nil
}
