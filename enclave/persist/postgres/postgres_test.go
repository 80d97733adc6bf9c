package postgres

import (
	"context"
	"encoding/json"
	"os"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestMain(m *testing.M) { os.Exit(postgrestest.Main(m)) }

// openTable opens a Table with its own connections, as a separate host would.
func openTable(t testing.TB, c Config) *Table {
	t.Helper()
	table, err := Open(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(table.Close)
	return table
}

func TestTableConforms(t *testing.T) {
	url, schema := postgrestest.Schema(t)
	table := openTable(t, Config{URL: url, Schema: schema})
	var version string
	if err := table.pool.QueryRow(context.Background(), "select version()").Scan(&version); err != nil {
		t.Fatal(err)
	}
	t.Log(version)
	persisttest.ConformTable(t, func(t testing.TB) persist.Table { return openTable(t, Config{URL: url, Schema: schema}) })
}

func poolConfig(t *testing.T, url string) *pgxpool.Config {
	t.Helper()
	p, err := pgxpool.ParseConfig(url)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// TestPgBouncer runs the conformance suite behind a pooler in transaction mode, where no session state outlasts a transaction.
func TestPgBouncer(t *testing.T) {
	testtier.Long(t)
	url := postgrestest.Shared(t).Pooler(t)
	_, schema := postgrestest.Schema(t)
	persisttest.ConformTable(t, func(t testing.TB) persist.Table {
		return openTable(t, Config{URL: url + "&default_query_exec_mode=cache_describe", Schema: schema})
	})
}

// TestAllQueryExecModes uses each way in which pgx can send statements.
func TestAllQueryExecModes(t *testing.T) {
	url, schema := postgrestest.Schema(t)
	for _, mode := range []pgx.QueryExecMode{pgx.QueryExecModeCacheStatement, pgx.QueryExecModeCacheDescribe, pgx.QueryExecModeDescribeExec,
		pgx.QueryExecModeExec, pgx.QueryExecModeSimpleProtocol} {
		t.Run(mode.String(), func(t *testing.T) {
			p := poolConfig(t, url)
			p.ConnConfig.DefaultQueryExecMode = mode
			table, store := openTable(t, Config{Pool: p, Schema: schema}), mode.String()
			table.lastSweep = never
			first := newCommit(1, "\x00\xff'\\", 0)
			first.Pages = []persist.Page{{ID: newID(), Data: []byte("\x00\xff'\\x41")}, {ID: newID(), Data: nil}}
			mustCommit(t, table, store, first)
			second := newCommit(2, "me", 10)
			second.Unused = pageIDs(first.Pages)
			mustCommit(t, table, store, second)
			wantHead(t, table, store, 1, string(first.Head.Sealed))
			got, err := table.Pages(t.Context(), store, append(pageIDs(first.Pages), persist.PageID{}))
			if err != nil || string(got[0]) != string(first.Pages[0].Data) || got[1] == nil || got[2] != nil {
				t.Errorf("got %q, %v", got, err)
			}
			ageUnusedRows(t, table, schema, "1 day")
			if err := table.sweepAll(t.Context()); err != nil {
				t.Error(err)
			}
			wantHead(t, table, store, 1, "")
			if err := table.Remove(t.Context(), store); err != nil {
				t.Error(err)
			}
			wantHead(t, table, store, 0, "")
		})
	}
}

// A commit may have no pages. Apps record the owner of a store in this way.
func TestHeadWithoutPages(t *testing.T) {
	t.Parallel()
	url, schema := postgrestest.Schema(t)
	table := openTable(t, Config{URL: url, Schema: schema})
	if err := table.Commit(t.Context(), "shop-orders.owner", &persist.Commit{Head: persist.Head{Version: 1, Sealed: []byte("shop")}}); err != nil {
		t.Fatal(err)
	}
	if h, err := table.Head(t.Context(), "shop-orders.owner", 0); err != nil || string(h.Sealed) != "shop" {
		t.Errorf("the head is %q: %v", h.Sealed, err)
	}
}

// A site has many small stores and a large one. The server plans a prepared statement for the average store. With that plan, one page of the large
// store must not cost a scan of all its pages.
func TestPagesOfALargeStoreAmongSmallOnes(t *testing.T) {
	url, schema := postgrestest.Schema(t)
	table := openTable(t, Config{URL: url, Schema: schema})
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
			t.Errorf("explain %s: error %v; want one plan that reads 1 to 12 blocks, got:\n%s", call, err, raw)
		}
	}
}
