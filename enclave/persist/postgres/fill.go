package postgres

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/claviger/claviger/enclave/persist"
)

// storesPerQuery is the number of store names that one query lists.
const storesPerQuery = 1024

// maxListedStores bounds the names that Fill checks for conflicts. The database is not trusted, and could invent names for ever.
const maxListedStores = 1 << 21

// Fill restores stores from a backup. It passes readBackup a function that writes the batches from [persist.RestoreRows].
// Everything happens in one transaction, so other hosts never see a partial restore, and nothing is written if readBackup
// returns an error.
//
// Fill returns persist.ErrExists if the schema already has a store for which isConflict returns true. isConflict must
// return true for every store in the backup.
func (t *Table) Fill(
	ctx context.Context, isConflict func(store string) bool, readBackup func(put func([]persist.StoreCommit) error) error,
) error {
	tx, err := t.beginLong(ctx, beginReadCommitted)
	if err != nil {
		return err
	}
	defer tx.Close()
	if err := tx.checkCanFill(ctx, isConflict); err != nil {
		return err
	}
	if err := readBackup(func(part []persist.StoreCommit) error { return tx.insertBatch(ctx, part) }); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	err = t.commitTx(ctx, tx.c, func(b *pgx.Batch) {
		// A store that got no head is incomplete. Mark it as removed, so that a later sweep deletes its pages.
		b.Queue(inSchema(t.sql.schema,
			`with gone as (delete from SCHEMA.store where version = 0 returning id) insert into SCHEMA.removed select id from gone`))
	})
	if isOutcomeUnknown(err) {
		return fmt.Errorf("%w: %w", ErrUnknown, err)
	}
	return tx.wrapError(err)
}

// checkCanFill acquires the schema's restore lock for this transaction. It fails if another restore holds the lock, or if
// the schema has a conflicting store.
func (l *longTx) checkCanFill(ctx context.Context, isConflict func(store string) bool) error {
	const tryLock = `select pg_try_advisory_xact_lock(hashtextextended('claviger/fill/' || $1::text, 0))`
	locked := false
	const maxRows = 1
	if err := l.queryRows(ctx, tryLock, []any{l.t.sql.schema}, maxRows, []any{&locked}, func() {}); err != nil {
		return err
	}
	if !locked {
		return fmt.Errorf("%w: another restore is writing to schema %q: wait until it has finished", ErrUnavailable, l.t.sql.schema)
	}
	return checkNoConflict(ctx, l, l.t.sql.schema, isConflict)
}

// storeLister lists the names of stores, as persist.Snapshot does.
type storeLister interface {
	Stores(ctx context.Context, after string, limit int) ([]string, error)
}

// checkNoConflict fails if isConflict returns true for any store of the schema.
func checkNoConflict(ctx context.Context, lister storeLister, schema string, isConflict func(store string) bool) error {
	after := ""
	listed := 0
	for listed <= maxListedStores {
		names, err := lister.Stores(ctx, after, storesPerQuery)
		if err != nil || len(names) == 0 {
			return err
		}
		for _, name := range names {
			if isConflict(name) {
				return fmt.Errorf("%w: schema %q contains %.128q", persist.ErrExists, schema, name)
			}
			if name <= after {
				return fmt.Errorf("%w: the server lists stores out of order", persist.ErrCorrupt)
			}
			after = name
		}
		listed += len(names)
	}
	return fmt.Errorf("%w: schema %q has more than %d stores: restore into another schema", persist.ErrTooLarge, schema, maxListedStores)
}

// insertBatch writes one batch of a restore in one round trip. A store has version 0 until its head is written.
func (l *longTx) insertBatch(ctx context.Context, batch []persist.StoreCommit) error {
	// Each statement gets its rows as one array for each column.
	var (
		stores []string

		pageStores []string
		pageIDs    []pgtype.UUID
		pages      [][]byte

		headStores   []string
		headVersions []int64
		heads        [][]byte
	)
	for _, s := range batch {
		stores = append(stores, s.Store)
		for _, p := range s.Commit.Pages {
			pageStores = append(pageStores, s.Store)
			pageIDs = append(pageIDs, toUUID(p.ID))
			pages = append(pages, nonNil(p.Data))
		}
		if h := s.Commit.Head; h.Version > 0 {
			headStores = append(headStores, s.Store)
			headVersions = append(headVersions, int64(h.Version))
			heads = append(heads, nonNil(h.Sealed))
		}
	}

	// If a host has created one of the stores meanwhile, its version is not 0. storeID then yields NULL, which violates a
	// NOT NULL constraint and fails the restore.
	const (
		storeID = `(select s.id from SCHEMA.store s where s.name = given.name and s.version = 0)`

		insertStores = `insert into SCHEMA.store (name, version) select unnest($1::text[]), 0 on conflict (name) do nothing`
		insertPages  = `insert into SCHEMA.page (store, id, data) select ` + storeID + `, given.id, given.data
			from unnest($1::text[], $2::uuid[], $3::bytea[]) given (name, id, data)`
		insertHeads = `with heads as (insert into SCHEMA.head (store, version, token, sealed) select ` + storeID + `, given.version, $4::uuid, given.sealed
				from unnest($1::text[], $2::bigint[], $3::bytea[]) given (name, version, sealed) returning store, version)
			update SCHEMA.store s set version = (select version from heads where store = s.id) where s.id = any(array(select store from heads))`
	)
	schema := l.t.sql.schema
	zeroToken := pgtype.UUID{Valid: true}
	return l.sendBatch(ctx, func(b *pgx.Batch) {
		b.Queue(inSchema(schema, insertStores), stores)
		b.Queue(inSchema(schema, insertPages), pageStores, pageIDs, pages)
		b.Queue(inSchema(schema, insertHeads), headStores, headVersions, heads, zeroToken)
	})
}
