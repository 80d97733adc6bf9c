package files_test

import (
	"context"
	"errors"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// slowFullDisk calls meanwhile during the next write, and then fails that write.
type slowFullDisk struct {
	persist.Files
	meanwhile atomic.Pointer[func()]
}

type slowFullFile struct {
	persist.File
	disk *slowFullDisk
}

var errSlowFull = errors.New("no space left on device")

func (d *slowFullDisk) Open(name string) (persist.File, error) {
	f, err := d.Files.Open(name)
	return slowFullFile{f, d}, err
}

func (d *slowFullDisk) Create(name string) (persist.File, error) {
	f, err := d.Files.Create(name)
	return slowFullFile{f, d}, err
}

func (f slowFullFile) ReadsAtAnyTime() bool { return true } // as the files of persist.Dir

func (f slowFullFile) WriteAt(p []byte, off int64) (int, error) {
	if act := f.disk.meanwhile.Swap(nil); act != nil {
		(*act)()
		return 0, errSlowFull
	}
	return f.File.WriteAt(p, off)
}

// failSlowly runs a transaction whose commit fails. During the commit it calls other in a goroutine, which may block.
// The caller is in a synctest bubble.
func failSlowly(t *testing.T, disk *slowFullDisk, m *persist.Map, f *files.FS, change func(*files.FS) error, other func()) {
	t.Helper()
	done := make(chan struct{})
	disk.meanwhile.Store(new(func() {
		go func() {
			defer close(done)
			other()
		}()
		synctest.Wait() // it has ended, or waits
	}))
	err := m.Update(t.Context(), func(tx *persist.Tx) error {
		in, err := f.In(tx)
		if err != nil {
			return err
		}
		return change(in)
	})
	if !errors.Is(err, errSlowFull) || errors.Is(err, persist.ErrFailed) {
		t.Fatalf("the transaction should have failed for certain: %v", err)
	}
	<-done
}

func onSlowDisk(t *testing.T) (*slowFullDisk, *persist.Map, *files.FS) {
	t.Helper()
	disk := &slowFullDisk{Files: persisttest.NewFiles()}
	m, err := persist.Create(t.Context(), storeOptions(t, disk))
	mustSucceed(t, err)
	t.Cleanup(func() { m.Close() })
	f := openFS(t, m, noAutoCommit)
	t.Cleanup(func() { f.Close() })
	return disk, m, f
}

func TestOthersDoNotSeeACommitThatFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, m, f := onSlowDisk(t)
		mustSucceed(t, f.WriteFile("balance", []byte("0"), 0o600), f.Sync())
		var seen []byte
		failSlowly(t, disk, m, f,
			func(in *files.FS) error { return in.WriteFile("balance", []byte("100"), 0o600) },
			func() { seen, _ = f.ReadFile("balance") })
		if string(seen) != "0" {
			t.Errorf("somebody else has read %q, of a transaction that never happened", seen)
		}
	})
}

// A transaction truncates a file, which another goroutine opens during the commit. The commit fails, so an append through that handle must
// follow the original contents.
func TestAFailedCommitLeavesOpenFilesWhole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, m, f := onSlowDisk(t)
		mustSucceed(t, f.WriteFile("log", []byte("first\nsecond\n"), 0o600), f.Sync())
		var log *files.File
		var opened error
		failSlowly(t, disk, m, f,
			func(in *files.FS) error { return in.Truncate("log", 0) },
			func() { log, opened = f.OpenFile("log", os.O_WRONLY|os.O_APPEND, 0) })
		mustSucceed(t, opened)
		_, err := log.WriteString("third\n")
		mustSucceed(t, err, log.Sync(), log.Close(), f.Close())

		again := openFS(t, m, noAutoCommit)
		defer again.Close()
		if got, err := again.ReadFile("log"); string(got) != "first\nsecond\nthird\n" {
			t.Errorf("three lines were synced, and nothing has removed any. The file has %q, %v", got, err)
		}
	})
}

