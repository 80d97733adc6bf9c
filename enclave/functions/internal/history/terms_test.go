package history

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
)

// heldTable lets commits wait until the test releases them.
type heldTable struct {
	*persisttest.Table
	released chan struct{}
}

func (h heldTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	<-h.released
	return h.Table.Commit(ctx, store, c)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// A transaction builds on a group commit that then loses a conflict with another host. It lacks the winner's state, so it must be
// aborted, not reported as a rollback.
func TestConflictingGroupCommitIsNotARollback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, project, table := t.Context(), wire.ProjectID{1}, heldTable{new(persisttest.Table), make(chan struct{})}
		options := persist.Options{Name: "project", Key: must(secret.New(bytes.Repeat([]byte{1}, 32))), Table: table.Table, Register: new(persisttest.Register)}
		advance := func(m *persist.Map, terms *Terms) (s State, err error) {
			err = m.Update(ctx, func(tx *persist.Tx) (err error) { s, err = terms.Advance(ctx, project, tx); return err })
			return s, err
		}
		var ours, theirs Terms
		other := must(persist.Create(ctx, options))
		defer other.Close()
		must(advance(other, &theirs))
		options.Table = table
		here := must(persist.Open(ctx, options))
		defer here.Close()

		// The first commit stalls in the table, and the second transaction begins on top of it.
		first := must(here.BeginGrouped(ctx))
		must(ours.Advance(ctx, project, first))
		go first.Commit(ctx)
		synctest.Wait()
		second := must(here.BeginGrouped(ctx))
		defer second.Rollback()
		// Meanwhile the other host commits twice, and this host learns of those states.
		ours.Confirmed(project, must(advance(other, &theirs)))
		ours.Confirmed(project, must(advance(other, &theirs)))
		close(table.released)
		synctest.Wait()
		if _, err := ours.Advance(ctx, project, second); !errors.Is(err, persist.ErrAborted) {
			t.Errorf("Advance after the lost conflict: %v, want %v", err, persist.ErrAborted)
		}
	})
}
