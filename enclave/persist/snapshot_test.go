package persist_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// ledgers are the stores of one group. A transfer writes its ID to one store, and then to the next.
type ledgers struct {
	t     *testing.T
	files *persisttest.Files
	group *persist.Group
	list  []*persist.Map
}

func newLedgers(t *testing.T, n int) *ledgers {
	l := &ledgers{t: t, files: persisttest.NewFiles(), group: new(persist.Group)}
	for i := range n {
		l.list = append(l.list, mustCreate(t, l.storeOptions(i)))
	}
	return l
}

func (l *ledgers) storeOptions(i int) persist.Options {
	o := unsafeOptions(l.t, l.files)
	o.Name, o.Group = fmt.Sprint("ledger", i), l.group
	return o
}

// runTransfers makes transfers until ctx ends. It calls first after the first transfer, and again when it returns.
func (l *ledgers) runTransfers(ctx context.Context, who int, first func()) (made int, err error) {
	defer first()
	for ; ctx.Err() == nil; made++ {
		if made == 1 {
			first()
		}
		from := (who + made) % len(l.list)
		for _, at := range []int{from, (from + 1) % len(l.list)} {
			key := fmt.Sprintf("%d/%d/%d", from, who, made)
			if err := putEntries(context.Background(), l.list[at], key, strings.Repeat("x", made%7*1000)); err != nil {
				return made, err
			}
		}
	}
	return made, nil
}

// restoreKeys opens the copies of a moment, and returns the keys in each.
func (l *ledgers) restoreKeys(mo *persist.Moment, n int) (keys []map[string]bool) {
	l.t.Helper()
	to := persisttest.NewFiles()
	for i := range n {
		o := l.storeOptions(i)
		var b bytes.Buffer
		if _, err := mo.Copy(l.t.Context(), o.Files, o.Name, &b); err != nil {
			l.t.Fatal(err)
		}
		if err := persist.Restore(to, o.Name, &b); err != nil {
			l.t.Fatal(err)
		}
		o.Files, o.Group = to, nil
		m := mustOpen(l.t, o)
		if err := m.Check(l.t.Context()); err != nil {
			l.t.Fatal(err)
		}
		found := map[string]bool{}
		for _, entry := range strings.Fields(readContents(l.t, m)) {
			key, _, _ := strings.Cut(entry, "=")
			found[key] = true
		}
		keys = append(keys, found)
		mustPut(l.t, m, "after", "it goes on")
	}
	return keys
}

// Copies that are made during transactions are consistent across stores: each transfer that has arrived was also sent.
func TestCopiesAreOfOneMoment(t *testing.T) {
	t.Parallel()
	const stores, writers, copies = 4, 3, 5
	l := newLedgers(t, stores)
	ctx, stop := context.WithCancel(t.Context())
	var running, begun sync.WaitGroup
	begun.Add(writers)
	for who := range writers {
		running.Go(func() {
			if made, err := l.runTransfers(ctx, who, sync.OnceFunc(begun.Done)); err != nil || made == 0 {
				t.Errorf("writer %d: %d transfers, %v", who, made, err)
			}
		})
	}
	begun.Wait()
	arrived := 0
	for range copies {
		mo, err := l.group.Moment()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := l.group.Moment(); !errors.Is(err, persist.ErrCopying) {
			t.Errorf("two copies at a time: %v", err)
		}
		keys := l.restoreKeys(mo, stores)
		mo.End()
		for from, sent := range keys {
			for key := range keys[(from+1)%stores] {
				if !strings.HasPrefix(key, fmt.Sprint(from, "/")) {
					continue
				}
				if arrived++; !sent[key] {
					t.Errorf("transfer %s has arrived, and was never sent", key)
				}
			}
		}
	}
	stop()
	running.Wait()
	if arrived == 0 {
		t.Error("no transfer was looked at")
	}
	for i := range stores { // nothing is kept for copies any more
		if err := l.list[i].Check(t.Context()); err != nil {
			t.Error(err)
		}
	}
}

