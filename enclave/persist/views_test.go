package persist_test

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// View and Update return a callback's error unwrapped, because programs compare it with ==.
func TestCallbackErrorsAreReturnedUnwrapped(t *testing.T) {
	t.Parallel()
	m := mustCreate(t, unsafeOptions(t, persisttest.NewFiles()))
	stop := errors.New("stop")
	if err := m.View(t.Context(), func(*persist.Tx) error { return stop }); err != stop {
		t.Errorf("View: %v", err)
	}
	if err := m.Update(t.Context(), func(*persist.Tx) error { return stop }); err != stop {
		t.Errorf("Update: %v", err)
	}
}

// openUncachedStore fills a store with several pages of data, and reopens it with a cache that is too small for any page.
func openUncachedStore(t *testing.T, o persist.Options) *persist.Map {
	t.Helper()
	m := mustCreate(t, o)
	for i := range 20 {
		mustPut(t, m, fmt.Sprintf("%02d", i), strings.Repeat("x", 3000))
	}
	m.Close()
	o.Cache = persist.NewCache(1)
	return mustOpen(t, o)
}

// A View fails once its Map is closed, and a Scan stops once its transaction ends. Neither may read pages that were freed.
func TestReadingAfterTheEnd(t *testing.T) {
	t.Parallel()
	for name, o := range map[string]persist.Options{
		"files": unsafeOptions(t, persisttest.NewFiles()), "disk": unsafeOptions(t, persist.Dir(t.TempDir())),
		"table": {Table: new(persisttest.Table), Name: "store", Key: testKey(t, 'k'), NoFreshnessUnsafe: true},
	} {
		m := openUncachedStore(t, o)
		tx, err := m.Begin(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		n := 0
		for range tx.Scan(nil, nil) {
			if n++; n == 3 {
				if err := errors.Join(tx.Put([]byte("05"), nil), tx.Commit(t.Context())); err != nil {
					t.Error(err)
				}
				mustPut(t, m, "06", "", "07", "")
				mustPut(t, m, "08", "new", "09", strings.Repeat("y", 9000))
			}
		}
		if n != 3 || tx.Err() != nil {
			t.Errorf("%s: a loop went on for %d entries, %v", name, n, tx.Err())
		}
		err = m.View(t.Context(), func(tx *persist.Tx) error {
			if err := m.Close(); err != nil {
				t.Error(err)
			}
			_, _, err := tx.Get([]byte("15"))
			return err
		})
		if !errors.Is(err, persist.ErrClosed) {
			t.Errorf("%s: reading from a closed Map: %v", name, err)
		}
	}
}

// The files of Dir can be read during an fsync, and a Map makes use of that.
func TestReadersDoNotWaitForTheDisk(t *testing.T) {
	t.Parallel()
	f, err := persist.Dir(t.TempDir()).Create("file")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if c, ok := f.(persist.ConcurrentFile); !ok || !c.ReadsAtAnyTime() {
		t.Error("readers wait for writers")
	}
	files := &slowFiles{Files: persisttest.NewFiles()}
	m := openUncachedStore(t, unsafeOptions(t, files))
	files.within = func() {
		files.within = nil
		if got := readContents(t, m); !strings.HasPrefix(got, "00=xxx") {
			t.Errorf("while a commit is synced: %.20q", got)
		}
	}
	mustPut(t, m, "00", "new")
	if files.within != nil {
		t.Error("nothing was read")
	}
}

// slowFiles call the hook within during each Sync.
type slowFiles struct {
	*persisttest.Files
	within func()
}

type slowFile struct {
	persist.File
	files *slowFiles
}

func (f *slowFiles) Open(name string) (persist.File, error) {
	file, err := f.Files.Open(name)
	if err != nil {
		return nil, err
	}
	return &slowFile{file, f}, nil
}

func (f *slowFile) ReadsAtAnyTime() bool { return true }

func (f *slowFile) Sync() error {
	if f.files.within != nil {
		f.files.within()
	}
	return f.File.Sync()
}

// Each View reads one consistent state from the disk while pages are written, relocated and reused. Close ends the Views that
// are still running.
func TestReadersBesideWriters(t *testing.T) {
	t.Parallel()
	for name, files := range map[string]persist.Files{"disk": persist.Dir(t.TempDir()), "memory": persisttest.NewFiles()} {
		o := unsafeOptions(t, files)
		o.Cache = persist.NewCache(1 << 14)
		m := mustCreate(t, o)
		write := func(i int) error {
			return m.Update(t.Context(), func(tx *persist.Tx) error {
				for j := range 30 {
					if err := tx.Put(fmt.Appendf(nil, "%02d", j), bytes.Repeat([]byte{byte(i)}, 1+i*j*37%5000)); err != nil {
						return err
					}
				}
				return nil
			})
		}
		if err := write(0); err != nil {
			t.Fatal(err)
		}
		var wg sync.WaitGroup
		var views atomic.Int64
		for range 3 {
			wg.Go(func() {
				for {
					err := m.View(t.Context(), func(tx *persist.Tx) error {
						n, state := 0, byte(0)
						for key, v := range tx.Scan(nil, nil) {
							if n++; n == 1 {
								state = v[0]
							}
							if v[0] != state || v[len(v)-1] != state {
								return fmt.Errorf("%s is of state %d, others are of %d", key, v[0], state)
							}
						}
						if n != 30 && tx.Err() == nil {
							return fmt.Errorf("%d entries", n)
						}
						return nil
					})
					if errors.Is(err, persist.ErrClosed) {
						return
					}
					if err != nil {
						t.Errorf("%s: %v", name, err)
						return
					}
					views.Add(1)
				}
			})
		}
		for i := 1; i <= 40 || (views.Load() < 20 && !t.Failed()); i++ {
			if err := write(i); err != nil {
				t.Fatal(err)
			}
			if i%10 == 0 {
				if err := m.Compact(t.Context()); err != nil {
					t.Error(err)
				}
			}
		}
		if err := errors.Join(persist.Whole(t.Context(), m), m.Close()); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		wg.Wait()
	}
}
