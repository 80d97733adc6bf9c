package raftstore

import (
	"bytes"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// discardingBackend is both a state machine and an archive that keep nothing.
type discardingBackend struct{}

func (discardingBackend) Apply(uint64, []byte) any { return nil }
func (discardingBackend) Snapshot() (io.WriterTo, error) {
	return bytes.NewReader([]byte("state")), nil
}
func (discardingBackend) Restore(io.Reader) error { return nil }
func (discardingBackend) Append([]byte) error     { return nil }
func (discardingBackend) Sync() error             { return nil }
func (discardingBackend) Cut() error              { return nil }
func (discardingBackend) Drop() error             { return nil }
func (discardingBackend) Close() error            { return nil }

// 192 MiB of entries are too few to trigger a compaction by their number. Their size must trigger it, and leave at most 128 MiB.
func TestTheLogIsBoundedInBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const entries, size, most = 3072, 64 << 10, 128 << 20
		net := newTestNet()
		net.machines["a"], net.archives["a"] = discardingBackend{}, discardingBackend{}
		a := net.startCluster(t, "a")[0]
		entry := make([]byte, size)
		for i := range entries {
			if _, _, err := a.Propose(t.Context(), entry); err != nil {
				t.Fatal(err)
			}
			if i%256 == 0 {
				time.Sleep(time.Minute) // of fake time, in which raft checks for compaction several times
			}
		}
		time.Sleep(10 * time.Minute)
		if n, kept := a.logs.sizeAfter(0); kept > most {
			t.Errorf("ten minutes after the last entry, a state of 5 bytes has a log of %d entries and %d MiB in memory", n, kept>>20)
		}
	})
}

// The log also stays within 128 MiB while a writer sends 16 MiB a second, without the pauses of TestTheLogIsBoundedInBytes. The writer
// may get ErrBusy.
func TestTheLogIsBoundedWhileItGrows(t *testing.T) {
	testtier.Long(t)
	synctest.Test(t, func(t *testing.T) {
		const size, perSecond, most = 128 << 10, 16 << 20, 128 << 20
		net := newTestNet()
		net.machines["a"], net.archives["a"] = discardingBackend{}, discardingBackend{}
		a := net.startCluster(t, "a")[0]
		entry, peak := make([]byte, size), uint64(0)
		for range 45 * perSecond / size {
			if _, _, err := a.Propose(t.Context(), entry); err != nil && !errors.Is(err, ErrBusy) {
				t.Fatalf("Propose: %v, want success or ErrBusy", err)
			}
			time.Sleep(time.Second * size / perSecond)
			_, kept := a.logs.sizeAfter(0)
			peak = max(peak, uint64(kept))
		}
		if peak > most {
			t.Errorf("at %d MiB a second, a state of 5 bytes had a log of %d MiB in memory; it is cut at %d", perSecond>>20, peak>>20, largeLog>>20)
		}
	})
}

// A writer that outruns the periodic compaction gets ErrBusy until the log has been compacted.
func TestAFullLogRefusesUntilItIsCut(t *testing.T) {
	testtier.Long(t)
	synctest.Test(t, func(t *testing.T) {
		net := newTestNet()
		net.machines["a"], net.archives["a"] = discardingBackend{}, discardingBackend{}
		a, entry := net.startCluster(t, "a")[0], make([]byte, 128<<10)
		var err error
		for n := 0; err == nil && n < 2000; n++ {
			_, _, err = a.Propose(t.Context(), entry)
		}
		if _, kept := a.logs.sizeAfter(0); !errors.Is(err, ErrBusy) || kept > 2*largeLog {
			t.Fatalf("with a log of %d MiB: %v", kept>>20, err)
		}
		time.Sleep(time.Second)
		if _, _, err := a.Propose(t.Context(), entry); err != nil {
			t.Errorf("a second later: %v", err)
		}
	})
}
