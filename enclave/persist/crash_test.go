package persist_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func renderModel(model map[string]string) string {
	var list []string
	for _, k := range slices.Sorted(maps.Keys(model)) {
		list = append(list, k+"="+model[k])
	}
	return strings.Join(list, " ")
}

// runWorkload runs a fixed workload: creation, commits, compaction and reopening. It returns the states that a reader may find
// afterwards: the last acknowledged one, and that of an operation whose outcome is unknown. created is false until Create has
// been acknowledged.
func runWorkload(ctx context.Context, o persist.Options) (sure, maybe string, created bool, err error) {
	model := map[string]string{}
	m, err := persist.Create(ctx, o)
	if err != nil {
		return "", "", false, err
	}
	defer func() { m.Close() }()
	for i := range 6 {
		before := renderModel(model)
		model[fmt.Sprint("k", i%4)] = strings.Repeat(fmt.Sprint(i), 300*i)
		delete(model, fmt.Sprint("k", (i+2)%4))
		err := m.Update(ctx, func(tx *persist.Tx) error {
			return errors.Join(
				tx.Put([]byte(fmt.Sprint("k", i%4)), []byte(strings.Repeat(fmt.Sprint(i), 300*i))),
				tx.Delete([]byte(fmt.Sprint("k", (i+2)%4))))
		})
		if err != nil {
			return before, renderModel(model), true, err
		}
		switch i {
		case 1, 4:
			err = m.Compact(ctx)
		case 3:
			if err = m.Close(); err == nil {
				var again *persist.Map
				if again, err = persist.Open(ctx, o); err == nil {
					m = again
				}
			}
		}
		if err != nil {
			return renderModel(model), renderModel(model), true, err
		}
	}
	return renderModel(model), renderModel(model), true, nil
}

// TestCrashAtEveryStep cuts the power at each disk write of the workload, and opens several states that the disk could then
// have.
func TestCrashAtEveryStep(t *testing.T) {
	t.Parallel()
	for _, registered := range []bool{false, true} {
		options := func(f persist.Files, r persist.Register) persist.Options {
			if registered {
				return freshOptions(t, f, r)
			}
			return unsafeOptions(t, f)
		}
		files := persisttest.NewFiles()
		if _, _, _, err := runWorkload(t.Context(), options(files, new(persisttest.Register))); err != nil {
			t.Fatal(err)
		}
		steps := files.Ops()
		if steps < 30 {
			t.Fatalf("only %d steps", steps)
		}
		for step := 1; step <= steps; step++ {
			files, register := persisttest.NewFiles(), new(persisttest.Register)
			files.FailAt(step, true)
			sure, maybe, created, _ := runWorkload(t.Context(), options(files, register))
			for seed := range uint64(12) {
				rng := rand.New(rand.NewPCG(uint64(step), seed))
				disk := files.Crash(rng.IntN)
				m, err := persist.Open(t.Context(), options(disk, register))
				if !created && errors.Is(err, persist.ErrNotFound) {
					m, err = persist.Create(t.Context(), options(disk, register))
				}
				if err != nil {
					t.Fatalf("step %d, disk %d (register %v): %v", step, seed, registered, err)
				}
				if got := readContents(t, m); got != sure && got != maybe {
					t.Fatalf("step %d, disk %d: %.80q\nwant %.80q\n  or %.80q", step, seed, got, sure, maybe)
				}
				if !registered { // a register serves one disk only
					mustPut(t, m, "alive", "yes")
				}
				if err := persist.Whole(t.Context(), m); err != nil {
					t.Fatalf("step %d, disk %d: %v", step, seed, err)
				}
				m.Close()
				if registered {
					break
				}
			}
		}
	}
}

