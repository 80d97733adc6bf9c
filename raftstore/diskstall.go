package raftstore

import (
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/internal/monotonic"
)

// waitingArchive is an Archive whose timeouts can be disabled. A slow write must not fail, because that would stop the
// store permanently.
type waitingArchive interface{ WaitWhile(context.Context) }

// errDiskStalled is returned instead of sending a request while the leader's disk is stalled.
var errDiskStalled = errors.New("raftstore: an archive write has stalled; check the disk")

// checkDiskResponsive stops a leader from sending while its disk is stalled. Raft keeps sending heartbeats while its main loop
// waits for the disk, so without this check nothing would commit and no other server would be elected. With it, this server
// looks partitioned to the others. When the disk recovers, it becomes a follower.
func (t *transport) checkDiskResponsive(now time.Time) error {
	d := t.store.pendingWriteAge(now)
	if d < t.timeouts.Disk {
		return nil
	}
	if !t.warnThrottle.isRepeat("disk", now) {
		t.log.Error("the disk has stalled; this leader has stopped sending heartbeats so that another can be elected", "seconds", d.Seconds())
	}
	return errDiskStalled
}

// DiskHangs reports whether an archive write has been pending for Timeouts.Disk or longer. This server then accepts no
// more entries.
func (s *Store) DiskHangs() bool {
	now := monotonic.Now()
	age := s.pendingWriteAge(now)
	if lockedAt := s.journal.lockedAt.Load(); lockedAt != nil { // the write may be that of a term, a vote or a snapshot
		age = max(age, now.Sub(*lockedAt))
	}
	return age >= s.trans.timeouts.Disk
}

// LastWriteTime returns how long the last archive write has taken, with its sync.
func (s *Store) LastWriteTime() time.Duration { return time.Duration(s.lastWrite.Load()) }

// pendingWriteAge returns the age of the oldest pending write of log entries, or 0 if there is none.
func (s *Store) pendingWriteAge(now time.Time) (longest time.Duration) {
	for _, begun := range []*time.Time{s.logs.storingSince.Load(), s.fence.unsynced.since.Load()} {
		if begun != nil {
			longest = max(longest, now.Sub(*begun))
		}
	}
	return longest
}
