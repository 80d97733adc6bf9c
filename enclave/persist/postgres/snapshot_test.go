package postgres

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/enclave/secret"
)

// directAndPooled runs a test on a new schema, with and without PgBouncer in transaction mode.
func directAndPooled(t *testing.T, test func(t *testing.T, table *Table, schema string)) {
	for _, name := range []string{"direct", "pooled"} {
		t.Run(name, func(t *testing.T) {
			url, schema := postgrestest.Schema(t)
			if name == "pooled" {
				url = postgrestest.Shared(t).Pooler(t) + "&default_query_exec_mode=cache_describe"
			}
			table := openTable(t, Config{URL: url, Schema: schema})
			table.lastSweep = never
			test(t, table, schema)
		})
	}
}

// A snapshot keeps its pages and heads after hosts have deleted them, and does not see what comes later.
func TestSnapshotOutlastsUnusedPages(t *testing.T) {
	directAndPooled(t, func(t *testing.T, table *Table, schema string) {
		ctx := t.Context()
		first := newCommit(1, "me", 100)
		for _, store := range []string{"b", "a-1", "a"} {
			mustCommit(t, table, store, first)
		}
		s, err := table.Snapshot(ctx)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		second := newCommit(2, "me", 10)
		second.Unused = pageIDs(first.Pages)
		mustCommit(t, table, "a", second)
		mustCommit(t, table, "later", first)
		ageUnusedRows(t, table, schema, "1 day")
		if err := errors.Join(table.sweepAll(ctx), table.Remove(ctx, "b")); err != nil {
			t.Fatal(err)
		}
		if gone, err := table.Pages(ctx, "a", second.Unused); err != nil || gone[0] != nil {
			t.Fatalf("the page is still there: %v", err)
		}

		for after, want := range map[string]string{"": "[a a-1]", "a-1": "[b]", "b": "[]"} {
			if names, err := s.Stores(ctx, after, 2); err != nil || fmt.Sprint(names) != want {
				t.Errorf("after %q: %v, %v", after, names, err)
			}
		}
		heads, err := s.Heads(ctx, []persist.StoreVersion{{Store: "later"}, {Store: "a"}, {Store: "a", Version: 2}, {Store: "b", Version: 1}})
		if got := fmt.Sprint(heads); err != nil || got != fmt.Sprint([]persist.Head{{}, first.Head, {}, first.Head}) {
			t.Errorf("heads: %v, %v", got, err)
		}
		old, new := first.Pages[0].ID, second.Pages[0].ID
		pages, err := s.Pages(ctx, []persist.StorePage{{Store: "a", ID: new}, {Store: "a", ID: old}, {Store: "later", ID: old}, {Store: "b", ID: old}})
		switch {
		case err != nil:
			t.Errorf("Pages: %v", err)
		case len(pages) != 4:
			t.Errorf("Pages returned %d results, want 4", len(pages))
		case pages[0] != nil:
			t.Error("the snapshot has a page of a later commit to store a")
		case len(pages[1]) != 100:
			t.Errorf("the swept page has %d bytes in the snapshot, want 100", len(pages[1]))
		case pages[2] != nil:
			t.Error("the snapshot has a page of a store that was created later")
		case len(pages[3]) != 100:
			t.Errorf("the removed store's page has %d bytes in the snapshot, want 100", len(pages[3]))
		}
	})
}

// A snapshot whose connection has broken does not go on with a later state.
func TestSnapshotEndsWithItsConnection(t *testing.T) {
	url, schema := postgrestest.Schema(t)
	table := openTable(t, Config{URL: url, Schema: schema})
	s, err := table.Snapshot(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := s.(*longTx).c.PgConn().Conn().Close(); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := s.Stores(t.Context(), "", 1); !errors.Is(err, ErrUnavailable) {
			t.Errorf("Stores on a broken connection = %v, want ErrUnavailable", err)
		}
	}
}

