package persist_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/internal/v1/v1test"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// writeV1Store makes a store as the first release did, with its newest state in the second file, and confirms it.
func writeV1Store(t testing.TB, files *persisttest.Files, register *persisttest.Register) (want string) {
	t.Helper()
	names := []string{"store.a", "store.b"}
	var f [2]persist.File
	for i, name := range names {
		var err error
		if f[i], err = files.Create(name); err != nil {
			t.Fatal(err)
		}
	}
	w, err := v1test.Create(f[0], testKey(t, 'k'), "store")
	if err != nil {
		t.Fatal(err)
	}
	confirm := func() {
		seq, hash := w.Head()
		if err := register.Swap(t.Context(), seq, hash); err != nil {
			t.Fatal(err)
		}
	}
	confirm()
	for i := range releasedCommits {
		if i == 30 {
			if err := errors.Join(w.Compact(f[1]), f[0].Truncate(0)); err != nil {
				t.Fatal(err)
			}
		}
		if err := w.Commit(map[string][]byte{fmt.Sprintf("%02d", i): []byte(strings.Repeat(fmt.Sprint(i%10), 150*i)), fmt.Sprintf("%02d", i-3): nil}); err != nil {
			t.Fatal(err)
		}
		confirm()
	}
	if err := errors.Join(f[0].Sync(), f[1].Sync(), files.Sync()); err != nil {
		t.Fatal(err)
	}
	return v1ContentsAfter(releasedCommits)
}

const releasedCommits = 40

// v1ContentsAfter returns the contents of the store from writeV1Store after n commits. n must be at least 3.
func v1ContentsAfter(n int) string {
	var list []string
	for i := n - 3; i < n; i++ {
		list = append(list, fmt.Sprintf("%02d=%s", i, strings.Repeat(fmt.Sprint(i%10), 150*i)))
	}
	return strings.Join(list, " ")
}

// TestV1ConversionSurvivesCrashes cuts the power at each disk write during the conversion of a store of format 1. The store
// must then open with all its data, and with the same register.
func TestV1ConversionSurvivesCrashes(t *testing.T) {
	t.Parallel()
	steps := 1
	for step := 0; step <= steps; step++ {
		files, register := persisttest.NewFiles(), new(persisttest.Register)
		want := writeV1Store(t, files, register)
		old := files.Clone()
		files.FailAt(step, true)
		m, err := persist.Open(t.Context(), freshOptions(t, files, register))
		if step == 0 { // this run has no fault, and counts the disk operations
			steps = files.Ops()
			if err != nil || steps < 6 {
				t.Fatalf("%d steps, %v", steps, err)
			}
			if got := readContents(t, m); got != want {
				t.Fatalf("moved: %.80q, want %.80q", got, want)
			}
			mustPut(t, m, "more", "")
			m.Close()
			wantOpen(t, freshOptions(t, old, register), persist.ErrRolledBack)
			if n := len(files.Bytes("store.b")); n != 0 {
				t.Errorf("%d bytes of the old format are left", n)
			}
			continue
		}
		disk := files.Crash(rand.New(rand.NewPCG(uint64(step), 1)).IntN)
		if m, err = persist.Open(t.Context(), freshOptions(t, disk, register)); err != nil {
			t.Fatalf("stopped at step %d: %v", step, err)
		}
		if got := readContents(t, m); got != want {
			t.Fatalf("stopped at step %d: %.80q, want %.80q", step, got, want)
		}
		m.Close()
	}
}

// A store of format 1 is checked for a rollback, by that format's rules, before it is converted.
func TestV1StoreIsCheckedAgainstItsRegister(t *testing.T) {
	t.Parallel()
	files, register := persisttest.NewFiles(), new(persisttest.Register)
	writeV1Store(t, files, register)
	wantOpen(t, freshOptions(t, files.Clone(), new(persisttest.Register)), persist.ErrRolledBack)
	o := freshOptions(t, files.Clone(), new(persisttest.Register))
	o.AdoptRegister = true
	m := mustOpen(t, o)
	mustPut(t, m, "more", "")
	m.Close()
	o.AdoptRegister = false
	mustOpen(t, o).Close()
	// The host converts and changes a copy without a register, and then presents it with the real register.
	fork := files.Clone()
	m = mustOpen(t, unsafeOptions(t, fork))
	mustPut(t, m, "fork", "")
	m.Close()
	wantOpen(t, freshOptions(t, fork, register), persist.ErrRolledBack)
	wrong := freshOptions(t, files.Clone(), register)
	wrong.Key = testKey(t, 'x')
	wantOpen(t, wrong, persist.ErrWrongKey)
}
