package raftstore

import (
	"context"
	"errors"
	"time"
)

// patientArchive is an Archive with deadlines that it can lift. A write that is late must not fail, because that stops the store for good.
type patientArchive interface{ WaitWhile(context.Context) }

// errDiskHangs keeps a leader silent.
var errDiskHangs = errors.New("raftstore: entries have been on their way to the archive for too long; look at the disk")

// mayLead silences a leader whose disk hangs. Raft sends heartbeats while its main loop waits for the disk, so that
// nobody else would be elected and nothing would be committed, although the other servers could. For them it is as if
// this one was cut off; when the disk answers, it is a follower like others.
func (t *transport) mayLead() error {
	d := t.host.storingFor()
	if d < t.timeouts.Disk {
		return nil
	}
	if !t.warned.again("disk", time.Now()) {
		t.log.Error("the disk hangs; this leader is silent, so that another one is elected", "seconds", d.Seconds())
	}
	return errDiskHangs
}

// DiskHangs reports whether entries have been on their way to the archive for Timeouts.Disk or longer. This server then takes no more.
func (s *Store) DiskHangs() bool { return s.storingFor() >= s.trans.timeouts.Disk }

// storingFor is how long entries have been on their way to the archive; 0 while there are none.
func (s *Store) storingFor() (longest time.Duration) {
	for _, begun := range []*time.Time{s.logs.storing.Load(), s.fence.ahead.since.Load()} {
		if begun != nil {
			longest = max(longest, time.Since(*begun))
		}
	}
	return longest
}