// TestFailedOperationAtEveryStep fails one operation and lets the process live:
// what it then reports must agree with what a reader finds.
func TestFailedOperationAtEveryStep(t *testing.T) {
	t.Parallel()
	failed := 0
	for step := 1; step <= 60; step++ {
		files := persisttest.NewFiles()
		files.FailAt(step, false)
		o := unsafeOptions(t, files)
		sure, maybe, created, err := runWorkload(t.Context(), o)
		if err != nil {
			failed++
		}
		if !created {
			continue
		}
		files.FailAt(0, false)
		m, err := persist.Open(t.Context(), o)
		if err != nil {
			t.Fatalf("step %d: %v", step, err)
		}
		if got := readContents(t, m); got != sure && got != maybe {
			t.Fatalf("step %d: %.80q, want %.80q or %.80q", step, got, sure, maybe)
		}
		mustPut(t, m, "alive", "yes")
		if err := persist.Whole(t.Context(), m); err != nil {
			t.Fatalf("step %d: %v", step, err)
		}
		m.Close()
	}
	if failed < 20 {
		t.Fatalf("only %d of the injected faults caused an error, want at least 20", failed)
	}
}

// If writing a page or the head fails, only that transaction fails. If the fsync fails, the state of the disk is unknown, and the Map stops
// with ErrFailed.
func TestFullDiskFailsOnlyTheTransaction(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	o := unsafeOptions(t, files)
	m := mustCreate(t, o)
	mustPut(t, m, "a", "1")
	files.FailAt(1, false) // the first disk operation of the commit: its pages
	err := putEntries(t.Context(), m, "a", strings.Repeat("2", 5000))
	if !errors.Is(err, persisttest.ErrInjected) || errors.Is(err, persist.ErrFailed) {
		t.Fatalf("a failed write: %v", err)
	}
	mustPut(t, m, "b", "2")
	files.FailAt(2, false) // the head
	if err := putEntries(t.Context(), m, "a", "3"); !errors.Is(err, persisttest.ErrInjected) || errors.Is(err, persist.ErrFailed) {
		t.Fatalf("a failed write of the head: %v", err)
	}
	if got := readContents(t, m); got != "a=1 b=2" {
		t.Fatalf("after two refusals: %q", got)
	}
	files.FailAt(3, false) // the fsync
	if err := putEntries(t.Context(), m, "a", "3"); !errors.Is(err, persist.ErrFailed) {
		t.Fatalf("a failed fsync: %v, want ErrFailed", err)
	}
	if err := m.View(t.Context(), func(*persist.Tx) error { return nil }); !errors.Is(err, persist.ErrFailed) {
		t.Fatalf("reading after a failed fsync: %v", err)
	}
}

// TestFailedCompactionLosesNoData fails each step of a compaction; a reader finds every commit.
func TestFailedCompactionLosesNoData(t *testing.T) {
	t.Parallel()
	failed := 0
	for step := 1; step <= 6; step++ {
		files := persisttest.NewFiles()
		o := unsafeOptions(t, files)
		m := mustCreate(t, o)
		mustPut(t, m, "a", "1", "large", strings.Repeat("x", 300_000))
		mustPut(t, m, "large", "")
		files.FailAt(step, false)
		err := m.Compact(t.Context())
		if err != nil {
			failed++
		}
		files.FailAt(0, false)
		for i := range 3 {
			disk := files.Crash(rand.New(rand.NewPCG(uint64(step), uint64(i))).IntN)
			if got := readContents(t, mustOpen(t, unsafeOptions(t, disk))); got != "a=1 large=" {
				t.Fatalf("step %d: %q", step, got)
			}
		}
		if errors.Is(err, persist.ErrFailed) {
			m.Close()
			m = mustOpen(t, o)
		}
		mustPut(t, m, "b", "2")
		m.Close()
		if got := readContents(t, mustOpen(t, o)); got != "a=1 b=2 large=" {
			t.Fatalf("step %d: %q", step, got)
		}
	}
	if failed < 2 { // head, sync
		t.Fatalf("%d compactions failed", failed)
	}
}

