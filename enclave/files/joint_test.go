package files_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// jointStores is a file system and the map whose transactions change it. The files are stored in that map or in another one.
type jointStores struct {
	fs         *files.FS
	m, fileMap *persist.Map // the latter has the files
}

// whereFiles lists the two layouts. The value is true if the files are in the transaction's own map.
var whereFiles = map[string]bool{"in the map of the transaction": true, "in another map": false}

func newJointStores(t testing.TB, disk *persisttest.Files, same bool) jointStores {
	t.Helper()
	return openJointStores(t, disk, same, persist.Create)
}

func openJointStores(t testing.TB, disk *persisttest.Files, same bool, open func(context.Context, persist.Options) (*persist.Map, error)) jointStores {
	t.Helper()
	m, err := open(t.Context(), storeOptions(t, disk))
	mustSucceed(t, err)
	p := jointStores{m: m, fileMap: m}
	o := noAutoCommit
	o.Prefix = []byte("files/")
	if !same {
		other := storeOptions(t, disk)
		other.Name = "other"
		p.fileMap, err = open(t.Context(), other)
		mustSucceed(t, err)
		o.Ledger = files.Ledger{Map: func(context.Context) (*persist.Map, error) { return m, nil }, Key: []byte("ledger")}
	}
	p.fs, err = files.Open(t.Context(), p.fileMap, o)
	mustSucceed(t, err)
	t.Cleanup(p.closeAll)
	return p
}

func (p jointStores) closeAll() {
	p.fs.Close()
	p.fileMap.Close()
	p.m.Close()
}

// updateWithFiles runs a transaction that changes files.
func (p jointStores) updateWithFiles(t testing.TB, fn func(tx *persist.Tx, f *files.FS) error) error {
	return p.m.Update(t.Context(), func(tx *persist.Tx) error {
		f, err := p.fs.In(tx)
		if err != nil {
			return err
		}
		return fn(tx, f)
	})
}

var errHandler = errors.New("the handler fails")

// A transaction's file changes become visible when it commits, and never if it fails.
func TestTransaction(t *testing.T) {
	t.Parallel()
	for name, same := range whereFiles {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newJointStores(t, persisttest.NewFiles(), same)
			mustSucceed(t, p.fs.MkdirAll("d/old", 0o700), p.fs.WriteFile("d/a", []byte("before"), 0o600), p.fs.WriteFile("long", make([]byte, 3<<20), 0o600))
			open, err := p.fs.OpenFile("d/a", os.O_RDWR, 0)
			mustSucceed(t, err)
			defer open.Close()
			gone, err := p.fs.Open("long")
			mustSucceed(t, err)
			before := renderTree(t, p.fs)

			change := func(fail error) (left *files.FS) {
				err := p.updateWithFiles(t, func(tx *persist.Tx, f *files.FS) error {
					left = f
					again, err := p.fs.In(tx)
					mustSucceed(t, err)
					a, err := f.OpenFile("d/a", os.O_RDWR, 0)
					mustSucceed(t, err)
					_, err = a.WriteAt([]byte("after, and longer"), 0)
					mustSucceed(t, err, a.Truncate(10), f.WriteFile("d/new", []byte("new"), 0o600), f.Remove("d/old"), f.Remove("long"), f.MkdirAll("x/y", 0o700), f.Rename("d", "x/y/d"), f.Sync())
					if b, err := again.ReadFile("x/y/d/new"); string(b) != "new" {
						t.Errorf("the transaction sees %q, %v", b, err)
					}
					if now := renderTree(t, p.fs); now != before {
						t.Errorf("others see\n%s\nbefore the transaction has happened, and saw\n%s", now, before)
					}
					return fail
				})
				if !errors.Is(err, fail) {
					t.Fatalf("transaction = %v, want %v", err, fail)
				}
				return left
			}
			left := change(errHandler)
			if now := renderTree(t, p.fs); now != before {
				t.Errorf("a transaction that failed leaves\n%s\nof\n%s", now, before)
			}
			wantError(t, left.WriteFile("late", nil, 0o600), persist.ErrTxDone)

			change(nil)
			if _, err := p.fs.Stat("d"); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("the old name: %v", err)
			}
			b := make([]byte, 20)
			if n, _ := open.ReadAt(b, 0); string(b[:n]) != "after, and" {
				t.Errorf("a handle from before the transaction reads %q, want \"after, and\"", b[:n])
			}
			if n, _ := gone.(*files.File).ReadAt(b, 2<<20); n != len(b) {
				t.Errorf("a handle of the removed file reads %d bytes, want %d", n, len(b))
			}
			mustSucceed(t, gone.Close())
			after := renderTree(t, p.fs)
			mustSucceed(t, p.fs.Sync())
			p.fs.Settle()
			mustSucceed(t, open.Close(), p.fs.Close())
			p.fs = nil
			if lost, err := files.Audit(t.Context(), p.fileMap, "files/"); err != nil || len(lost) > 0 {
				t.Errorf("lost on the disk: %v, %v", lost, err)
			}
			f, err := files.Open(t.Context(), p.fileMap, files.Options{Prefix: []byte("files/")})
			mustSucceed(t, err)
			defer f.Close()
			if now := renderTree(t, f); now != after {
				t.Errorf("opened again:\n%s\nwant\n%s", now, after)
			}
		})
	}
}

