package files_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

func wantError(t testing.TB, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got %v, want %v", err, want)
	}
}

func putEntry(t testing.TB, m *persist.Map, key string, value []byte) {
	t.Helper()
	mustSucceed(t, m.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte(key), value) }))
}

// Open refuses invalid options, a prefix with other data, a prefix that overlaps an open file system, a later format, and a truncated version
// record.
func TestOpenRefuses(t *testing.T) {
	t.Parallel()
	ctx, m := t.Context(), newMap(t)
	_, err := files.Open(ctx, nil, noAutoCommit)
	wantError(t, err, files.ErrOptions)
	_, err = files.Open(ctx, m, files.Options{Prefix: make([]byte, files.MaxPrefix+1)})
	wantError(t, err, files.ErrOptions)

	putEntry(t, m, "orders/1", []byte("x"))
	_, err = files.Open(ctx, m, noAutoCommit)
	wantError(t, err, files.ErrForeign)
	putEntry(t, m, "v", []byte("something else"))
	_, err = files.Open(ctx, m, noAutoCommit)
	wantError(t, err, files.ErrForeign)

	f := openFS(t, m, files.Options{Prefix: []byte("fs/")})
	_, err = files.Open(ctx, m, files.Options{Prefix: []byte("fs/")})
	wantError(t, err, files.ErrInUse)
	_, err = files.Open(ctx, m, files.Options{Prefix: []byte("fs/x")})
	wantError(t, err, files.ErrInUse)
	mustSucceed(t, f.Close())

	putEntry(t, m, "fs/v", []byte("claviger/files\x00\x00\x00\x02and what that format has"))
	_, err = files.Open(ctx, m, files.Options{Prefix: []byte("fs/")})
	wantError(t, err, files.ErrVersion)
	putEntry(t, m, "fs/v", []byte("claviger/files\x00\x00\x00\x01"))
	_, err = files.Open(ctx, m, files.Options{Prefix: []byte("fs/")})
	wantError(t, err, files.ErrCorrupt)
}

// Two hosts share a map. The second one to commit has an outdated state, and must not write.
func TestSecondProcessGetsErrTaken(t *testing.T) {
	t.Parallel()
	m := newMap(t)
	f := openFS(t, m, noAutoCommit)
	mustSucceed(t, f.WriteFile("a", []byte("1"), 0o600), f.Sync())
	other := files.Forget(f) // from now on, it stands for another host's file system
	g := openFS(t, m, noAutoCommit)
	mustSucceed(t, g.WriteFile("b", []byte("2"), 0o600), g.Sync())
	mustSucceed(t, other.WriteFile("c", []byte("3"), 0o600))
	wantError(t, other.Sync(), files.ErrTaken)
	_, err := other.ReadFile("a")
	wantError(t, err, files.ErrTaken)
	wantError(t, other.Close(), files.ErrTaken)
	if got := renderTree(t, g); strings.Contains(got, "c ") {
		t.Errorf("the file system has\n%s", got)
	}
	mustSucceed(t, g.Close())
}

func TestBesideOtherData(t *testing.T) {
	t.Parallel()
	m := newMap(t)
	putEntry(t, m, "orders/1", []byte("x"))
	a, b := openFS(t, m, files.Options{Prefix: []byte("a/")}), openFS(t, m, files.Options{Prefix: []byte("b/")})
	mustSucceed(t, a.WriteFile("f", []byte("a"), 0o600), b.WriteFile("f", []byte("b"), 0o600), a.Close(), b.Close())
	a = openFS(t, m, files.Options{Prefix: []byte("a/")})
	defer a.Close()
	got, err := a.ReadFile("f")
	mustSucceed(t, err)
	if string(got) != "a" {
		t.Errorf("got %q", got)
	}
}

