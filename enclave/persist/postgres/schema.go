package postgres

import (
	"context"
	"embed"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// migrations holds schema/1.sql, schema/2.sql and so on. A migration must never change once it has been released. Hosts
// that run the previous build may use the database during and after a migration, so it must not alter anything they use.
//
//go:embed schema
var migrations embed.FS

const newestSchema = 1

// prepareSchema checks that the server is a primary with fsync enabled, and creates or updates the tables. Several
// hosts may call it at the same time, and each migration still runs only once.
func (t *Table) prepareSchema(ctx context.Context, schema string) error {
	return t.runWithRetry(ctx, func(ctx context.Context, c *pgx.Conn) error {
		var standby bool
		var fsync string
		if err := c.QueryRow(ctx, `select pg_is_in_recovery(), current_setting('fsync')`).Scan(&standby, &fsync); err != nil {
			return err
		}
		switch {
		case standby:
			return errServerIsStandby
		case fsync == "off":
			return ErrNotDurable
		}
		version, err := schemaVersion(ctx, c, schema)
		if err != nil || version == newestSchema {
			return err
		}
		return pgx.BeginTxFunc(ctx, c, pgx.TxOptions{BeginQuery: beginReadCommitted}, func(tx pgx.Tx) error {
			return migrate(ctx, tx.Conn(), schema)
		})
	})
}

// migrate runs the migrations that have not been applied, under an advisory lock that is held until the transaction ends.
func migrate(ctx context.Context, c *pgx.Conn, schema string) error {
	if _, err := c.Exec(ctx, `select pg_advisory_xact_lock(hashtextextended('claviger/' || $1::text, 0))`, schema); err != nil {
		return err
	}
	version, err := schemaVersion(ctx, c, schema)
	if err != nil {
		return err
	}
	if version == newestSchema { // another host has migrated the schema meanwhile
		return nil
	}
	if version == 0 {
		if err := createSchema(ctx, c, schema); err != nil {
			return err
		}
	}
	for n := version + 1; n <= newestSchema; n++ {
		sql, err := migrations.ReadFile(fmt.Sprintf("schema/%d.sql", n))
		if err != nil {
			return err
		}
		if _, err := c.PgConn().Exec(ctx, inSchema(schema, string(sql))).ReadAll(); err != nil {
			return fmt.Errorf("schema %d: %w", n, err)
		}
		if _, err := c.Exec(ctx, inSchema(schema, `insert into SCHEMA.migration (version) values ($1)`), n); err != nil {
			return err
		}
	}
	return nil
}

// createSchema creates the schema if it is missing, and the table that records the migrations. It does not use CREATE
// SCHEMA IF NOT EXISTS, because that requires the privilege to create schemas even if the schema exists.
func createSchema(ctx context.Context, c *pgx.Conn, schema string) error {
	var exists bool
	if err := c.QueryRow(ctx, `select exists (select from pg_namespace where nspname = $1::text)`, schema).Scan(&exists); err != nil {
		return err
	}
	if !exists {
		if _, err := c.Exec(ctx, "create schema "+pgx.Identifier{schema}.Sanitize()); err != nil {
			return err
		}
	}
	_, err := c.Exec(ctx, inSchema(schema, `create table SCHEMA.migration (version integer primary key, at timestamptz not null default now())`))
	return err
}

// schemaVersion returns the number of the last migration that was applied, or 0 if the tables do not exist yet. It returns
// ErrSchema if a later build has migrated the schema.
func schemaVersion(ctx context.Context, c *pgx.Conn, schema string) (int, error) {
	var exists bool
	const migrationTableExists = `select exists (select from pg_class c join pg_namespace n on n.oid = c.relnamespace where n.nspname = $1::text and c.relname = 'migration')`
	if err := c.QueryRow(ctx, migrationTableExists, schema).Scan(&exists); err != nil || !exists {
		return 0, err
	}
	var version int
	if err := c.QueryRow(ctx, inSchema(schema, `select coalesce(max(version), 0) from SCHEMA.migration`)).Scan(&version); err != nil {
		return 0, err
	}
	if version > newestSchema {
		return 0, fmt.Errorf("%w: schema %q has version %d, and this build knows %d: update this host", ErrSchema, schema, version, newestSchema)
	}
	return version, nil
}
