package disk

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// tail simulates the newest leaves that a state machine keeps in memory. Each leaf encodes its index.
type tail struct{ history, first, end uint64 }

func numberedLeaf(history, n uint64) [32]byte {
	return [32]byte{byte(history), byte(n), byte(n >> 8), byte(n >> 16), 1}
}

func (t *tail) Leaves(from uint64) (uint64, [][32]byte) {
	from = max(t.first, min(from, t.end))
	var leaves [][32]byte
	for n := from; n < t.end; n++ {
		leaves = append(leaves, numberedLeaf(t.history, n))
	}
	return from, leaves
}

func TestLeavesAreServedFromMemoryAndDisk(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	boot := func(machine *tail) *Leaves {
		return leavesIn(dir, machine)
	}
	check := func(l *Leaves, from, first, count, history uint64) {
		t.Helper()
		at, leaves := l.From(from)
		if at != first || uint64(len(leaves)) != count {
			t.Errorf("from %d: %d leaves from %d on, want %d from %d on", from, len(leaves), at, count, first)
		} else if count > 0 && (leaves[0] != numberedLeaf(history, first) || leaves[count-1] != numberedLeaf(history, first+count-1)) {
			t.Errorf("from %d: the leaves run from %x to %x, want those of history %d", from, leaves[0], leaves[count-1], history)
		}
	}
	machine := &tail{history: 1, end: 1000}
	one := boot(machine)
	check(one, 0, 0, 1000, 1) // before anything is on the disk
	for _, machine.end = range []uint64{1000, 1000, 5000, 9000} {
		if err := one.Flush(); err != nil {
			t.Fatal(err)
		}
	}
	machine.first = 8000 // the machine drops older leaves from memory
	check(one, 10, 10, api.MaxLeaves, 1)
	check(one, 7999, 7999, 1, 1)
	check(one, 8500, 8500, 500, 1)
	check(one, 9000, 9000, 0, 1)
	check(one, 1<<62, 9000, 0, 1)

	// The next boot begins with a snapshot. It serves earlier leaves from the disk, and skips those that were never written.
	machine = &tail{history: 1, first: 9500, end: 9700}
	two := boot(machine)
	check(two, 100, 100, api.MaxLeaves, 1)
	if err := two.Flush(); err != nil {
		t.Fatal(err)
	}
	machine.first, machine.end = 9700, 9700
	check(two, 8990, 8990, 10, 1)
	check(two, 9100, 9500, 200, 1)

	// With a damaged directory, the leaves in memory are still served.
	if err := os.RemoveAll(filepath.Join(dir, segmentDir)); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, segmentDir), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	three := boot(&tail{history: 1, first: 9500, end: 9700})
	if three.Flush() == nil {
		t.Error("a file was used as a directory")
	}
	check(three, 100, 9500, 200, 1)
}

func leavesIn(dir string, machine *tail) *Leaves {
	return &Leaves{Recent: machine.Leaves, Dir: dir, Allowance: 1 << 20, Log: slog.New(slog.DiscardHandler)}
}

// applyUpTo applies the largest entries. The machine forgets its leaves as early as a real one may.
func (t *tail) applyUpTo(l *Leaves, end uint64) {
	for t.end < end {
		t.end = min(end, t.end+state.MaxReleases)
		t.first = max(t.first, t.end-min(t.end, 8192))
		l.NoteApplied()
	}
}

// wantRange checks that l has exactly these leaves.
func wantRange(t *testing.T, l *Leaves, next, end uint64) {
	t.Helper()
	for first, leaves := l.From(0); next < end; first, leaves = l.From(next) {
		if first != next || len(leaves) == 0 {
			t.Fatalf("%d leaves from %d on, want leaf %d", len(leaves), first, next)
		}
		for _, leaf := range leaves {
			if next++; leaf != numberedLeaf(0, next-1) {
				t.Fatalf("leaf %d is wrong", next-1)
			}
		}
	}
}

func TestOnlyLeavesBeyondTheAllowanceAreDropped(t *testing.T) {
	t.Parallel()
	machine := &tail{first: 1000, end: 1000}
	l := leavesIn(t.TempDir(), machine)
	var legacy []byte
	for n := range machine.end {
		leaf := numberedLeaf(0, n)
		legacy = append(legacy, leaf[:]...)
	}
	if err := os.WriteFile(filepath.Join(l.Dir, LegacyFile), legacy, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct{ oldest, end uint64 }{{0, 32768}, {0, 40959}, {8192, 40960}, {294912, 327680}} {
		machine.applyUpTo(l, step.end)
		if err := l.Flush(); err != nil {
			t.Fatal(err)
		}
		wantRange(t, l, step.oldest, step.end)
	}
	segments, _ := os.ReadDir(filepath.Join(l.Dir, segmentDir))
	if _, err := os.Stat(filepath.Join(l.Dir, LegacyFile)); err == nil || len(segments) != 4 || l.Missed.Load() > 0 {
		t.Errorf("%d segments, %d missed leaves, and the legacy file: %v, want 4 segments, none missed, and no legacy file", len(segments), l.Missed.Load(), err)
	}
}

func TestLeavesWaitForTheDiskAndGapsAreCounted(t *testing.T) {
	t.Parallel()
	machine := new(tail)
	l := leavesIn(t.TempDir(), machine)
	obstacle := filepath.Join(l.Dir, segmentDir)
	if err := os.WriteFile(obstacle, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	machine.applyUpTo(l, 30000)
	wantRange(t, l, 0, 30000)
	if err := errors.Join(os.Remove(obstacle), l.Flush()); err != nil {
		t.Fatal(err)
	}
	wantRange(t, leavesIn(l.Dir, machine), 0, 30000)
	machine.first, machine.end = 30500, 30600 // a snapshot
	if err := l.Flush(); err != nil || l.Missed.Load() != 500 {
		t.Errorf("%d missed leaves, %v, want 500", l.Missed.Load(), err)
	}
}

// A cluster with full disks releases no keys, so the space must come back without a new leaf.
func TestLowerAllowanceFreesSpaceWithoutANewLeaf(t *testing.T) {
	t.Parallel()
	const end = 4 * segmentLeaves
	before := leavesIn(t.TempDir(), &tail{end: end})
	after := leavesIn(before.Dir, &tail{first: end, end: end})
	after.Allowance = segmentLeaves * LeafSize
	if err := errors.Join(before.Flush(), after.Flush()); err != nil {
		t.Fatal(err)
	}
	wantRange(t, after, end-segmentLeaves, end)
}