func TestLimits(t *testing.T) {
	t.Parallel()
	f := newFS(t)
	long := strings.Repeat("n", files.MaxName)
	mustSucceed(t, f.WriteFile(long, nil, 0o600))
	wantError(t, f.WriteFile(long+"n", nil, 0o600), syscall.ENAMETOOLONG)
	wantError(t, f.Mkdir(strings.Repeat("a/", files.MaxPath/2)+"a", 0o700), syscall.ENAMETOOLONG)
	for _, name := range []string{"", "/a", "a/", "a//b", "..", "a/../b", "./a", "a\x00b", "\xff"} {
		wantError(t, f.Mkdir(name, 0o700), fs.ErrInvalid)
	}
	file, err := f.Create("f")
	mustSucceed(t, err)
	defer file.Close()
	_, err = file.WriteAt([]byte("x"), files.MaxSize)
	wantError(t, err, syscall.EFBIG)
	_, err = file.Seek(files.MaxSize, io.SeekStart)
	mustSucceed(t, err)
	_, err = file.Write([]byte("x"))
	wantError(t, err, syscall.EFBIG)
	if at, err := file.Seek(0, io.SeekCurrent); at != files.MaxSize || err != nil {
		t.Errorf("a write that failed moved the position to %d, %v", at, err)
	}
	wantError(t, file.Truncate(files.MaxSize+1), syscall.EFBIG)
	mustSucceed(t, file.Truncate(files.MaxSize)) // takes no space
	_, err = file.WriteAt([]byte("end"), files.MaxSize-3)
	mustSucceed(t, err)
	got := make([]byte, 5)
	n, err := file.ReadAt(got, files.MaxSize-5)
	mustSucceed(t, err)
	if string(got[:n]) != "\x00\x00end" {
		t.Errorf("read %q", got[:n])
	}
	mustSucceed(t, file.Truncate(0), f.Remove("f"))
	wantError(t, file.Commit([]files.Part{{Data: make([]byte, files.MaxAtomic)}, {Data: []byte{1}}}), files.ErrTooLarge)
}

func TestCommitParts(t *testing.T) {
	t.Parallel()
	f := newFS(t)
	mustSucceed(t, f.WriteFile("f", bytes.Repeat([]byte("."), 5000), 0o600))
	file, err := f.OpenFile("f", os.O_RDWR, 0)
	mustSucceed(t, err)
	defer file.Close()
	model := bytes.Repeat([]byte("."), 9000)
	clear(model[5000:])
	var parts []files.Part
	for i, p := range []struct {
		off int64
		n   int
	}{{4000, 200}, {100, 10}, {4090, 20}, {8000, 1000}, {105, 1}, {4096, 4096}, {8192, 3}} {
		data := bytes.Repeat([]byte{'a' + byte(i)}, p.n)
		parts = append(parts, files.Part{Offset: p.off, Data: data})
		copy(model[p.off:], data)
	}
	mustSucceed(t, file.Commit(parts))
	got, err := f.ReadFile("f")
	mustSucceed(t, err)
	if !bytes.Equal(got, model) {
		t.Error("the parts are not where they should be")
	}
}

// An open file stays usable after its name is removed.
func TestOpenFileSurvivesRemoval(t *testing.T) {
	t.Parallel()
	m := newMap(t)
	f := openFS(t, m, noAutoCommit)
	mustSucceed(t, f.MkdirAll("d/e", 0o700), f.WriteFile("d/e/f", []byte("old"), 0o600), f.Sync())
	file, err := f.OpenFile("d/e/f", os.O_RDWR, 0)
	mustSucceed(t, err)
	dir, err := f.OpenFile("d/e", 0, 0)
	mustSucceed(t, err)
	mustSucceed(t, f.RemoveAll("d"), f.Sync())
	_, err = file.WriteAt([]byte("new"), 300_000)
	mustSucceed(t, err)
	temp, err := f.Temp()
	mustSucceed(t, err)
	_, err = temp.Write(make([]byte, 300_000))
	mustSucceed(t, err, f.Sync())
	got := make([]byte, 3)
	if _, err := file.ReadAt(got, 0); err != nil || string(got) != "old" {
		t.Errorf("read %q, %v", got, err)
	}
	if list, err := dir.ReadDir(-1); err != nil || len(list) != 0 {
		t.Errorf("a removed directory has %v, %v", list, err)
	}
	mustSucceed(t, file.Close(), dir.Close(), temp.Close(), f.Close())
	lost, err := files.Audit(t.Context(), m, "")
	mustSucceed(t, err)
	if len(lost) > 0 {
		t.Errorf("left in the map: %v", lost)
	}
	wantError(t, f.Sync(), fs.ErrClosed)
	wantError(t, file.Close(), fs.ErrClosed)
	_, err = f.Stat(".")
	wantError(t, err, fs.ErrClosed)
}