// Stores that close, open and change while others are copied are still copied as they were at the moment.
func TestCopyOutlivesClosing(t *testing.T) {
	t.Parallel()
	l := newLedgers(t, 3)
	for i, m := range l.list {
		for n := range 50 {
			mustPut(t, m, fmt.Sprint("old", n), strings.Repeat("y", 100*n))
		}
		if i > 0 {
			continue
		}
		if err := m.Close(); err != nil { // closed at the moment, and opened later
			t.Fatal(err)
		}
	}
	mo, err := l.group.Moment()
	if err != nil {
		t.Fatal(err)
	}
	defer mo.End()
	if _, err := mo.Copy(t.Context(), l.files, "ledger0", new(bytes.Buffer)); !errors.Is(err, persist.ErrNotFound) {
		t.Errorf("a store that was not open yet: %v", err)
	}
	for round := range 4 {
		for i := range l.list {
			_ = l.list[i].Close()
			l.list[i] = mustOpen(t, l.storeOptions(i))
			for n := range 50 {
				mustPut(t, l.list[i], fmt.Sprint("old", n), "changed", fmt.Sprint("new", round, n), strings.Repeat("z", 3000))
			}
		}
	}
	late := l.storeOptions(9)
	mustPut(t, mustCreate(t, late), "new", "1")
	if _, err := mo.Copy(t.Context(), late.Files, late.Name, new(bytes.Buffer)); !errors.Is(err, persist.ErrNotFound) {
		t.Errorf("Copy of a store that was created after the moment = %v, want ErrNotFound", err)
	}
	for i, keys := range l.restoreKeys(mo, 3) {
		if len(keys) != 50 || !keys["old0"] {
			t.Errorf("store %d has %d entries, and there were 50", i, len(keys))
		}
	}
	for _, m := range l.list {
		if err := m.Check(t.Context()); err != nil {
			t.Error(err)
		}
	}
}

// Copy rejects damaged pages, and Restore creates no store from a truncated copy.
func TestDamagedDataIsNeitherCopiedNorRestored(t *testing.T) {
	t.Parallel()
	l := newLedgers(t, 2)
	for n := range 40 {
		mustPut(t, l.list[0], fmt.Sprint(n), strings.Repeat("y", 3000))
	}
	mo, err := l.group.Moment()
	if err != nil {
		t.Fatal(err)
	}
	defer mo.End()
	var whole bytes.Buffer
	if _, err := mo.Copy(t.Context(), l.files, "ledger1", &whole); err != nil {
		t.Fatal(err)
	}
	for size := range whole.Len() {
		if size%701 != 0 {
			continue
		}
		to := persisttest.NewFiles()
		if err := persist.Restore(to, "ledger1", bytes.NewReader(whole.Bytes()[:size])); !errors.Is(err, persist.ErrCorrupt) {
			t.Errorf("%d bytes of a copy: %v", size, err)
		}
		if there, err := persist.Exists(to, "ledger1"); there || err != nil {
			t.Errorf("%d bytes of a copy made a store, %v", size, err)
		}
	}
	raw := l.files.Bytes("ledger0.a")
	for at := 4 * 4096; at < len(raw); at += 4096 {
		raw[at] ^= 1
	}
	l.files.Set("ledger0.a", raw)
	if _, err := mo.Copy(t.Context(), l.files, "ledger0", new(bytes.Buffer)); !errors.Is(err, persist.ErrCorrupt) {
		t.Errorf("a damaged store: %v", err)
	}
}

// A store that is removed and recreated during a copy is reported as missing at that moment, and not as damaged.
func TestCopyOfRemovedStore(t *testing.T) {
	t.Parallel()
	l := newLedgers(t, 1)
	mustPut(t, l.list[0], "old", "1")
	mo, err := l.group.Moment()
	if err != nil {
		t.Fatal(err)
	}
	defer mo.End()
	o := l.storeOptions(0)
	if err := errors.Join(l.list[0].Close(), persist.Remove(l.files, o.Name)); err != nil {
		t.Fatal(err)
	}
	mustPut(t, mustCreate(t, o), "new", "1")
	if _, err := mo.Copy(t.Context(), l.files, o.Name, new(bytes.Buffer)); mo.Has(o.Name) || !errors.Is(err, persist.ErrNotFound) {
		t.Errorf("a store that is gone: %v", err)
	}
}

// unopenableFiles fails to open any file.
type unopenableFiles struct {
	persist.Files
	err error
}

func (f unopenableFiles) Open(string) (persist.File, error) { return nil, f.err }

func TestRestoreReportsErrExistsOnlyForAStore(t *testing.T) {
	t.Parallel()
	l := newLedgers(t, 1)
	if err := persist.Restore(l.files, "ledger0", new(bytes.Buffer)); !errors.Is(err, persist.ErrExists) {
		t.Errorf("over a store: %v", err)
	}
	broken := unopenableFiles{l.files, errors.New("the disk fails")}
	if err := persist.Restore(broken, "other", new(bytes.Buffer)); !errors.Is(err, broken.err) || errors.Is(err, persist.ErrExists) {
		t.Errorf("on a failing disk: %v", err)
	}
}
