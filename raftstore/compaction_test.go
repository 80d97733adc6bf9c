package raftstore

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// A large state gets a new snapshot only once the log has grown by the state's size.
func TestLargeSnapshotsWaitForLogGrowth(t *testing.T) {
	testtier.Long(t)
	synctest.Test(t, func(t *testing.T) {
		a := newTestNet().startCluster(t, "a")[0]
		grow := func(entries, size int) {
			t.Helper()
			data := strings.Repeat("x", size)
			for range entries {
				mustPropose(t, a, data)
			}
			time.Sleep(time.Minute) // of fake time, in which raft checks for compaction several times
		}
		const many = 9000 // more than Compaction.Threshold
		grow(many, 1)
		small := a.snaps.newestIndex()
		if small == 0 {
			t.Fatal("no snapshot of a small state")
		}
		grow(many, largeState/many+1)
		large, size := a.snaps.newestIndexAndSize()
		if large == small || size < largeState {
			t.Fatalf("a snapshot at %d with %d bytes, after one at %d", large, size, small)
		}
		grow(many, 1) // many entries, but far fewer bytes than the state
		if now := a.snaps.newestIndex(); now != large {
			t.Errorf("another snapshot at %d, after that at %d", now, large)
		}
		grow(200, largeState/100) // twice largeState in bytes
		if now := a.snaps.newestIndex(); now == large {
			t.Error("no snapshot, although the log has grown by more than the state")
		}
	})
}