// TestTransactionPowerLoss cuts the power at each disk operation while transactions change a map and files. Both must then show the same
// transaction: the last acknowledged one, or the next.
func TestTransactionPowerLoss(t *testing.T) {
	t.Parallel()
	for name, same := range whereFiles {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const last = 4
			runWorkload := func(p jointStores) (done int) {
				for n := 1; n <= last; n++ {
					err := p.updateWithFiles(t, func(tx *persist.Tx, f *files.FS) error {
						return errors.Join(tx.Put([]byte("n"), []byte{byte(n)}), f.WriteFile("n", []byte{byte(n)}, 0o600),
							f.WriteFile(fmt.Sprint("page", n%2), []byte(strings.Repeat(fmt.Sprint(n), 20_000)), 0o600))
					})
					if err != nil {
						return done
					}
					done = n
					if n == 2 { // others work on the same disk
						_ = p.fs.WriteFile("other", []byte("text"), 0o600)
						_ = p.fs.Sync()
					}
				}
				return done
			}
			disk := persisttest.NewFiles()
			p := newJointStores(t, disk, same)
			disk.FailAt(0, false)
			if done := runWorkload(p); done != last {
				t.Fatalf("%d transactions committed without faults, want %d", done, last)
			}
			steps, found := disk.Ops(), map[int]int{}
			for step := 1; step <= steps; step++ {
				disk := persisttest.NewFiles()
				p := newJointStores(t, disk, same)
				disk.FailAt(step, true)
				done := runWorkload(p)
				for seed := range uint64(3) {
					after := openJointStores(t, disk.Crash(rand.New(rand.NewPCG(uint64(step), seed)).IntN), same, persist.Open)
					var entry []byte
					mustSucceed(t, after.m.View(t.Context(), func(tx *persist.Tx) (err error) { entry, _, err = tx.Get([]byte("n")); return err }))
					file, err := after.fs.ReadFile("n")
					if string(entry) != string(file) || (len(entry) == 0 && !errors.Is(err, fs.ErrNotExist)) {
						t.Fatalf("step %d, disk %d: transaction %v in the map, and %v in the file, %v", step, seed, entry, file, err)
					}
					n := int(append(file, 0)[0])
					if n != done && n != done+1 {
						t.Fatalf("step %d, disk %d: transaction %d, and %d was acknowledged", step, seed, n, done)
					}
					if n > 0 {
						page, err := after.fs.ReadFile(fmt.Sprint("page", n%2))
						mustSucceed(t, err)
						if want := strings.Repeat(fmt.Sprint(n), 20_000); string(page) != want {
							t.Fatalf("step %d, disk %d: a part of transaction %d", step, seed, n)
						}
					}
					found[n]++
					mustSucceed(t, after.fs.WriteFile("goes on", nil, 0o600), after.fs.Close())
					after.closeAll()
				}
				p.closeAll()
			}
			if steps < 20 || len(found) < last {
				t.Errorf("%d steps left these states: %v", steps, found)
			}
			t.Logf("%d steps left these states: %v", steps, found)
		})
	}
}