// After deletions the file shrinks: gradually with later commits, or at once with Compact.
func TestSpaceIsReturned(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for _, compact := range []bool{false, true} {
		files, register := persisttest.NewFiles(), new(persisttest.Register)
		m := mustCreate(t, freshOptions(t, files, register))
		for i := range 60 { // 24 MiB, and entries that stay between them
			mustPut(t, m, fmt.Sprintf("gone/%d", i), strings.Repeat("x", 400_000), fmt.Sprintf("stays/%02d", i), strings.Repeat("y", 3000))
		}
		full := len(files.Bytes("store.a"))
		for i := range 60 {
			if err := m.Update(t.Context(), func(tx *persist.Tx) error { return tx.Delete(fmt.Appendf(nil, "gone/%d", i)) }); err != nil {
				t.Fatal(err)
			}
		}
		if compact {
			if err := m.Compact(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		for i := range 100 {
			mustPut(t, m, "n", fmt.Sprint(i))
		}
		if left := len(files.Bytes("store.a")); left > full/4 {
			t.Errorf("compact %v: %d bytes of %d are left", compact, left, full)
		}
		if err := persist.Whole(t.Context(), m); err != nil {
			t.Error(err)
		}
		before := readContents(t, m)
		m.Close()
		if readContents(t, mustOpen(t, freshOptions(t, files, register))) != before {
			t.Error("the smaller store differs")
		}
	}
}

func TestCommitsKeepTheFileSmall(t *testing.T) {
	t.Parallel()
	files, register := persisttest.NewFiles(), new(persisttest.Register)
	o := freshOptions(t, files, register)
	m := mustCreate(t, o)
	value, largest := strings.Repeat("v", 100<<10), 0
	for i := range 100 {
		mustPut(t, m, fmt.Sprint("k", i%3), value[:len(value)-i])
		largest = max(largest, len(files.Bytes("store.a"))+len(files.Bytes("store.b")))
	}
	if largest > 4<<20 {
		t.Fatalf("100 values of 100 KiB under 3 keys grew the files to %d bytes", largest)
	}
	before := readContents(t, m)
	m.Close()
	if readContents(t, mustOpen(t, o)) != before {
		t.Fatal("the compacted store differs")
	}
}

// TestModel compares the store with a map over random transactions, compactions,
// reopenings and crashes.
func TestModel(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		files, register := persisttest.NewFiles(), new(persisttest.Register)
		m, err := persist.Create(t.Context(), freshOptions(t, files, register))
		if err != nil {
			rt.Fatal(err)
		}
		model := map[string]string{}
		keys := rapid.SampledFrom([]string{"a", "b", "b/1", "b/2", "c", "\xff"})
		reopen := func(f *persisttest.Files) {
			files = f
			if m, err = persist.Open(t.Context(), freshOptions(t, files, register)); err != nil {
				rt.Fatal(err)
			}
		}
		rt.Repeat(map[string]func(*rapid.T){
			"update": func(rt *rapid.T) {
				next, abort := maps.Clone(model), rapid.Bool().Draw(rt, "abort")
				stop := errors.New("stop")
				err := m.Update(t.Context(), func(tx *persist.Tx) error {
					for range rapid.IntRange(1, 5).Draw(rt, "ops") {
						k := keys.Draw(rt, "key")
						if rapid.Bool().Draw(rt, "put") {
							v := strings.Repeat("v", rapid.IntRange(0, 1500).Draw(rt, "size"))
							next[k] = v
							if err := tx.Put([]byte(k), []byte(v)); err != nil {
								return err
							}
							continue
						}
						delete(next, k)
						if err := tx.Delete([]byte(k)); err != nil {
							return err
						}
					}
					if abort {
						return stop
					}
					return nil
				})
				if abort && errors.Is(err, stop) {
					return
				}
				if err != nil {
					rt.Fatal(err)
				}
				model = next
			},
			"compact": func(rt *rapid.T) {
				if err := m.Compact(t.Context()); err != nil {
					rt.Fatal(err)
				}
			},
			"reopen": func(rt *rapid.T) { m.Close(); reopen(files) },
			"crash": func(rt *rapid.T) {
				seed := rapid.Uint64().Draw(rt, "disk")
				reopen(files.Crash(rand.New(rand.NewPCG(seed, 0)).IntN))
			},
			"": func(rt *rapid.T) {
				if got, want := readContents(t, m), renderModel(model); got != want {
					rt.Fatalf("%q, want %q", got, want)
				}
				if err := persist.Whole(t.Context(), m); err != nil {
					rt.Fatal(err)
				}
			},
		})
	})
}

