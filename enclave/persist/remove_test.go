package persist_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/internal/v1/v1test"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// storeIn creates a closed store with some data, and returns its options. If released is set, the store has format 1.
func storeIn(t *testing.T, files persist.Files, released bool) persist.Options {
	t.Helper()
	o := persist.Options{Files: files, Name: "s", Key: testKey(t, 'k'), NoFreshnessUnsafe: true}
	if released {
		old, err := files.Create("s.a")
		if err != nil {
			t.Fatal(err)
		}
		w, err := v1test.Create(old, o.Key, "s")
		if err != nil {
			t.Fatal(err)
		}
		live, err := files.Create("s.b")
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(w.Commit(map[string][]byte{"k": make([]byte, 100_000)}), w.Compact(live), old.Truncate(0), old.Close(), live.Sync(), live.Close(), files.Sync()); err != nil {
			t.Fatal(err)
		}
		return o
	}
	m, err := persist.Create(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	if err := m.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("k"), make([]byte, 100_000)) }); err != nil {
		t.Fatal(err)
	}
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	return o
}

func TestRemove(t *testing.T) {
	t.Parallel()
	for name, files := range map[string]persist.Files{"memory": persisttest.NewFiles(), "directory": persist.Dir(t.TempDir())} {
		for _, released := range []bool{false, true} {
			o := storeIn(t, files, released)
			m, err := persist.Open(t.Context(), o) // converts a store of format 1
			if err != nil {
				t.Fatal(err)
			}
			if err := persist.Remove(files, "s"); !errors.Is(err, persist.ErrLocked) {
				t.Errorf("%s: an open store: %v, want ErrLocked", name, err)
			}
			if err := m.Close(); err != nil {
				t.Fatal(err)
			}
			for range 2 { // the second time there is none
				if err := persist.Remove(files, "s"); err != nil {
					t.Fatalf("%s: %v", name, err)
				}
			}
			if _, err := persist.Open(t.Context(), o); !errors.Is(err, persist.ErrNotFound) {
				t.Errorf("%s: a removed store: %v, want ErrNotFound", name, err)
			}
		}
	}
	if err := persist.Remove(struct{ persist.Files }{persisttest.NewFiles()}, "s"); !errors.Is(err, persist.ErrNoRemover) {
		t.Errorf("a file layer that cannot remove: %v", err)
	}
	if err := persist.Remove(persisttest.NewFiles(), "../s"); !errors.Is(err, persist.ErrOptions) {
		t.Errorf("a name with a path: %v", err)
	}
}

// The power fails at each step of Remove. Afterwards the store either is gone or still opens, and a second Remove succeeds.
func TestCrashDuringRemove(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	gone, kept := 0, 0
	for _, released := range []bool{false, true} {
		for step := 1; step <= 5; step++ {
			for range 8 {
				files := persisttest.NewFiles()
				o := storeIn(t, files, released)
				files.FailAt(step, true)
				_ = persist.Remove(files, "s")
				disk := files.Crash(random.IntN)
				o.Files = disk
				switch m, err := persist.Open(context.Background(), o); {
				case err == nil:
					kept++
					if err := m.Close(); err != nil {
						t.Fatal(err)
					}
				case errors.Is(err, persist.ErrNotFound):
					gone++
				default:
					t.Fatalf("step %d, released %v: %v", step, released, err)
				}
				if err := persist.Remove(disk, "s"); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	if gone == 0 || kept == 0 {
		t.Errorf("%d gone, %d kept: not both ways were seen", gone, kept)
	}
}

// Remove also deletes the file of an unfinished Create or format conversion.
func TestRemoveUnfinished(t *testing.T) {
	t.Parallel()
	for _, there := range []bool{true, false} {
		files := persisttest.NewFiles()
		if there {
			storeIn(t, files, false)
		}
		files.Set("s.new", []byte("sealed"))
		if err := persist.Remove(files, "s"); err != nil {
			t.Fatal(err)
		}
		if left := files.Names(); len(left) > 0 {
			t.Errorf("%q are left", left)
		}
	}
}
