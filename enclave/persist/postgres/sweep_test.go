package postgres

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
)

// countRows counts what a schema holds, by table.
func countRows(t *testing.T, table *Table, schema string) map[string]int {
	t.Helper()
	counts := map[string]int{}
	for _, name := range []string{"store", "head", "page", "unused", "removed"} {
		var n int
		if err := table.pool.QueryRow(t.Context(), inSchema(schema, "select count(*) from SCHEMA."+name)).Scan(&n); err != nil {
			t.Fatal(err)
		}
		counts[name] = n
	}
	return counts
}

// ageUnusedRows backdates all rows of unused pages by an interval.
func ageUnusedRows(t *testing.T, table *Table, schema, by string) {
	t.Helper()
	if _, err := table.pool.Exec(t.Context(), inSchema(schema, "update SCHEMA.unused set since = since - $1::text::interval"), by); err != nil {
		t.Fatal(err)
	}
}

func wantRows(t *testing.T, table *Table, schema string, want map[string]int) {
	t.Helper()
	if got := countRows(t, table, schema); fmt.Sprint(got) != fmt.Sprint(want) {
		t.Fatalf("the tables hold %v, want %v", got, want)
	}
}

func pageIDs(pages []persist.Page) (ids []persist.PageID) {
	for _, p := range pages {
		ids = append(ids, p.ID)
	}
	return ids
}

// TestSweepDeletesOnlyOldUnusedPages removes pages and heads when they are old enough, and no others.
func TestSweepDeletesOnlyOldUnusedPages(t *testing.T) {
	url, schema := postgrestest.Schema(t)
	table, other := openTable(t, Config{URL: url, Schema: schema}), openTable(t, Config{URL: url, Schema: schema})
	table.lastSweep, other.lastSweep = never, never // only the test starts sweeps

	const each = 700 // takes several steps
	first := newCommit(1, "me", 0)
	for range 2 * each {
		first.Pages = append(first.Pages, persist.Page{ID: newID(), Data: []byte("page")})
	}
	mustCommit(t, table, "s", first)
	second := newCommit(2, "me", 10)
	second.Unused = pageIDs(first.Pages[:each])
	mustCommit(t, table, "s", second)
	mustCommit(t, table, "s", newCommit(3, "me", 10)) // nothing is unused
	ageUnusedRows(t, table, schema, "9 minutes")
	last := newCommit(4, "me", 10)
	last.Unused = pageIDs(first.Pages[each:])
	mustCommit(t, table, "s", last)

	if err := table.sweepAll(t.Context()); err != nil {
		t.Fatal(err)
	}
	// Nothing is old enough yet. Commits 2 and 4 each need three rows to list their unused pages, and commit 3 has one.
	wantRows(t, table, schema, map[string]int{"store": 1, "head": 4, "page": 2*each + 3, "unused": 3 + 3 + 1 - 0, "removed": 0})

	ageUnusedRows(t, table, schema, "2 minutes") // versions 1 and 2 were replaced eleven minutes ago, and version 3 two minutes ago
	sweepTogether(t, table, other)
	wantRows(t, table, schema, map[string]int{"store": 1, "head": 2, "page": each + 3, "unused": 3, "removed": 0})
	wantHead(t, table, "s", 3, "me/3")
	got, err := table.Pages(t.Context(), "s", pageIDs(first.Pages[each-1:each+1]))
	if err != nil || got[0] != nil || got[1] == nil {
		t.Fatalf("pages %q, %v; want the first gone and the second there", got, err)
	}

	ageUnusedRows(t, table, schema, "1 day")
	sweepTogether(t, table, other)
	wantRows(t, table, schema, map[string]int{"store": 1, "head": 1, "page": 3, "unused": 0, "removed": 0})
	wantHead(t, table, "s", 0, "me/4")
	mustCommit(t, table, "s", newCommit(5, "me", 10))
}

// A host that finds the sweep lock taken must not lock rows, which would hide them from the next sweeper.
func TestSecondSweeperLocksNoRows(t *testing.T) {
	url, schema := postgrestest.Schema(t)
	table := openTable(t, Config{URL: url, Schema: schema})
	table.lastSweep = never
	first, second := newCommit(1, "me", 10), newCommit(2, "me", 10)
	second.Unused = pageIDs(first.Pages)
	mustCommit(t, table, "s", first)
	mustCommit(t, table, "s", second)
	ageUnusedRows(t, table, schema, "1 day")

	begun := func() pgx.Tx {
		tx, err := table.pool.Begin(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = tx.Rollback(context.Background()) })
		return tx
	}
	due := func(tx pgx.Tx) int {
		rows, err := tx.Query(t.Context(), table.sql.dueUnused, "1 hour", maxSweepRows, schema)
		if err != nil {
			t.Fatal(err)
		}
		n := 0
		for rows.Next() {
			n++
		}
		if rows.Err() != nil {
			t.Fatalf("read the rows that are due: %v", rows.Err())
		}
		return n
	}
	// "at" holds the sweep lock, "late" tries meanwhile and stays open, and "next" tries after the lock is released.
	at, late, next := begun(), begun(), begun()
	if _, err := at.Exec(t.Context(), `select pg_advisory_xact_lock(hashtextextended('claviger/unused/' || $1::text, 0))`, schema); err != nil {
		t.Fatal(err)
	}
	if n := due(late); n != 0 {
		t.Errorf("%d rows while another host is at them", n)
	}
	if err := at.Rollback(t.Context()); err != nil {
		t.Fatal(err)
	}
	if due(next) == 0 {
		t.Error("a host that found another at work hides the rows from the next")
	}
}