// Other users of the file system continue during a transaction, and block only on the files that it has changed.
func TestTransactionAndOthers(t *testing.T) {
	t.Parallel()
	for name, same := range whereFiles {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				p := newJointStores(t, persisttest.NewFiles(), same)
				mustSucceed(t, p.fs.WriteFile("both", []byte("0"), 0o600), p.fs.MkdirAll("a", 0o700), p.fs.MkdirAll("b", 0o700))
				append1 := func(f *files.FS, name string) error {
					file, err := f.OpenFile(name, os.O_APPEND|os.O_WRONLY, 0)
					if err != nil {
						return err
					}
					defer file.Close()
					_, err = file.WriteString("1")
					return err
				}
				waited := make(chan error, 1)
				mustSucceed(t, p.updateWithFiles(t, func(_ *persist.Tx, f *files.FS) error {
					mustSucceed(t, append1(f, "both"), f.WriteFile("by the transaction", nil, 0o600), f.Rename("a", "b/a"))
					mustSucceed(t, p.fs.WriteFile("by others", nil, 0o600))
					wantError(t, append1(p.fs, "both"), files.ErrBusy) // a handler that bypasses its own transaction gets an error instead of a deadlock
					// Committing outside changes needs the files' map, which is busy only if it is the transaction's map.
					if err := p.fs.Sync(); errors.Is(err, files.ErrBusy) != same {
						t.Errorf("making the changes of others durable meanwhile: %v", err)
					}
					if err := p.fs.RemoveSync("missing"); errors.Is(err, files.ErrBusy) != same {
						t.Errorf("a removal that is durable meanwhile: %v", err)
					}
					go func() { waited <- errors.Join(append1(p.fs, "both"), p.fs.Rename("b", "c")) }()
					synctest.Wait()
					if len(waited) > 0 {
						t.Error("others change a file together with the transaction")
					}
					return nil
				}))
				mustSucceed(t, <-waited)
				if b, err := p.fs.ReadFile("both"); string(b) != "011" {
					t.Errorf("the file has %q, %v", b, err)
				}
				for _, name := range []string{"by others", "by the transaction", "c/a"} {
					if _, err := p.fs.Stat(name); err != nil {
						t.Error(err)
					}
				}
				p.closeAll()
			})
		})
	}
}

// An oversized change fails its transaction, but not the file system. Transactions of other maps are refused.
func TestTransactionLimits(t *testing.T) {
	t.Parallel()
	for name, same := range whereFiles {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newJointStores(t, persisttest.NewFiles(), same)
			write := func(size int) error {
				return p.updateWithFiles(t, func(_ *persist.Tx, f *files.FS) error { return f.WriteFile("f", make([]byte, size), 0o600) })
			}
			wantError(t, write(15<<20), persist.ErrTooLarge)
			if !same { // two of them do not fit into memory together
				mustSucceed(t, write(8<<20), write(8<<20), p.fs.Sync())
			}
			err := newMap(t).Update(t.Context(), func(tx *persist.Tx) error { _, err := p.fs.In(tx); return err })
			wantError(t, err, files.ErrOptions)
			err = p.m.View(t.Context(), func(tx *persist.Tx) error { _, err := p.fs.In(tx); return err })
			wantError(t, err, persist.ErrReadOnly)
		})
	}
}

// A file that is open in a transaction sees outside changes, like any open file, until the transaction itself changes it.
func TestTransactionFollowsOthers(t *testing.T) {
	t.Parallel()
	for name, same := range whereFiles {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newJointStores(t, persisttest.NewFiles(), same)
			old := strings.Repeat("old", 3000)
			mustSucceed(t, p.fs.WriteFile("log", []byte("one "), 0o600), p.fs.MkdirAll("d", 0o700))
			for _, name := range []string{"replaced", "removed", "d/f"} {
				mustSucceed(t, p.fs.WriteFile(name, []byte(old), 0o600))
			}
			mustSucceed(t, p.updateWithFiles(t, func(_ *persist.Tx, f *files.FS) error {
				open := map[string]*files.File{}
				for _, name := range []string{"log", "replaced", "removed", "d/f"} {
					file, err := f.OpenFile(name, os.O_RDWR, 0)
					mustSucceed(t, err)
					open[name] = file
				}
				both, err := p.fs.Open("removed")
				mustSucceed(t, err)
				log, err := p.fs.OpenFile("log", os.O_WRONLY|os.O_APPEND, 0)
				mustSucceed(t, err)
				_, err = log.WriteString("two three")
				mustSucceed(t, err, log.Close(), p.fs.WriteFile("replaced", []byte("new"), 0o600), p.fs.Remove("removed"), both.Close(), p.fs.RemoveAll("d"))

				for _, name := range []string{"replaced", "removed", "d/f"} {
					b := make([]byte, len(old)+1)
					if n, _ := open[name].ReadAt(b, 0); string(b[:n]) != old {
						t.Errorf("%s: the open handle reads %d bytes that begin with %.9q, want the old contents", name, n, b)
					}
				}
				_, err = open["log"].WriteAt([]byte("ONE"), 0)
				mustSucceed(t, err)
				_, err = open["removed"].WriteAt([]byte("more"), 20_000)
				mustSucceed(t, err)
				return open["removed"].Close()
			}))
			if b, err := p.fs.ReadFile("log"); string(b) != "ONE two three" {
				t.Errorf("two have written to a file, and it has %q, %v", b, err)
			}
			p.fs.Settle()
			mustSucceed(t, p.fs.Close())
			if lost, err := files.Audit(t.Context(), p.fileMap, "files/"); err != nil || len(lost) > 0 {
				t.Errorf("lost on the disk: %v, %v", lost, err)
			}
		})
	}
}