// Chunks that an unfinished truncation has left do not reappear when the file grows.
func TestTruncatedDataDoesNotReappear(t *testing.T) {
	t.Parallel()
	for name, grow := range map[string]func(*files.File) error{
		"write":    func(f *files.File) error { _, err := f.WriteAt([]byte{1}, 900_000); return err },
		"truncate": func(f *files.File) error { return f.Truncate(900_001) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newMap(t)
			f := openFS(t, m, noAutoCommit)
			f.Hurry()
			mustSucceed(t, f.WriteFile("f", bytes.Repeat([]byte{7}, 1<<20), 0o600), f.Sync())
			file, err := f.OpenFile("f", os.O_RDWR, 0)
			mustSucceed(t, err)
			mustSucceed(t, file.CutOnly(10), f.Sync())
			if lost, err := files.Audit(t.Context(), m, ""); err != nil || len(lost) < 200 {
				t.Fatalf("%d records are left, %v: the test does not test it", len(lost), err)
			}
			mustSucceed(t, grow(file))
			got, err := f.ReadFile("f")
			mustSucceed(t, err)
			if len(got) != 900_001 || bytes.Count(got, []byte{7}) != 10 {
				t.Errorf("%d bytes, %d of the old ones", len(got), bytes.Count(got, []byte{7}))
			}
			mustSucceed(t, file.Close(), f.Close())
		})
	}
}

func TestHugeDirectory(t *testing.T) {
	t.Parallel()
	f := newFS(t)
	const count = 3000
	mustSucceed(t, f.Mkdir("d", 0o700))
	for i := range count {
		mustSucceed(t, f.WriteFile(fmt.Sprintf("d/%05d", i), nil, 0o600))
		if i == count/2 {
			mustSucceed(t, f.Sync())
		}
	}
	d, err := f.OpenFile("d", 0, 0)
	mustSucceed(t, err)
	defer d.Close()
	seen := 0
	for {
		page, err := d.ReadDir(700)
		if err == io.EOF {
			break
		}
		mustSucceed(t, err)
		for _, e := range page {
			if e.Name() != fmt.Sprintf("%05d", seen) {
				t.Fatalf("entry %d is %s", seen, e.Name())
			}
			seen++
		}
		mustSucceed(t, f.Remove("d/"+page[0].Name())) // removing an entry that was read must not disturb the listing
	}
	if seen != count {
		t.Errorf("%d entries, want %d", seen, count)
	}
	mustSucceed(t, f.RemoveAll("d"))
}

// A full map refuses writes, and works again once something is removed.
func TestFullMap(t *testing.T) {
	t.Parallel()
	o := storeOptions(t, persisttest.NewFiles())
	o.Limits.Store = 1 << 20
	m, err := persist.Create(t.Context(), o)
	mustSucceed(t, err)
	defer m.Close()
	f := openFS(t, m, noAutoCommit)
	mustSucceed(t, f.WriteFile("a", make([]byte, 700<<10), 0o600), f.Sync())
	mustSucceed(t, f.WriteFile("b", make([]byte, 700<<10), 0o600)) // waits in memory
	wantError(t, f.Sync(), persist.ErrTooLarge)
	wantError(t, f.Sync(), persist.ErrTooLarge)
	mustSucceed(t, f.Remove("a"), f.Sync(), f.Close())
	f = openFS(t, m, noAutoCommit)
	defer f.Close()
	if got, err := f.ReadFile("b"); err != nil || len(got) != 700<<10 {
		t.Errorf("%d bytes, %v", len(got), err)
	}
}