// A sweep refuses a row that lists too many unused pages. It loads 64 rows at a time, so a hostile database could otherwise exhaust the
// memory.
func TestLongRowsOfUnusedPages(t *testing.T) {
	url, schema := postgrestest.Schema(t)
	table := openTable(t, Config{URL: url, Schema: schema})
	table.lastSweep = never
	mustCommit(t, table, "s", newCommit(1, "me", 10))
	mustCommit(t, table, "s", newCommit(2, "me", 10))
	ageUnusedRows(t, table, schema, "1 day")
	fill := func(n int) {
		t.Helper()
		if _, err := table.pool.Exec(t.Context(), inSchema(schema, "update SCHEMA.unused set pages = array_fill(gen_random_uuid(), array[$1::int])"), n); err != nil {
			t.Fatal(err)
		}
	}
	fill(pagesPerUnusedRow + 1)
	if err := table.sweepAll(t.Context()); !errors.Is(err, persist.ErrCorrupt) {
		t.Errorf("got %v, want ErrCorrupt", err)
	}
	fill(pagesPerUnusedRow)
	if err := table.sweepAll(t.Context()); err != nil {
		t.Error(err)
	}
}

func sweepTogether(t *testing.T, hosts ...*Table) {
	t.Helper()
	var all sync.WaitGroup
	for _, h := range hosts {
		all.Go(func() {
			if err := h.sweepAll(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
}

// A commit starts a sweep, but another commit right after it does not.
func TestCommitStartsASweep(t *testing.T) {
	url, schema := postgrestest.Schema(t)
	table := openTable(t, Config{URL: url, Schema: schema})
	table.lastSweep = never
	first := newCommit(1, "me", 10)
	mustCommit(t, table, "s", first)
	second := newCommit(2, "me", 10)
	second.Unused = pageIDs(first.Pages)
	mustCommit(t, table, "s", second)
	ageUnusedRows(t, table, schema, "1 day")

	table = openTable(t, Config{URL: url, Schema: schema})
	mustCommit(t, table, "another", newCommit(1, "me", 10))
	table.sweeper.Wait()
	wantRows(t, table, schema, map[string]int{"store": 2, "head": 2, "page": 2, "unused": 0, "removed": 0})
	mustCommit(t, table, "s", newCommit(3, "me", 10))
	ageUnusedRows(t, table, schema, "1 day")
	mustCommit(t, table, "s", newCommit(4, "me", 10))
	table.sweeper.Wait()
	if n := countRows(t, table, schema)["unused"]; n != 2 {
		t.Errorf("the host swept twice in a row: %d unused rows, want 2", n)
	}
}

// Removing a store deletes all its rows. If the caller cancels, a later sweep deletes the rest.
func TestRemovedStoresLeaveNothing(t *testing.T) {
	url, schema := postgrestest.Schema(t)
	table := openTable(t, Config{URL: url, Schema: schema})
	nothing := map[string]int{"store": 0, "head": 0, "page": 0, "unused": 0, "removed": 0}
	fill := func() {
		c := newCommit(1, "me", 0)
		for range 1300 {
			c.Pages = append(c.Pages, persist.Page{ID: newID(), Data: []byte("page")})
		}
		mustCommit(t, table, "s", c)
		next := newCommit(2, "me", 10)
		next.Unused = pageIDs(c.Pages)
		mustCommit(t, table, "s", next)
	}
	fill()
	if err := table.Remove(t.Context(), "s"); err != nil {
		t.Fatal(err)
	}
	wantRows(t, table, schema, nothing)

	fill()
	table.sweeper.Wait()
	table.lastSweep = never
	var id int64
	if err := table.pool.QueryRow(t.Context(), table.sql.findStore, "s").Scan(&id); err != nil {
		t.Fatal(err)
	}
	if _, err := table.pool.Exec(t.Context(), table.sql.remove, "s", id); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	table.purgeStore(ctx, id)
	if countRows(t, table, schema)["page"] == 0 {
		t.Fatal("nothing is left to others: this tests nothing")
	}
	if err := table.sweepAll(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantRows(t, table, schema, nothing)
}

// A store is removed repeatedly while hosts recreate it and commit. The tables must hold exactly the commits since the last
// removal.
func TestRemoveWhileOthersCommit(t *testing.T) {
	url, schema := postgrestest.Schema(t)
	const hosts, removals = 3, 25
	done := make(chan struct{})
	committed := make(chan struct{}, 1)
	var all sync.WaitGroup
	for h := range hosts {
		table := openTable(t, Config{URL: url, Schema: schema})
		table.lastSweep = never
		all.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				head, err := table.Head(t.Context(), "s", 0)
				if err == nil {
					err = table.Commit(t.Context(), "s", newCommit(head.Version+1, fmt.Sprint(h), 10))
				}
				if err != nil && !errors.Is(err, persist.ErrConflict) {
					t.Errorf("commit during removals = %v, want success or ErrConflict", err)
					return
				}
				select {
				case committed <- struct{}{}:
				default:
				}
			}
		})
	}
	table := openTable(t, Config{URL: url, Schema: schema})
	table.lastSweep = never
	for range removals {
		<-committed
		if err := table.Remove(t.Context(), "s"); err != nil {
			t.Error(err)
		}
	}
	close(done)
	all.Wait()
	head, err := table.Head(t.Context(), "s", 0)
	if err != nil {
		t.Fatal(err)
	}
	if n := countRows(t, table, schema); n["head"] != int(head.Version) || n["page"] != int(head.Version) || n["removed"] != 0 {
		t.Errorf("version %d is the newest, and the tables hold %v", head.Version, n)
	}
	if err := table.Remove(t.Context(), "s"); err != nil {
		t.Fatal(err)
	}
	wantRows(t, table, schema, map[string]int{"store": 0, "head": 0, "page": 0, "unused": 0, "removed": 0})
}
