package raftstore

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

var (
	errDisk    = errors.New("no space left on the test's disk")
	errCrashed = errors.New("the machine is off")
)

// memArchive is an archive in memory that can be slow, hang, fill up or lose power. It tracks which records a recovery would
// find. The zero value is empty.
type memArchive struct {
	off  chan struct{} // closed by powerOff; may be nil otherwise
	late func()        // called for each slow Sync; may be nil

	mu      sync.Mutex
	records [][]byte // all of them, also those dropped
	synced  int      // the number of durable records
	cut     int      // index of the first record after the last Cut
	first   int      // index of the first record that is not dropped
	fault   error    // returned by every write
	stuck   bool     // Drop fails
	closed  bool
	pause   time.Duration // of every Sync
	gate    chan struct{} // what every Sync waits for; nil: nothing
}

func (a *memArchive) Append(r []byte) error {
	return a.writeUnlessFailed(func() { a.records = append(a.records, slices.Clone(r)) })
}

func (a *memArchive) Sync() error {
	a.mu.Lock()
	pause, gate, upTo := a.pause, a.gate, len(a.records)
	a.mu.Unlock()
	if gate != nil {
		<-gate
	}
	if pause > 0 {
		if a.late != nil {
			a.late()
		}
		select {
		case <-time.After(pause):
		case <-a.off:
		}
	}
	return a.writeUnlessFailed(func() { a.synced = max(a.synced, upTo) })
}

func (a *memArchive) Cut() error { return a.writeUnlessFailed(func() { a.cut = len(a.records) }) }

func (a *memArchive) Drop() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.stuck {
		return errDisk
	}
	if a.fault == nil {
		a.first = a.cut
	}
	return a.fault
}

func (a *memArchive) Close() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.closed = true
	return nil
}

func (a *memArchive) writeUnlessFailed(f func()) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.fault == nil {
		f()
	}
	return a.fault
}

// delaySyncs makes every later Sync take pause.
func (a *memArchive) delaySyncs(pause time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.pause = pause
}

// blockSyncs lets every Sync wait from now on, until answer is called.
func (a *memArchive) blockSyncs() (answer func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	gate := make(chan struct{})
	a.gate = gate
	return sync.OnceFunc(func() { close(gate) })
}

// breakDisk makes every later write fail.
func (a *memArchive) breakDisk() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.fault == nil {
		a.fault = errDisk
	}
}

// powerOff switches the machine off: what waits for the disk fails, and what was not durable is lost.
func (a *memArchive) powerOff() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.fault != errCrashed {
		a.fault = errCrashed
		close(a.off)
	}
}

// allRecords returns every record ever appended.
func (a *memArchive) allRecords() [][]byte {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.records)
}

// keptRecords returns the records that were not dropped, whether synced or not.
func (a *memArchive) keptRecords() [][]byte {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.records[a.first:])
}

// durableRecords returns the synced records, starting at index from.
func (a *memArchive) durableRecords(from int) [][]byte {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.records[min(from, a.synced):a.synced])
}

// durableCount is how many records were ever durable.
func (a *memArchive) durableCount() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.synced
}

func (a *memArchive) String() string { return fmt.Sprintf("%d records", a.synced) }
