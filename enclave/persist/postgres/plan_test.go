package postgres

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
)

// A site has many small stores and a large one. The server plans a prepared statement for the average store. With that plan, one page of the large
// store must not cost a look at all of them.
func TestPagesOfALargeStoreAmongSmallOnes(t *testing.T) {
	url, schema := postgrestest.Schema(t)
	table := open(t, Config{URL: url, Schema: schema})
	c, err := pgx.Connect(t.Context(), url)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close(context.Background())
	for _, sql := range []string{
		`insert into SCHEMA.store (name, version) select n, 1 from generate_series(1, 2000) n`,
		`insert into SCHEMA.page (store, id, data) select id, gen_random_uuid(), '' from SCHEMA.store, generate_series(1, 2)`,
		`insert into SCHEMA.page (store, id, data) select id, gen_random_uuid(), '' from SCHEMA.store, generate_series(1, 4000) where name = '1'`,
		`analyze SCHEMA.store, SCHEMA.page`, `set plan_cache_mode = force_generic_plan`,
		`prepare reads as ` + table.sql.pages, `prepare drops as ` + table.sql.dropPages,
	} {
		if _, err := c.Exec(t.Context(), inSchema(schema, sql)); err != nil {
			t.Fatal(err)
		}
	}
	const page = `'{00000000-0000-0000-0000-000000000001}'`
	for _, call := range []string{`reads('1', ` + page + `)`, `drops(1, ` + page + `)`} {
		var raw []byte
		var plans []struct {
			Plan struct {
				Blocks int `json:"Shared Hit Blocks"`
			}
		}
		if err := c.QueryRow(t.Context(), "explain (analyze, buffers, format json) execute "+call).Scan(&raw); err != nil {
			t.Fatal(err)
		}
		if err := json.Unmarshal(raw, &plans); err != nil || len(plans) != 1 || plans[0].Plan.Blocks == 0 || plans[0].Plan.Blocks > 12 {
			t.Errorf("%s: %v\n%s", call, err, raw)
		}
	}
}
