package disk

import (
	"cmp"
	"crypto/rand"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/durable"
)

const (
	minFree     = 1 << 20  // with less free space beside the reserve, the disk counts as full
	lowFree     = 2 << 30  // the node warns if the free space is below both this and a fifth of the disk
	spendMargin = 16 << 10 // freed beyond the size of a write, for the file system's own blocks
	warnEvery   = time.Hour
)

// Reserve is preallocated space that only the archive (the Raft log on disk) can use. It is an open file without a name, so
// no backup copies it, and the next start of the node finds the space free.
type Reserve struct {
	Dir  string
	Size int64 // bytes; at most an eighth of the disk is taken
	Log  *slog.Logger

	Free, Total atomic.Int64 // bytes of the file system at the last Refill; Total is 0 where that is unknown
	Held        atomic.Int64 // bytes in the reserve
	Full        atomic.Bool  // the disk has no space beside the reserve

	mu         sync.Mutex
	file       *os.File
	loggedFull bool
	warnedAt   time.Time
}

// Refill measures the disk, and restores the reserve if there is space for it.
func (r *Reserve) Refill() {
	r.mu.Lock()
	defer r.mu.Unlock()
	free, total := measureSpace(r.Dir)
	r.Free.Store(free)
	r.Total.Store(total)
	target := min(r.Size, cmp.Or(total/8, r.Size)) // total is 0 if the size of the disk is unknown; Size then applies alone
	missing := max(0, target-r.Held.Load())
	full := total > 0 && free < missing+minFree
	if !full && missing > 0 {
		err := r.growFile(missing)
		full = durable.IsFull(err)
		if err != nil && !full {
			r.Size = 0 // do not try again
			r.Log.Warn("this node cannot reserve disk space for its archive", "reason", err)
		}
	}
	r.Full.Store(full)

	switch {
	case full && !r.loggedFull:
		r.Log.Error("the data disk is full, so this node refuses new writes; free some space, and it resumes without a restart",
			"free_bytes", free, "needed_bytes", missing+minFree)
	case !full && r.loggedFull:
		r.Log.Info("the data disk has space again")
	case free < min(total/5, lowFree) && time.Since(r.warnedAt) >= warnEvery:
		r.warnedAt = time.Now()
		r.Log.Warn("the data disk is running out of space", "free_bytes", free, "size_bytes", total)
	}
	r.loggedFull = full
}

func (r *Reserve) growFile(bytes int64) (err error) {
	if r.file == nil {
		r.file, err = os.CreateTemp(r.Dir, ".reserve")
		if err != nil {
			return err
		}
		if err := os.Remove(r.file.Name()); err != nil {
			return err
		}
	}
	held := r.Held.Load()
	err = preallocate(r.file, held, bytes)
	if err != nil && !durable.IsFull(err) {
		err = writeFiller(r.file, held, bytes)
	}
	if err != nil {
		_ = r.file.Truncate(held) // gives back the blocks of the failed attempt; if that fails, the next attempt uses them
		return err
	}
	r.Held.Add(bytes)
	return nil
}

// writeFiller writes random bytes, because a file system may store zeros as a hole.
func writeFiller(file *os.File, offset, bytes int64) error {
	block := make([]byte, 1<<20)
	rand.Read(block)
	for done := int64(0); done < bytes; done += int64(len(block)) {
		size := min(int64(len(block)), bytes-done)
		if _, err := file.WriteAt(block[:size], offset+done); err != nil {
			return err
		}
	}
	return nil
}

// Spend marks the disk as full, frees space for one write, and reports whether the reserve had any. It frees no more than that,
// because the program that has filled the disk would use up the rest.
func (r *Reserve) Spend(bytes int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.Full.Store(true)
	left := max(0, r.Held.Load()-int64(bytes)-spendMargin)
	if r.Held.Load() == 0 {
		return false
	}
	if err := r.file.Truncate(left); err != nil {
		return false
	}
	_ = r.file.Sync() // a journalling file system reuses blocks only after a commit
	r.Held.Store(left)
	return true
}

// Close frees the reserve.
func (r *Reserve) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.file != nil {
		r.file.Close()
	}
}
