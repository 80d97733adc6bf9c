package disk

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestHangingDiskDoesNotStopApply(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	machine := &tail{first: 10, end: 8000}
	l := leavesIn(t.TempDir(), machine)
	pipe := filepath.Join(l.Dir, LegacyFile) // opening it hangs until it has a writer
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}
	for range 10 * collectEvery {
		l.NoteApplied()
		l.mu.Lock()
		machine.end += 100
		machine.first = max(10, machine.end-min(machine.end, 10000))
		l.mu.Unlock()
	}
	writer, err := os.OpenFile(pipe, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(l.Flush(), os.Remove(pipe), writer.Close()); err != nil {
		t.Fatal(err)
	}
	wantRange(t, l, 10, machine.end)
}