// A transaction creates a file, and another goroutine opens the same name with O_CREATE during the commit. The commit fails, but the other
// goroutine's file and its synced write must remain.
func TestNoSyncedWriteGoesToARolledBackFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, m, f := onSlowDisk(t)
		var log *files.File
		var opened error
		failSlowly(t, disk, m, f,
			func(in *files.FS) error { return in.WriteFile("log", nil, 0o600) },
			func() { log, opened = f.OpenFile("log", os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600) })
		mustSucceed(t, opened)
		_, err := log.WriteString("mine\n")
		mustSucceed(t, err, log.Sync(), log.Close())
		if got, err := f.ReadFile("log"); string(got) != "mine\n" {
			t.Errorf("a line was written and synced. The file has %q, %v", got, err)
		}
	})
}

// A slow commit blocks neither readers nor users of other files. Files that are opened meanwhile see its changes afterwards.
func TestCommitDoesNotBlockOtherFilesOrReaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		register := new(heldSwap)
		o := storeOptions(t, persisttest.NewFiles())
		o.Register, o.NoFreshnessUnsafe = register, false
		m, err := persist.Create(t.Context(), o)
		mustSucceed(t, err)
		defer m.Close()
		f := openFS(t, m, noAutoCommit)
		defer f.Close()
		mustSucceed(t, f.WriteFile("log", []byte("first\nsecond\n"), 0o600))

		var log *files.File
		register.meanwhile = func() {
			if got, err := f.ReadFile("log"); string(got) != "first\nsecond\n" {
				t.Errorf("during the commit: %q, %v", got, err)
			}
			log, err = f.OpenFile("log", os.O_WRONLY|os.O_APPEND, 0)
			mustSucceed(t, err, f.WriteFile("other", []byte("mine"), 0o600))
		}
		read := make(chan []byte, 1)
		mustSucceed(t, m.Update(t.Context(), func(tx *persist.Tx) error {
			// This partner hears of the outcome first: the Map shows the transaction then, and the file system does not know it yet.
			_, err := tx.Join("early", func(*persist.Tx) (persist.Partner, error) {
				return whenDone(func() {
					go func() {
						got, _ := f.ReadFile("log")
						read <- got
					}()
					synctest.Wait()
				}), nil
			})
			mustSucceed(t, err)
			in, err := f.In(tx)
			mustSucceed(t, err)
			return in.Truncate("log", int64(len("first\n")))
		}))
		if got := <-read; string(got) != "first\n" {
			t.Errorf("between the commit and its end: %q", got)
		}
		_, err = log.WriteString("third\n")
		mustSucceed(t, err, log.Close(), f.Close())
		again := openFS(t, m, noAutoCommit)
		defer again.Close()
		for name, want := range map[string]string{"log": "first\nthird\n", "other": "mine"} {
			if got, err := again.ReadFile(name); string(got) != want {
				t.Errorf("%s has %q, %v", name, got, err)
			}
		}
	})
}

type whenDone func()

func (whenDone) Prepare() error { return nil }
func (f whenDone) Done(error)   { f() }

// heldSwap is a register that calls meanwhile before its next Swap.
type heldSwap struct {
	persisttest.Register
	meanwhile func()
}

func (r *heldSwap) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	if act := r.meanwhile; act != nil {
		r.meanwhile = nil
		act()
	}
	return r.Register.Swap(ctx, version, digest)
}

