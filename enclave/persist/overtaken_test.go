package persist_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// falseConflictTable is a table that stores a commit, but reports a conflict.
type falseConflictTable struct {
	*persisttest.Table
	lies atomic.Int64
}

func (l *falseConflictTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	err := l.Table.Commit(ctx, store, c)
	if err == nil && l.lies.Add(-1) >= 0 {
		return persist.ErrConflict
	}
	return err
}

// A transaction is not applied twice if the database stores it but reports a conflict.
func TestTableDeniesACommit(t *testing.T) {
	t.Parallel()
	table, register := &falseConflictTable{Table: new(persisttest.Table)}, new(persisttest.Register)
	m := mustCreate(t, tableOptions(t, table, register))
	other := mustOpen(t, tableOptions(t, table, register))
	add := func(m *persist.Map) error {
		return m.Update(t.Context(), func(tx *persist.Tx) error {
			v, _, err := tx.Get([]byte("n"))
			if err != nil {
				return err
			}
			n, _ := strconv.Atoi(string(v))
			return tx.Put([]byte("n"), fmt.Append(nil, n+1))
		})
	}
	if err := add(m); err != nil {
		t.Fatal(err)
	}
	_ = readContents(t, other)
	table.lies.Store(1)
	if err := add(m); err != nil {
		t.Fatal(err)
	}
	if got := readContents(t, m); got != "n=2" {
		t.Errorf("two additions give %s", got)
	}
}

// A transaction gets ErrConflict, not an unknown outcome, however many commits others have made since it began.
func TestLongOvertakenTransactionConflicts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table, register := new(persisttest.Table), new(persisttest.Register)
		a := mustCreate(t, tableOptions(t, table, register))
		b := mustOpen(t, tableOptions(t, table, register))
		tx, err := b.Begin(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		defer tx.Rollback()
		if err := tx.Put([]byte("b"), nil); err != nil {
			t.Fatal(err)
		}
		for i := range 1100 {
			mustPut(t, a, "a", fmt.Sprint(i))
		}
		time.Sleep(5 * time.Second)
		if err := tx.Commit(t.Context()); !errors.Is(err, persist.ErrConflict) || errors.Is(err, persist.ErrOutcome) {
			t.Errorf("Commit = %v, want ErrConflict without ErrOutcome", err)
		}
	})
}

// A version that its host has not confirmed does not keep others from writing.
func TestHostDiesBeforeConfirming(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table, register := new(persisttest.Table), new(persisttest.Register)
		a := mustCreate(t, tableOptions(t, table, register))
		b := mustOpen(t, tableOptions(t, table, register))
		mustPut(t, a, "a", "1")
		if got := readContents(t, b); got != "a=1" {
			t.Fatalf("the second host reads %q, want a=1", got)
		}
		register.Refuse = 2 // the swap and its retry
		if err := putEntries(t.Context(), a, "a", "2"); err == nil {
			t.Fatal("the write succeeded although the register refused it")
		}
		start := time.Now()
		if err := putEntries(t.Context(), b, "b", "1"); err != nil {
			t.Errorf("after %v: %v", time.Since(start), err)
		}
		if took := time.Since(start); took > time.Second {
			t.Errorf("the other host's write took %v, want at most a second", took)
		}
		if got := readContents(t, b); got != "a=2 b=1" {
			t.Errorf("in the end: %q", got)
		}
	})
}

// slowHeadTable is a table whose Head is slow.
type slowHeadTable struct{ *persisttest.Table }

func (f slowHeadTable) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	time.Sleep(10 * time.Millisecond)
	return f.Table.Head(ctx, store, version)
}

// Others commit several times during one of a slow host's queries. The slow host still sees all earlier commits, and reports no
// rollback.
func TestSlowHostBesideABusyOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table, register := new(persisttest.Table), new(persisttest.Register)
		busy := mustCreate(t, tableOptions(t, table, register))
		var confirmed atomic.Int64
		ctx, stop := context.WithCancel(t.Context())
		var writing sync.WaitGroup
		defer writing.Wait()
		defer stop()
		writing.Go(func() {
			for ctx.Err() == nil {
				mustPut(t, busy, "n", fmt.Sprint(confirmed.Load()+1))
				confirmed.Add(1)
				time.Sleep(3 * time.Millisecond)
			}
		})
		slow := mustOpen(t, tableOptions(t, slowHeadTable{table}, register))
		for range 3 {
			time.Sleep(10 * time.Millisecond)
			before := confirmed.Load()
			got := readContents(t, slow)
			if n, err := strconv.ParseInt(strings.TrimPrefix(got, "n="), 10, 64); err != nil || n < before {
				t.Errorf("it reads %s after %d commits", got, before)
			}
		}
	})
}
