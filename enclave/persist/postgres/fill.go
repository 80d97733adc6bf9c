package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/claviger/claviger/enclave/persist"
)

// listStores is how many names one statement lists.
const listStores = 1024

// Fill takes the stores that [persist.RestoreRows] gives to put. It is one transaction, so nobody ever sees a part of them, and nothing stays if read
// returns an error. It refuses with persist.ErrExists if there is a store that is in the way. All stores that read brings must be of that kind.
func (t *Table) Fill(ctx context.Context, inTheWay func(store string) bool, read func(put func([]persist.StoreCommit) error) error) error {
	l, err := t.beginLong(ctx, begin)
	if err != nil {
		return err
	}
	defer l.Close()
	if err := l.free(ctx, inTheWay); err != nil {
		return err
	}
	if err := read(func(part []persist.StoreCommit) error { return l.put(ctx, part) }); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	err = t.commit(ctx, l.c, func(b *pgx.Batch) { // hosts delete the pages of stores that got no head
		b.Queue(inSchema(t.sql.schema, `with gone as (delete from SCHEMA.store where version = 0 returning id) insert into SCHEMA.removed select id from gone`))
	})
	if err != nil && !aborted(err) && !errors.Is(err, errRolledBack) {
		return fmt.Errorf("%w: %w", ErrUnknown, err)
	}
	return l.explain(err)
}

// free refuses a schema that has a store which is in the way, or that is being filled.
func (l *long) free(ctx context.Context, inTheWay func(store string) bool) error {
	alone := false
	err := l.query(ctx, `select pg_try_advisory_xact_lock(hashtextextended('claviger/fill/' || $1::text, 0))`, []any{l.t.sql.schema}, 1, []any{&alone}, func() {})
	if err != nil {
		return err
	}
	if !alone {
		return fmt.Errorf("%w: another restore is writing to schema %q: wait until it has finished", ErrUnavailable, l.t.sql.schema)
	}
	for after := ""; ; {
		names, err := l.Stores(ctx, after, listStores)
		if err != nil || len(names) == 0 {
			return err
		}
		for _, name := range names {
			if inTheWay(name) {
				return fmt.Errorf("%w: schema %q contains %.128q", persist.ErrExists, l.t.sql.schema, name)
			}
			if name <= after {
				return fmt.Errorf("%w: the server lists stores out of order", persist.ErrCorrupt)
			}
			after = name
		}
	}
}

// put writes a part in one round trip. A store has version 0 until its head comes.
func (l *long) put(ctx context.Context, part []persist.StoreCommit) error {
	var stores, ofPages, ofHeads []string
	var ids []pgtype.UUID
	var versions []int64
	var pages, heads [][]byte
	for _, s := range part {
		stores = append(stores, s.Store)
		for _, p := range s.Commit.Pages {
			ofPages, ids, pages = append(ofPages, s.Store), append(ids, uuid(p.ID)), append(pages, nonNil(p.Data))
		}
		if h := s.Commit.Head; h.Version > 0 {
			ofHeads, versions, heads = append(ofHeads, s.Store), append(versions, int64(h.Version)), append(heads, nonNil(h.Sealed))
		}
	}
	// A store that a host has made meanwhile has a version. Its number is null here, which the tables refuse.
	const number = `(select s.id from SCHEMA.store s where s.name = given.name and s.version = 0)`
	in := func(sql string) string { return inSchema(l.t.sql.schema, sql) }
	return l.do(ctx, func(b *pgx.Batch) {
		b.Queue(in(`insert into SCHEMA.store (name, version) select unnest($1::text[]), 0 on conflict (name) do nothing`), stores)
		b.Queue(in(`insert into SCHEMA.page (store, id, data) select `+number+`, given.id, given.data
			from unnest($1::text[], $2::uuid[], $3::bytea[]) given (name, id, data)`), ofPages, ids, pages)
		b.Queue(in(`with heads as (insert into SCHEMA.head (store, version, token, sealed) select `+number+`, given.version, $4::uuid, given.sealed
				from unnest($1::text[], $2::bigint[], $3::bytea[]) given (name, version, sealed) returning store, version)
			update SCHEMA.store s set version = (select version from heads where store = s.id) where s.id = any(array(select store from heads))`),
			ofHeads, versions, heads, pgtype.UUID{Valid: true})
	})
}