// A transaction's commit also carries the pending changes of other users. Their Sync must not return before the register has confirmed that
// commit, because the host could still roll it back.
func TestSyncWaitsForTheTransactionThatHasItsChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, register := persisttest.NewFiles(), new(heldSwap)
		o := storeOptions(t, disk)
		o.Register, o.NoFreshnessUnsafe = register, false
		m, err := persist.Create(t.Context(), o)
		mustSucceed(t, err)
		defer m.Close()
		f := openFS(t, m, noAutoCommit)
		defer f.Close()
		before := disk.Clone()

		mustSucceed(t, f.WriteFile("upload", []byte("of somebody else"), 0o600))
		synced := make(chan error, 1)
		register.meanwhile = func() { // the cluster has not heard of the transaction yet
			go func() { synced <- f.Sync() }()
			synctest.Wait()
			select {
			case err := <-synced:
				synced <- err
				if err != nil {
					return
				}
			default:
				return // it waits, as it should
			}
			// The enclave ends here, and starts with the disk of before, which the register still names.
			next := o
			next.Files, next.Register = before, &register.Register
			m, err := persist.Open(t.Context(), next)
			mustSucceed(t, err)
			defer m.Close()
			f := openFS(t, m, noAutoCommit)
			defer f.Close()
			if _, err := f.Stat("upload"); err != nil {
				t.Errorf("Sync has returned nil. After a restart: %v", err)
			}
		}
		mustSucceed(t, m.Update(t.Context(), func(tx *persist.Tx) error {
			in, err := f.In(tx)
			if err != nil {
				return err
			}
			return in.WriteFile("letter", nil, 0o600)
		}))
		mustSucceed(t, <-synced)
	})
}

// unknownOutcomeFixture is a file system whose last transaction has an unknown outcome. The transaction ran in the map ledger, and the files
// are in the map own.
type unknownOutcomeFixture struct {
	ledger, own *persist.Map
	with        files.Options
}

// leaveUndecided writes a map entry and a file in a transaction whose outcome is unknown. Then it reopens the file system, as
// the error advises.
func leaveUndecided(t *testing.T, o persist.Options, spoil func()) *unknownOutcomeFixture {
	t.Helper()
	u := &unknownOutcomeFixture{own: newMap(t), with: noAutoCommit}
	var err error
	u.ledger, err = persist.Create(t.Context(), o)
	mustSucceed(t, err)
	t.Cleanup(func() { u.ledger.Close() })
	u.with.Ledger = files.Ledger{Map: func(context.Context) (*persist.Map, error) { return u.ledger, nil }, Key: []byte("ledger")}
	f := openFS(t, u.own, u.with)
	spoil()
	err = u.ledger.Update(t.Context(), func(tx *persist.Tx) error {
		in, err := f.In(tx)
		mustSucceed(t, err)
		return errors.Join(in.WriteFile("letter", []byte("body"), 0o600), tx.Put([]byte("letter"), nil))
	})
	if !errors.Is(err, persist.ErrFailed) && !errors.Is(err, persist.ErrOutcome) {
		t.Fatalf("the outcome should be unknown: %v", err)
	}
	t.Log(f.Close())
	if f, err = files.Open(t.Context(), u.own, u.with); err == nil {
		mustSucceed(t, f.Close())
	}
	return u
}

func (u *unknownOutcomeFixture) wantBothOrNone(t *testing.T) {
	t.Helper()
	var taken bool
	mustSucceed(t, u.ledger.Update(t.Context(), func(tx *persist.Tx) (err error) {
		taken, err = tx.Has([]byte("letter"))
		return errors.Join(err, tx.Put([]byte("later"), nil))
	}))
	f := openFS(t, u.own, u.with)
	defer f.Close()
	if _, err := f.Stat("letter"); taken != (err == nil) {
		t.Errorf("the transaction has happened: %v. Its file: %v", taken, err)
	}
}

// lateTable fails all commits while cut is set. Calling arrive applies the first of them later.
type lateTable struct {
	persist.Table
	cut    bool
	arrive func() error
}

func (l *lateTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if !l.cut {
		return l.Table.Commit(ctx, store, c)
	}
	if l.arrive == nil {
		l.arrive = func() error { return l.Table.Commit(context.Background(), store, c) }
	}
	return errors.New("the connection has ended")
}

// A commit reaches the database only after its sender has given up and tried to reopen the file system. The transaction's map entry and its
// file must both exist, or neither.
func TestLedgerWhoseCommitIsLate(t *testing.T) {
	table := &lateTable{Table: new(persisttest.Table)}
	o := storeOptions(t, nil)
	o.Table, o.Register, o.NoFreshnessUnsafe = table, new(persisttest.Register), false
	u := leaveUndecided(t, o, func() { table.cut = true })
	table.cut = false
	t.Log("the commit arrives:", table.arrive())
	u.wantBothOrNone(t)
}
