package files_test

import (
	"context"
	"errors"
	"testing"

	"github.com/claviger/claviger/enclave/files"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// undecided is a file system whose ledger does not know how its last transaction has ended.
type undecided struct {
	ledger, own *persist.Map
	with        files.Options
}

// leaveUndecided writes a letter and its file, of which nobody learns the outcome. Then it opens the file system again, as the error says.
func leaveUndecided(t *testing.T, o persist.Options, spoil func()) *undecided {
	t.Helper()
	u := &undecided{own: newMap(t), with: quiet}
	var err error
	u.ledger, err = persist.Create(t.Context(), o)
	check(t, err)
	t.Cleanup(func() { u.ledger.Close() })
	u.with.Ledger = files.Ledger{Map: func(context.Context) (*persist.Map, error) { return u.ledger, nil }, Key: []byte("ledger")}
	f := open(t, u.own, u.with)
	spoil()
	err = u.ledger.Update(t.Context(), func(tx *persist.Tx) error {
		in, err := f.In(tx)
		check(t, err)
		return errors.Join(in.WriteFile("letter", []byte("body"), 0o600), tx.Put([]byte("letter"), nil))
	})
	if !errors.Is(err, persist.ErrFailed) && !errors.Is(err, persist.ErrOutcome) {
		t.Fatalf("the outcome should be unknown: %v", err)
	}
	t.Log(f.Close())
	if f, err = files.Open(t.Context(), u.own, u.with); err == nil {
		check(t, f.Close())
	}
	return u
}

func (u *undecided) wantBothOrNone(t *testing.T) {
	t.Helper()
	var taken bool
	check(t, u.ledger.Update(t.Context(), func(tx *persist.Tx) (err error) {
		taken, err = tx.Has([]byte("letter"))
		return errors.Join(err, tx.Put([]byte("later"), nil))
	}))
	f := open(t, u.own, u.with)
	defer f.Close()
	if _, err := f.Stat("letter"); taken != (err == nil) {
		t.Errorf("the transaction has happened: %v. Its file: %v", taken, err)
	}
}

// lateTable gets one commit after its sender has given up.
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

func TestLedgerWhoseCommitIsLate(t *testing.T) {
	table := &lateTable{Table: new(persisttest.Table)}
	o := options(t, nil)
	o.Table, o.Register, o.NoFreshnessUnsafe = table, new(persisttest.Register), false
	u := leaveUndecided(t, o, func() { table.cut = true })
	table.cut = false
	t.Log("the commit arrives:", table.arrive())
	u.wantBothOrNone(t)
}
