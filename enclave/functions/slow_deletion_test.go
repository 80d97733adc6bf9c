package functions

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// held is a table that holds up commits of one store.
type held struct {
	persist.Table
	store   string
	commits atomic.Int64 // until one is held up
	at, on  chan struct{}
}

func (h *held) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if store == h.store && h.commits.Add(-1) == 0 {
		h.at <- struct{}{}
		<-h.on
	}
	return h.Table.Commit(ctx, store, c)
}

// The owner has deleted a project and deployed it again. A host that was held up while it deleted leaves the new data alone.
func TestDeletionsEndWithTheNextDeployment(t *testing.T) {
	for _, open := range []bool{false, true} {
		t.Run(fmt.Sprint("open ", open), func(t *testing.T) {
			t.Parallel()
			table := &held{Table: new(persisttest.Table), at: make(chan struct{}), on: make(chan struct{})}
			s := newSite(t, 1, func(c *Config) { c.Table = table })
			id := s.project("p")
			table.store = storeName(id)
			s.cfg.Table = struct{ persist.Table }{table.Table} // no Joint, like that of the first host
			s.join()
			s.cutApart()
			s.deploy("p", "v1", 1)
			s.edit("p", func(tx *persist.Tx) (err error) {
				for i := range 2 * records.SweepBatch {
					err = errors.Join(err, tx.Put(fmt.Appendf(nil, "%s%d", records.PrefixUser, i), nil))
				}
				return err
			})
			other := s.at(1, "p", "v1")
			if open {
				call(t, other, "get", "k")
			}
			table.commits.Store(3) // the mark, a part, and what is held up
			deleted := make(chan error)
			go func() {
				_, err := s.client("p", "v1").Delete(t.Context(), s.owner, "p")
				deleted <- err
			}()
			<-table.at
			if _, err := other.Deploy(t.Context(), s.owner, "p", []byte("v1"), 2); err != nil {
				t.Fatal(err)
			}
			call(t, other, "put", "k", "new")
			table.on <- struct{}{}
			if err := <-deleted; err != nil {
				t.Logf("the deletion: %v", err)
			}
			if got := call(t, other, "get", "k"); got != `"new"` {
				t.Errorf("the new data: %s", got)
			}
			if got := call(t, other, "get", "7"); got != "null" {
				t.Errorf("the old data: %s", got)
			}
		})
	}
}
