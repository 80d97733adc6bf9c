package postgres

import (
	"testing"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
)

// Apps note the owner of a store in this form.
func TestHeadWithoutPages(t *testing.T) {
	t.Parallel()
	url, schema := postgrestest.Schema(t)
	table := open(t, Config{URL: url, Schema: schema})
	if err := table.Commit(t.Context(), "shop-orders.owner", &persist.Commit{Head: persist.Head{Version: 1, Sealed: []byte("shop")}}); err != nil {
		t.Fatal(err)
	}
	if h, err := table.Head(t.Context(), "shop-orders.owner", 0); err != nil || string(h.Sealed) != "shop" {
		t.Errorf("the head is %q: %v", h.Sealed, err)
	}
}