// A failed commit changes nothing, and keeps the other pending changes.
func TestCommitFails(t *testing.T) {
	t.Parallel()
	disk := persisttest.NewFiles()
	m, err := persist.Create(t.Context(), storeOptions(t, disk))
	mustSucceed(t, err)
	f := openFS(t, m, noAutoCommit)
	mustSucceed(t, f.WriteFile("a", []byte("old"), 0o600), f.WriteFile("journal", []byte("j"), 0o600))
	file, err := f.OpenFile("a", os.O_RDWR, 0)
	mustSucceed(t, err)
	before := renderTree(t, f)
	disk.FailAt(1, false)
	wantError(t, file.Commit([]files.Part{{Data: []byte("new")}, {Offset: 9000, Data: []byte("x")}}), persisttest.ErrInjected)
	disk.FailAt(1, false)
	wantError(t, f.RemoveSync("journal"), persisttest.ErrInjected)
	if got := renderTree(t, f); got != before {
		t.Errorf("what failed has changed\n%s\nto\n%s", before, got)
	}
	mustSucceed(t, file.Commit([]files.Part{{Data: []byte("new")}}), f.RemoveSync("journal"))
	after := renderTree(t, f)
	mustSucceed(t, m.Close())
	if got := reopenAndAudit(t, disk.Crash(func(int) int { return 0 })); got != after || got == before {
		t.Errorf("the disk has\n%s\nwant\n%s", got, after)
	}
}

// After one disk failure, Sync returns an error, and the next Sync stores all data.
func TestFailedSyncCanBeRetried(t *testing.T) {
	t.Parallel()
	disk := persisttest.NewFiles()
	m, err := persist.Create(t.Context(), storeOptions(t, disk))
	mustSucceed(t, err)
	f := openFS(t, m, noAutoCommit)
	mustSucceed(t, f.WriteFile("a", []byte("1"), 0o600), f.Sync(), f.WriteFile("a", []byte("2"), 0o600), f.WriteFile("b", []byte("3"), 0o600))
	disk.FailAt(1, false)
	wantError(t, f.Sync(), persisttest.ErrInjected)
	mustSucceed(t, f.WriteFile("b", []byte("4"), 0o600))
	before := renderTree(t, f)
	mustSucceed(t, f.Sync(), m.Close())
	if got := reopenAndAudit(t, disk.Crash(func(int) int { return 0 })); got != before {
		t.Errorf("after the second Sync the disk has\n%s\nwant\n%s", got, before)
	}
}

// Changes reach the disk in time without Sync.
func TestDelay(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		disk := persisttest.NewFiles()
		m, err := persist.Create(t.Context(), storeOptions(t, disk))
		mustSucceed(t, err)
		defer m.Close()
		f := openFS(t, m, files.Options{})
		defer f.Close()
		mustSucceed(t, f.WriteFile("a", []byte("1"), 0o600))
		empty := reopenAndAudit(t, disk.Crash(func(int) int { return 0 }))
		time.Sleep(6 * time.Second)
		synctest.Wait()
		if got := reopenAndAudit(t, disk.Crash(func(int) int { return 0 })); empty != "" || got != renderTree(t, f) {
			t.Errorf("at once %q, after the delay %q", empty, got)
		}
	})
}

// unreachableTable is a database whose reads fail while down is set.
type unreachableTable struct {
	persisttest.Table
	down atomic.Bool
}

func (u *unreachableTable) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if u.down.Load() {
		return persist.Head{}, persisttest.ErrInjected
	}
	return u.Table.Head(ctx, store, version)
}

// If the Map cannot even begin the transaction of a background commit, that commit is
// tried again.
func TestBackgroundCommitResumesAfterAnOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		table := new(unreachableTable)
		o := storeOptions(t, nil)
		o.Table = table
		m, err := persist.Create(t.Context(), o)
		mustSucceed(t, err)
		defer m.Close()
		version := func() (v uint64) {
			mustSucceed(t, m.View(t.Context(), func(tx *persist.Tx) error {
				v = tx.Version()
				return nil
			}))
			return v
		}
		f := openFS(t, m, files.Options{})
		defer f.Close()
		mustSucceed(t, f.WriteFile("a", []byte("1"), 0o600))
		before := version()

		table.down.Store(true)
		time.Sleep(time.Minute)
		table.down.Store(false)
		if version() != before {
			t.Fatal("the commit did not fail during the outage")
		}
		time.Sleep(time.Minute)
		if version() == before {
			t.Error("a minute after the outage, the write is still not committed")
		}
	})
}

