package persist_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// restoreAndAccept rolls the heads and the store "a" back to a backup, and accepts it.
func (g *headsFixture) restoreAndAccept(table, backup *persisttest.Table) {
	g.t.Helper()
	table.PutBack("heads", backup)
	table.PutBack("a", backup)
	acceptState(g.t, g.headsRegister, wantRollbackDigest(g.t, g.storeOptions("heads", g.headsRegister)))
}

// A backup of the whole table is accepted. A store's next version may have been in flight during the backup, so it is valid
// too. The host cannot bring back any later version.
func TestLostChangesStayLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := new(persisttest.Table)
		g := newHeadsFixture(t, table)
		m := mustCreate(t, g.optionsUnder(g.mustOpenHeads(), "a"))
		var past []*persisttest.Table
		for i := range 4 {
			mustPut(t, m, "v", fmt.Sprint(i))
			past = append(past, table.Clone())
		}
		for range 2 { // the same backup can be needed again
			g.restoreAndAccept(table, past[0])
			table.PutBack("a", past[1])
			m = mustOpen(t, g.optionsUnder(g.mustOpenHeads(), "a"))
			for _, lost := range past[2:] {
				table.PutBack("a", lost)
				wantRollbackDigest(t, g.optionsUnder(g.mustOpenHeads(), "a"))
			}
			table.PutBack("a", past[1])
			mustPut(t, m, "w", "new")
			if got := readContents(t, mustOpen(t, g.optionsUnder(g.mustOpenHeads(), "a"))); got != "v=1 w=new" {
				t.Errorf("contents = %s, want \"v=1 w=new\"", got)
			}
			past = append(past, table.Clone())
		}
	})
}

// The host pauses a process in the middle of a transaction, and a backup is restored. New commits bring the store back to the version number
// at which the transaction began. When it resumes, it must fail instead of overwriting those commits.
func TestWriterFromBeforeARestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := new(persisttest.Table)
		g := newHeadsFixture(t, table)
		m := mustCreate(t, g.optionsUnder(g.mustOpenHeads(), "a"))
		mustPut(t, m, "v", "backup")
		backup := table.Clone()
		mustPut(t, m, "v", "lost")
		tx, err := m.Begin(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		defer tx.Rollback()
		if err := tx.Put([]byte("late"), nil); err != nil {
			t.Fatal(err)
		}

		g.restoreAndAccept(table, backup)
		h := g.mustOpenHeads()
		mustPut(t, mustOpen(t, g.optionsUnder(h, "a")), "v", "confirmed")
		mustPut(t, mustCreate(t, g.optionsUnder(h, "b")), "the heads", "go on")
		if err := tx.Commit(t.Context()); !errors.Is(err, persist.ErrRolledBack) {
			t.Errorf("Commit of a transaction from before the restore = %v, want ErrRolledBack", err)
		}
		if got := readContents(t, mustOpen(t, g.optionsUnder(g.mustOpenHeads(), "a"))); got != "v=confirmed" {
			t.Errorf("contents = %s, want v=confirmed", got)
		}
	})
}
