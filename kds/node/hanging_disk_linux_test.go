package node

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/node/internal/disk"
	"github.com/claviger/claviger/kds/state"
)

// The disk that stores the transparency log's leaves hangs. Restoring a snapshot must not wait for it indefinitely.
func TestHangingLeavesDoNotBlockASnapshot(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	leaves := &disk.Leaves{Dir: t.TempDir(), Allowance: 1 << 20, Log: slog.New(slog.DiscardHandler),
		Recent: func(from uint64) (uint64, [][32]byte) {
			if from > 10 {
				return from, nil
			}
			return 10, [][32]byte{{1}}
		}}
	pipe := filepath.Join(leaves.Dir, disk.LegacyFile) // opening it hangs until it has a writer
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = (&observedMachine{Machine: state.New(), leaves: leaves}).Restore(strings.NewReader("")) // it only has to return
	}()
	select {
	case <-done:
	case <-time.After(10 * time.Second):
		t.Error("Restore still waits for the disk after 10 s, so the node applies nothing")
	}
	writer, err := os.OpenFile(pipe, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer writer.Close()
	<-done
	_ = leaves.Flush() // waits for a write in the background
}

// A background write never finishes. A stopping node waits for it only until maxBackgroundWait.
func TestHangingDiskDoesNotBlockAStop(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := slog.New(slog.DiscardHandler)
		config := &Config{DataDir: t.TempDir()}
		n := &Node{life: new(lifecycle), log: log, disk: &dataDisk{leaves: newLeaves(config, state.New(), log), reserve: newReserve(config, log)}}
		write := make(chan struct{})
		defer close(write)
		n.life.work.Go(func() { <-write })
		began := time.Now()
		n.finishBackgroundWork()
		if took := time.Since(began); took != maxBackgroundWait {
			t.Errorf("the stop took %v, want %v", took, maxBackgroundWait)
		}
	})
}