// Fill restores all stores with their versions, or none. It leaves unrelated stores alone.
func TestFill(t *testing.T) {
	directAndPooled(t, func(t *testing.T, table *Table, schema string) {
		ctx := t.Context()
		mustCommit(t, table, "other", newCommit(1, "other", 0))
		mine := func(store string) bool { return store != "other" }
		// A commit with version 0 carries pages but no head. The store "left-out" never gets a head, so a sweep must delete it.
		early, waste, last := newCommit(0, "", 10), newCommit(0, "", 10), newCommit(7, "me", 20)
		fill := func(then func() error) error {
			return table.Fill(ctx, mine, func(put func([]persist.StoreCommit) error) error {
				return errors.Join(put([]persist.StoreCommit{{Store: "a", Commit: early}, {Store: "left-out", Commit: waste}}), put(nil),
					put([]persist.StoreCommit{{Store: "a", Commit: last}, {Store: "empty", Commit: newCommit(1, "me", 0)}}), then())
			})
		}
		interrupted := errors.New("interrupted")
		err := fill(func() error {
			wantHead(t, table, "a", 0, "")
			if err := fill(nil); !errors.Is(err, ErrUnavailable) {
				t.Errorf("two at a time: %v", err)
			}
			return interrupted
		})
		if !errors.Is(err, interrupted) {
			t.Fatalf("Fill = %v, want the error of its callback", err)
		}
		if got := countRows(t, table, schema); got["store"] != 1 || got["page"] != 0 {
			t.Errorf("an interrupted restore has left %v", got)
		}
		if err := fill(func() error { return nil }); err != nil {
			t.Fatal(err)
		}
		wantHead(t, table, "a", 0, "me/7")
		wantHead(t, table, "empty", 0, "me/1")
		wantHead(t, table, "other", 0, "other/1")
		if pages, err := table.Pages(ctx, "a", slices.Concat(pageIDs(early.Pages), pageIDs(last.Pages))); err != nil || len(pages[0]) != 10 || len(pages[1]) != 20 {
			t.Errorf("pages: %v, %v", pages, err)
		}
		mustCommit(t, table, "a", newCommit(8, "host", 0))
		if err := table.sweepAll(ctx); err != nil {
			t.Fatal(err)
		}
		if got := countRows(t, table, schema); got["store"] != 3 || got["page"] != 2 {
			t.Errorf("a store without a head has left %v", got)
		}
		if err := fill(nil); !errors.Is(err, persist.ErrExists) {
			t.Errorf("a schema that has stores: %v", err)
		}
	})
}

// BenchmarkBackup restores as many stores as it has rounds, each with a value of 3,000 bytes, and copies them again. Keys and registers are in memory.
//
//	go test ./enclave/persist/postgres -run '^$' -bench Backup -benchtime 100000x
func BenchmarkBackup(b *testing.B) {
	ctx, top := b.Context(), new(persisttest.Register)
	key := func(context.Context, string) (secret.Key, error) { return secret.New(make([]byte, 32)) }
	opened := func(table persist.Table, name string, r persist.Register) (*persist.Map, error) {
		k, _ := key(ctx, name)
		return persist.OpenOrCreate(ctx, persist.Options{Table: table, Name: name, Key: k, Register: r})
	}
	site := func(table persist.Table) *persist.TableCopy {
		common, err := opened(table, "heads", top)
		if err != nil {
			b.Fatal(err)
		}
		heads, err := persist.NewHeads(common, "r/", func() bool { return true })
		if err != nil {
			b.Fatal(err)
		}
		return &persist.TableCopy{
			Table: table, Common: common, Key: key, Owns: func(string) bool { return true },
			Expected: func(*persist.Tx) ([]string, error) { return nil, nil },
			Register: func(name string) (persist.Register, error) {
				return heads.Register(name, new(persisttest.Register), nil), nil
			},
		}
	}
	first := site(new(persisttest.Table))
	var made atomic.Int64
	var making sync.WaitGroup
	for range 256 {
		making.Go(func() {
			for n := made.Add(1); n <= int64(b.N); n = made.Add(1) {
				name := fmt.Sprintf("project-%064d", n)
				r, _ := first.Register(name)
				m, err := opened(first.Table, name, r)
				if err == nil {
					err = errors.Join(m.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte("code"), make([]byte, 3000)) }), m.Close())
				}
				if err != nil {
					b.Error(err)
				}
			}
		})
	}
	making.Wait()
	var copied bytes.Buffer
	if _, _, err := first.Copy(ctx, &copied); err != nil {
		b.Fatal(err)
	}

	url, schema := postgrestest.Schema(b)
	table, began := openTable(b, Config{URL: url, Schema: schema}), time.Now()
	err := table.Fill(ctx, func(string) bool { return true }, func(put func([]persist.StoreCommit) error) error {
		_, err := persist.RestoreRows(&copied, put)
		return err
	})
	if err != nil {
		b.Fatal(err)
	}
	restoring := time.Since(began)
	b.ResetTimer()
	_, stores, err := site(table).Copy(ctx, io.Discard)
	for _, s := range stores {
		err = errors.Join(err, s.Err)
	}
	if err != nil || len(stores) != b.N+1 {
		b.Fatalf("%d stores: %v", len(stores), err)
	}
	b.ReportMetric(float64(restoring.Nanoseconds())/float64(b.N), "restore-ns/op")
}