// lateRegister loses the answer to one Swap, and lets others act before it is asked again.
type lateRegister struct {
	persisttest.Register
	meanwhile func()
}

func (r *lateRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	err := r.Register.Swap(ctx, version, digest)
	if act := r.meanwhile; act != nil {
		r.meanwhile = nil
		act()
		return persisttest.ErrLost
	}
	return err
}

// The host delays the confirmation of a commit, and lets a second enclave continue from that commit with a copy of the disk.
// The first enclave then gets a conflict, but must not undo the transaction's file changes.
func TestTransactionOfTwoEnclaves(t *testing.T) {
	t.Parallel()
	disk, register := persisttest.NewFiles(), new(lateRegister)
	o := storeOptions(t, disk)
	o.Register, o.NoFreshnessUnsafe = register, false
	ledger, err := persist.Create(t.Context(), o)
	mustSucceed(t, err)
	defer func() { ledger.Close() }()
	other := storeOptions(t, disk)
	other.Name = "other"
	m, err := persist.Create(t.Context(), other)
	mustSucceed(t, err)
	with := noAutoCommit
	with.Ledger = files.Ledger{Map: func(context.Context) (*persist.Map, error) { return ledger, nil }, Key: []byte("ledger")}
	f, err := files.Open(t.Context(), m, with)
	mustSucceed(t, err)
	var second *persist.Map
	register.meanwhile = func() {
		o := o
		o.Files = disk.Clone()
		var err error
		second, err = persist.Open(t.Context(), o)
		mustSucceed(t, err, second.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("later"), nil) }))
	}
	err = ledger.Update(t.Context(), func(tx *persist.Tx) error {
		in, err := f.In(tx)
		mustSucceed(t, err)
		return errors.Join(in.WriteFile("letter", nil, 0o600), tx.Put([]byte("letter"), nil))
	})
	wantError(t, err, persist.ErrConflict)
	wantError(t, f.Close(), persist.ErrConflict)
	mustSucceed(t, m.Close(), ledger.Close())

	ledger = second
	m, err = persist.Open(t.Context(), other)
	mustSucceed(t, err)
	defer m.Close()
	f, err = files.Open(t.Context(), m, with)
	mustSucceed(t, err)
	defer f.Close()
	_, err = f.Stat("letter")
	mustSucceed(t, err, ledger.View(t.Context(), func(tx *persist.Tx) error {
		if there, err := tx.Has([]byte("letter")); !there {
			t.Error("the transaction has not happened: this tests nothing", err)
		}
		return nil
	}))
}

// Open finds no file system in a shared store. Before it has created one, another process does, commits a transaction of the
// ledger, and crashes. Open must recover that transaction.
func TestOpenRecoversTransactionOfConcurrentCreator(t *testing.T) {
	t.Parallel()
	shared := storeOptions(t, nil)
	shared.Table = new(persisttest.Table)
	mine, err := persist.Create(t.Context(), shared)
	mustSucceed(t, err)
	defer mine.Close()
	theirs, err := persist.Open(t.Context(), shared)
	mustSucceed(t, err)
	defer theirs.Close()
	ledger := newMap(t)
	withLedger := noAutoCommit
	withLedger.Ledger = files.Ledger{Map: func(context.Context) (*persist.Map, error) { return ledger, nil }, Key: []byte("ledger")}

	other := jointStores{m: ledger, fileMap: theirs}
	racing := withLedger
	racing.Now = func() time.Time { // Open first calls it for the root directory of the new file system
		if other.fs == nil {
			other.fs = openFS(t, theirs, withLedger)
			mustSucceed(t, other.updateWithFiles(t, func(_ *persist.Tx, f *files.FS) error { return f.WriteFile("letter", nil, 0o600) }))
		}
		return time.Now()
	}
	f := openFS(t, mine, racing)
	defer other.fs.Close()
	_, err = f.Stat("letter")
	mustSucceed(t, err, f.Close())
}
