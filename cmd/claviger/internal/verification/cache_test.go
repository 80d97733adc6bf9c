package verification

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
)

func writeAged(t testing.TB, name string, raw []byte) {
	t.Helper()
	old := time.Now().Add(-time.Hour)
	if err := errors.Join(os.WriteFile(name, raw, 0o600), os.Chtimes(name, old, old)); err != nil {
		t.Fatal(err)
	}
}

// The cache reads an unchanged file once, however many lines need it. It does not keep errors or files that were just modified.
func TestCollateralIsReadOnce(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	var mu sync.Mutex
	reads := 0
	form := &files.Form[[]byte]{As: func(raw []byte) ([]byte, error) {
		mu.Lock()
		defer mu.Unlock()
		reads++
		if bytes.Equal(raw, []byte("bad")) {
			return nil, errors.New("bad")
		}
		return raw, nil
	}}
	cache := &fileCache{s: &cli.Streams{}}
	name := filepath.Join(dir, "file")
	countReads := func(times int) (read int) {
		reads = 0
		var all sync.WaitGroup
		for range times {
			all.Go(func() { cache.read(name, form, time.Now()) })
		}
		all.Wait()
		return reads
	}
	writeAged(t, name, []byte("one"))
	if n := countReads(50); n != 1 {
		t.Errorf("an unchanged file was read %d times, want once", n)
	}
	writeAged(t, name, []byte("four"))
	if raw, err := cache.read(name, form, time.Now()); string(raw) != "four" || err != nil {
		t.Errorf("read after a change = %q, %v; want the new content", raw, err)
	}
	writeAged(t, name, []byte("bad"))
	if _, err := cache.read(name, form, time.Now()); err == nil || len(cache.files) != 0 {
		t.Errorf("read an invalid file: got %v with %d cached files, want an error and none", err, len(cache.files))
	}
	if err := os.WriteFile(name, []byte("new"), 0o600); err != nil {
		t.Fatal(err)
	}
	if n := countReads(3); n != 3 {
		t.Errorf("a file that has just changed was read %d times for 3 requests, want 3", n)
	}
	// Lines that arrive together check the file for changes only once. A later line checks it again.
	writeAged(t, name, []byte("old"))
	arrived := time.Now()
	for range 2 {
		if raw, err := cache.read(name, form, arrived); string(raw) != "old" || err != nil {
			t.Errorf("read for lines that arrived together = %q, %v; want the old content", raw, err)
		}
		writeAged(t, name, []byte("changed"))
	}
	if raw, err := cache.read(name, form, time.Now()); string(raw) != "changed" || err != nil {
		t.Errorf("read after a change = %q, %v; want the new content", raw, err)
	}
	// The size of the cache is bounded.
	for i := range 2*maxCacheSize/(1<<20) + 3 {
		name = filepath.Join(dir, fmt.Sprint(i))
		writeAged(t, name, nil)
		old := time.Now().Add(-time.Hour)
		if err := errors.Join(os.Truncate(name, 1<<20), os.Chtimes(name, old, old)); err != nil {
			t.Fatal(err)
		}
		if _, err := cache.read(name, form, time.Now()); err != nil || cache.size > maxCacheSize || len(cache.files) > maxCacheSize/(1<<20) {
			t.Fatalf("the cache has %d files with %d bytes (error: %v), want at most %d bytes", len(cache.files), cache.size, err, maxCacheSize)
		}
	}
}
