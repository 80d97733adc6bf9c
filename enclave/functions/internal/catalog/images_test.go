package catalog

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/internal/workload/workloadkeys/workloadkeystest"
)

// Images are bounded in number and size. The least recently used ones go first.
func TestImagesEvictLeastRecentlyUsed(t *testing.T) {
	now, table := time.Unix(1e9, 0), new(persisttest.Table)
	cfg := &Config{Keys: workloadkeys.Of(workloadkeystest.NewPolicy("p").Keys()), DiskBytes: 10 * imagesQuotaDivisor << 10, Clock: func() time.Time { return now }}
	hosts, err := OpenTable(t.Context(), cfg, table, true)
	if err != nil {
		t.Fatal(err)
	}
	defer hosts.Store.Close()
	images := hosts.Images()
	key := func(project, image byte) ImageKey { return ImageKeyOf(wire.ProjectID{project}, [32]byte{image}) }
	put := func(key ImageKey, size int) {
		t.Helper()
		now = now.Add(2 * imageUsedStep)
		if err := images.Put(t.Context(), key, make([]byte, size)); err != nil {
			t.Fatal(err)
		}
	}
	// Ten images fill the quota of 10 KiB.
	for project := range byte(10) {
		put(key(project, 0), 1<<10)
	}
	now = now.Add(2 * imageUsedStep)
	images.Used(t.Context(), key(0, 0))
	put(key(10, 0), 2<<10) // evicts projects 1 and 2, because project 0 was just used
	put(key(0, 1), 1<<10)  // evicts project 3
	put(key(0, 2), 1<<10)  // evicts key(0, 0), because a project keeps only two images
	want := []ImageKey{key(0, 1), key(0, 2), key(4, 0), key(5, 0), key(6, 0), key(7, 0), key(8, 0), key(9, 0), key(10, 0)}
	all, err := images.readRecords(t.Context(), prefixImage)
	if left := slices.Sorted(maps.Keys(all)); err != nil || !slices.Equal(left, want) {
		t.Errorf("remaining images:\n%q, %v; want\n%q", left, err, want)
	}
	for _, gone := range []ImageKey{key(0, 0), key(1, 0)} {
		if head, err := table.Head(t.Context(), gone.Store(), 0); err != nil || head.Version != 0 {
			t.Errorf("the evicted image %s is still in the table (error: %v)", gone.Store(), err)
		}
	}
}