func TestLocks(t *testing.T) {
	t.Parallel()
	f := newFS(t)
	mustSucceed(t, f.WriteFile("f", nil, 0o600))
	handle := func() *files.File {
		h, err := f.OpenFile("f", os.O_RDWR, 0)
		mustSucceed(t, err)
		return h
	}
	a, b, c := handle(), handle(), handle()
	defer a.Close()
	mustSucceed(t, a.RLock(t.Context()))
	if !b.TryRLock() || c.TryLock() {
		t.Fatal("with a read lock held, want TryRLock to succeed and TryLock to fail")
	}
	wantError(t, a.Lock(t.Context()), syscall.EDEADLK)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	wantError(t, c.Lock(ctx), context.Canceled)
	mustSucceed(t, a.Unlock())
	wantError(t, a.Unlock(), fs.ErrInvalid)
	waiting := make(chan error)
	go func() { waiting <- c.Lock(t.Context()) }()
	mustSucceed(t, b.Close()) // gives its lock back
	mustSucceed(t, <-waiting)
	if a.TryRLock() {
		t.Fatal("TryRLock succeeded while another handle had the write lock")
	}
	go func() { waiting <- a.Lock(t.Context()) }()
	mustSucceed(t, c.Close())
	mustSucceed(t, <-waiting)
}

// TestConcurrentWritesAreAtomic has several goroutines use the same few files. Each write fills a record with one byte value, so two different
// values in a record reveal a partial write.
func TestConcurrentWritesAreAtomic(t *testing.T) {
	t.Parallel()
	m := newMap(t)
	f := openFS(t, m, noAutoCommit)
	f.Hurry()
	const record, records = 6000, 5
	mustSucceed(t, f.WriteFile("shared", make([]byte, record*records), 0o600))
	var wg sync.WaitGroup
	for w := range 4 {
		wg.Go(func() {
			file, err := f.OpenFile("shared", os.O_RDWR, 0)
			if err != nil {
				t.Error(err)
				return
			}
			defer file.Close()
			log, err := f.OpenFile("log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
			if err != nil {
				t.Error(err)
				return
			}
			defer log.Close()
			buf := make([]byte, record)
			for i := range 40 {
				at := int64((i*7+w)%records) * record
				data := bytes.Repeat([]byte{byte(i)}, record)
				_, err := file.WriteAt(data, at)
				if i%3 == 0 {
					err = file.Commit([]files.Part{{Offset: at, Data: data[:10]}, {Offset: at + 10, Data: data[10:]}})
				}
				_, lerr := fmt.Fprintf(log, "%d %2d\n", w, i)
				_, rerr := file.ReadAt(buf, at)
				if rerr == io.EOF {
					rerr = nil
				}
				if err := errors.Join(err, lerr, rerr, churnNames(f, w, i)); err != nil {
					t.Error(err)
					return
				}
				if bytes.Count(buf, buf[:1]) != record {
					t.Error("a reader saw half of a write")
					return
				}
			}
		})
	}
	wg.Wait()
	log, err := f.ReadFile("log")
	mustSucceed(t, err)
	if lines := bytes.Count(log, []byte("\n")); lines != 160 || len(log) != 160*5 {
		t.Errorf("the log has %d lines and %d bytes after concurrent appends, want 160 and 800", lines, len(log))
	}
	mustSucceed(t, f.Close())
	lost, err := files.Audit(t.Context(), m, "")
	mustSucceed(t, err)
	if len(lost) > 0 {
		t.Errorf("left in the map: %v", lost)
	}
}

// churnNames makes, moves and removes names that others touch too.
func churnNames(f *files.FS, w, i int) error {
	own, common := fmt.Sprintf("d%d", w), "common"
	err := errors.Join(
		f.MkdirAll(own+"/x", 0o700),
		f.WriteFile(own+"/x/f", make([]byte, 3000*(i%4)), 0o600),
		f.Rename(own+"/x/f", common))
	if i%5 == 0 {
		err = errors.Join(err, f.Sync(), f.RemoveAll(own))
	}
	if rerr := f.Remove(common); rerr != nil && !errors.Is(rerr, fs.ErrNotExist) {
		err = errors.Join(err, rerr)
	}
	_, derr := f.ReadDir(".")
	return errors.Join(err, derr)
}
