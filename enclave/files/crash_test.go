package files_test

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// history counts the states that a file system goes through. A crash may leave any state since the last successful Sync.
type history struct {
	fs     *files.FS
	count  int             // states so far
	synced int             // the first state that a crash may leave
	seen   func(*files.FS) // called with each state, if set
}

func (h *history) recordState(errs ...error) error {
	if err := errors.Join(errs...); err != nil {
		return err
	}
	h.count++
	if h.seen != nil {
		h.seen(h.fs)
	}
	return nil
}

func (h *history) syncAndRecord() error {
	if err := h.fs.Sync(); err != nil {
		return err
	}
	h.synced = h.count - 1
	return nil
}

// runWorkload runs operations that need deferred cleanup: large files, stepwise removals and truncations, and unlinked open files.
// Each operation makes one state. A change that needs several commits is split into pieces that each make one.
func (h *history) runWorkload() error {
	f := h.fs
	pattern := func(n int, b byte) []byte { return slices.Repeat([]byte{b}, n) }
	log, err := f.OpenFile("log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	steps := []func() error{
		func() error { return h.recordState(err) },
		func() error { return h.recordState(f.MkdirAll("d/e/f", 0o700)) },
		func() error { return h.recordState(writeBytes(log, pattern(5000, 1))) },
		h.syncAndRecord,
		func() error { return h.recordState(f.WriteFile("long", pattern(300<<10, 2), 0o600)) },
		func() error { return h.recordState(writeBytes(log, pattern(300, 3))) },
		func() error { return h.recordState(f.WriteFile("d/e/small", pattern(700, 4), 0o600)) },
		func() error { return h.recordState(f.WriteFile("d/e/f/mid", pattern(30<<10, 5), 0o600)) },
		h.syncAndRecord,
		func() error { return h.recordState(f.Truncate("long", 5000)) },
		func() error { return h.recordState(f.Truncate("long", 290<<10)) }, // what was cut must read as zeros
		func() error { return h.recordState(f.Rename("d/e/small", "small")) },
		func() error { return h.recordState(writeBytes(log, pattern(9000, 6))) },
		func() error { return h.recordState(f.Rename("log", "d/log")) },
		func() error { return h.recordState(f.RemoveAll("d")) }, // with a file that is open
		func() error { return h.recordState(writeBytes(log, pattern(100, 7))) },
		h.syncAndRecord,
		func() error { return h.recordState(f.Remove("long")) },
		func() error { return h.recordState(f.WriteFile("small", pattern(270<<10, 8), 0o600)) },
		h.syncAndRecord,
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func writeBytes(f *files.File, b []byte) error {
	_, err := f.Write(b)
	return err
}

// startHistory makes an empty file system on a disk.
func startHistory(t *testing.T, disk *persisttest.Files) (*history, *persist.Map) {
	m, err := persist.Create(t.Context(), storeOptions(t, disk))
	mustSucceed(t, err)
	f := openFS(t, m, noAutoCommit)
	f.Hurry()
	return &history{fs: f, count: 1}, m
}

// TestPowerLossAtEveryStep stops the disk at each of its operations and opens what it may hold then: one of the states
// since the last Sync, with no space lost.
func TestPowerLossAtEveryStep(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	disk := persisttest.NewFiles()
	h, _ := startHistory(t, disk)
	states := []string{renderTree(t, h.fs)}
	h.seen = func(f *files.FS) { states = append(states, renderTree(t, f)) }
	disk.FailAt(0, false)
	mustSucceed(t, h.runWorkload())
	steps, found := disk.Ops(), map[int]bool{}
	for step := 1; step <= steps; step++ {
		disk := persisttest.NewFiles()
		h, m := startHistory(t, disk)
		disk.FailAt(step, true)
		if err := h.runWorkload(); err == nil {
			t.Fatalf("step %d did not fail", step)
		}
		for seed := range uint64(3) {
			rng := rand.New(rand.NewPCG(uint64(step), seed))
			got := reopenAndAudit(t, disk.Crash(rng.IntN))
			may := states[h.synced:min(h.count+1, len(states))] // including the operation in progress
			at := slices.Index(may, got)
			if at < 0 {
				t.Fatalf("step %d, disk %d: none of the %d states since the last Sync:\n%s\nthese are\n%s", step, seed, len(may), got, strings.Join(may, "\n"))
			}
			found[h.synced+at] = true
		}
		h.fs.Close()
		m.Close()
	}
	if steps < 40 || len(found) < 10 {
		t.Fatalf("%d steps and %d states: the test does not test much", steps, len(found))
	}
	t.Logf("%d steps left %d states of %d", steps, len(found), len(states))
}

// reopenAndAudit returns the file tree on a disk, and checks that no space has leaked.
func reopenAndAudit(t *testing.T, disk *persisttest.Files) string {
	m, err := persist.Open(t.Context(), storeOptions(t, disk))
	mustSucceed(t, err)
	defer m.Close()
	f := openFS(t, m, noAutoCommit)
	f.Hurry()
	got := renderTree(t, f)
	f.Settle()
	if again := renderTree(t, f); again != got {
		t.Fatalf("finishing the removals changed the files from\n%s\nto\n%s", got, again)
	}
	mustSucceed(t, f.Close())
	lost, err := files.Audit(t.Context(), m, "")
	mustSucceed(t, err)
	if len(lost) > 0 {
		t.Fatalf("lost on the disk: %s\nfiles:\n%s", fmt.Sprint(lost), got)
	}
	return got
}

// A durable commit counts even if the register's response is lost. If the outcome cannot be determined, the file system fails
// instead of guessing.
func TestCommitWithUnknownOutcome(t *testing.T) {
	t.Parallel()
	register := &persisttest.Register{}
	o := storeOptions(t, persisttest.NewFiles())
	o.NoFreshnessUnsafe, o.Register = false, register
	m, err := persist.Create(t.Context(), o)
	mustSucceed(t, err)
	defer m.Close()
	f := openFS(t, m, noAutoCommit)
	defer f.Close()
	journal := func() { mustSucceed(t, f.WriteFile("journal", []byte("text"), 0o600), f.Sync()) }

	journal()
	register.Lose(1)
	mustSucceed(t, f.RemoveSync("journal"))
	_, err = f.Stat("journal")
	wantError(t, err, fs.ErrNotExist)

	journal()
	// Now the response to the retry is lost too.
	register.Lose(2)
	wantError(t, f.RemoveSync("journal"), persist.ErrFailed)
	if _, err = f.Stat("journal"); err == nil || errors.Is(err, fs.ErrNotExist) {
		t.Errorf("after a commit of unknown outcome: %v", err)
	}
}