// Compaction also relocates the allocation bitmap, so that its pages do not keep the file large.
func TestBitmapIsMoved(t *testing.T) {
	t.Parallel()
	m := mustCreate(t, unsafeOptions(t, persisttest.NewFiles()))
	change := func(step int, do func(tx *persist.Tx, key []byte) error) {
		err := m.Update(t.Context(), func(tx *persist.Tx) error {
			for i := 0; i < 1600; i += step {
				if err := do(tx, fmt.Appendf(nil, "%04d", i)); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	large := func(size int) {
		change(200, func(tx *persist.Tx, key []byte) error { return tx.Put(append(key, 'x'), make([]byte, size)) })
	}
	change(1, func(tx *persist.Tx, key []byte) error { return tx.Put(key, make([]byte, 3000)) })
	large(500_000)
	change(2, func(tx *persist.Tx, key []byte) error { return tx.Delete(key) }) // too many free ranges to list in the head
	large(0)
	if err := m.Compact(t.Context()); err != nil {
		t.Fatal(err)
	}
	mustPut(t, m, "a", "1")
	if s, err := m.Stats(); err != nil || s.FileBytes > 6<<20 {
		t.Errorf("Stats after the compaction = %+v, %v; want a file of at most 6 MiB", s, err)
	}
	if err := persist.Whole(t.Context(), m); err != nil {
		t.Error(err)
	}
}

// A store that was closed, or whose register knows the newest version, is opened as it is.
func TestOpeningWritesNothing(t *testing.T) {
	t.Parallel()
	files, register := persisttest.NewFiles(), new(persisttest.Register)
	m := mustCreate(t, freshOptions(t, files, register))
	mustPut(t, m, "a", "1")
	crashed := files.Clone()
	m.Close()
	for _, o := range []persist.Options{freshOptions(t, files, register), unsafeOptions(t, files.Clone()), freshOptions(t, crashed, register)} {
		on := o.Files.(*persisttest.Files)
		on.FailAt(0, false)
		mustOpen(t, o)
		if on.Ops() != 0 {
			t.Errorf("opening has changed the disk %d times", on.Ops())
		}
	}
}

// A process dies or its fsync fails during a commit, while the machine keeps running. The state that the next process reads
// must survive a later power loss, and so must its further commits.
func TestStateReadAfterACrashIsDurable(t *testing.T) {
	t.Parallel()
	for name, died := range map[string]bool{"the process died": true, "the fsync failed": false} {
		for _, closes := range []bool{true, false} {
			files := persisttest.NewFiles()
			m := mustCreate(t, unsafeOptions(t, files))
			mustPut(t, m, "a", strings.Repeat("1", 3000))
			files.FailAt(3, died) // page, head, fsync
			if err := putEntries(t.Context(), m, "a", strings.Repeat("2", 3000)); !errors.Is(err, persist.ErrFailed) {
				t.Fatalf("%s: the interrupted commit = %v, want ErrFailed", name, err)
			}
			files.FailAt(0, false)
			m.Close()
			m = mustOpen(t, unsafeOptions(t, files))
			want := readContents(t, m)
			if closes {
				m.Close()
			} else {
				mustPut(t, m, "b", "3")
				want += " b=3"
			}
			for seed := range uint64(20) {
				disk := files.Crash(rand.New(rand.NewPCG(seed, 0)).IntN)
				m, err := persist.Open(t.Context(), unsafeOptions(t, disk))
				if err != nil {
					t.Errorf("%s, closed %v, disk %d: %v", name, closes, seed, err)
					break
				}
				if got := readContents(t, m); got != want {
					t.Errorf("%s, closed %v, disk %d: %.20q, want %.20q", name, closes, seed, got, want)
					break
				}
				m.Close()
			}
		}
	}
}
