//go:build linux

package persist_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime/debug"
	"strings"
	"syscall"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var (
	largeStore = flag.Int("persist.store", 288, "MiB of data in TestLargerThanMemory")
	largeLimit = flag.Int("persist.limit", 256, "MiB of memory that its process may have")
)

const largeChild = "CLAVIGER_LARGE_STORE"

// TestLargerThanMemory fills a store with more than its process may have in memory, opens it again, reads it at random and as a whole,
// changes it and checks it. The kernel enforces the limit, and counts each of Go's 64 MiB arenas in full.
func TestLargerThanMemory(t *testing.T) {
	testtier.Long(t)
	if os.Getenv(largeChild) != "" {
		runWithMemoryLimit(t)
		return
	}
	if raceDetector {
		t.Skip("the race detector needs memory of its own")
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestLargerThanMemory$", "-test.v", "-test.timeout=0",
		fmt.Sprintf("-persist.store=%d", *largeStore), fmt.Sprintf("-persist.limit=%d", *largeLimit))
	cmd.Env = append(os.Environ(), largeChild+"="+t.TempDir())
	out, err := cmd.CombinedOutput()
	for line := range strings.Lines(string(out)) {
		if err != nil || strings.Contains(line, "MiB") {
			t.Log(strings.TrimSpace(line))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
}

func runWithMemoryLimit(t *testing.T) {
	limit := uint64(*largeLimit) << 20
	if err := syscall.Setrlimit(syscall.RLIMIT_DATA, &syscall.Rlimit{Cur: limit, Max: limit}); err != nil {
		t.Fatal(err)
	}
	debug.SetMemoryLimit(int64(limit) * 6 / 10)
	o := unsafeOptions(t, persist.Dir(os.Getenv(largeChild)))
	o.Cache = persist.NewCache(int(limit / 8))
	m := mustCreate(t, o)
	const size, batch = 3900, 1000
	value := func(i int) []byte { return []byte(strings.Repeat(fmt.Sprintf("%09d ", i), size/10)) }
	n := *largeStore << 20 / size
	for i := 0; i < n; i += batch {
		err := m.Update(t.Context(), func(tx *persist.Tx) error {
			for j := i; j < min(i+batch, n); j++ {
				if err := tx.Put(fmt.Appendf(nil, "%09d", j), value(j)); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	m.Close()
	m = mustOpen(t, o)
	for range 2000 {
		i := rand.IntN(n)
		err := m.Update(t.Context(), func(tx *persist.Tx) error {
			v, _, err := tx.Get(fmt.Appendf(nil, "%09d", i))
			if string(v) != string(value(i)) {
				t.Errorf("entry %d has %d bytes", i, len(v))
			}
			if err != nil || i%10 > 0 {
				return err
			}
			return tx.Put(fmt.Appendf(nil, "%09d", i), value(i))
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := m.Check(t.Context()); err != nil {
		t.Fatal(err)
	}
	s, err := m.Stats()
	if err != nil || s.Entries != int64(n) {
		t.Fatalf("%+v, want %d entries (%v)", s, n, err)
	}
	var used syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &used); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d MiB in the store, %d MiB on the disk; the process had %d MiB at most, its limit is %d MiB",
		s.Bytes>>20, s.FileBytes>>20, used.Maxrss>>10, *largeLimit)
}
