package postgres

import (
	"strings"

	"github.com/jackc/pgx/v5"
)

// statements holds the SQL of a Table. The schema's name is part of each statement. A search_path would be a setting of the
// connection, which a pooler may share with other clients.
type statements struct {
	schema string

	head     string // reads one version's head, or the newest for version 0
	pages    string // reads pages by their ids
	settings string // configures the current transaction

	// Committing a version.
	create            string // creates a store at version 0
	claim             string // inserts a head if it follows the store's newest version
	hasToken          string // checks whether a head was written with the given token
	addPages          string // inserts pages
	advance           string // sets the store's newest version
	addUnused         string // records the pages that a version has made obsolete
	durabilityBarrier string // makes COMMIT wait until all that the transaction has read is durable

	// Deleting obsolete pages and heads.
	dueUnused  string // locks rows of the table "unused" that are older than Config.Keep
	dropPages  string
	dropUnused string
	dropHeads  string

	// Removing a store.
	findStore      string // returns a store's id
	remove         string // deletes the store's row, and adds its id to the table "removed"
	lockAnyRemoved string // locks a removed store that no other host is purging
	forgetRemoved  string // deletes the id from "removed" once all the store's rows are gone
	purgePages     string
	purgeHeads     string
	purgeUnused    string
	lockRemoved    string // locks the removed store with the given id
}

// beginReadCommitted starts a transaction. It deliberately omits READ WRITE, so that it respects an administrator's
// setting of default_transaction_read_only.
const beginReadCommitted = "begin isolation level read committed"

func statementsFor(schema string) statements {
	qualify := func(sql string) string { return inSchema(schema, sql) }
	return statements{
		schema: schema,
		// One statement reads the store's row and the head, so both come from the same snapshot. A standby would answer
		// too, so the result says whether the server is one.
		head: qualify(`select pg_is_in_recovery(), coalesce(s.version, 0), coalesce(h.version, 0), h.sealed
			from (select) one
			left join SCHEMA.store s on s.name = $1
			left join SCHEMA.head h on h.store = s.id and h.version = case when $2::bigint = 0 then s.version else $2::bigint end`),
		// A subquery looks up each page by its full primary key. With a join, a server whose stores are mostly small
		// would choose to scan all pages of the store.
		pages: qualify(`select pg_is_in_recovery(), asked.n,
			(select p.data from SCHEMA.page p where p.store = (select id from SCHEMA.store where name = $1) and p.id = asked.id)
			from unnest($2::uuid[]) with ordinality asked (id, n)`),

		// The settings apply to this transaction only. The timeouts and keepalives stop a client that has disappeared
		// from blocking a version for other writers. synchronous_commit ensures that an acknowledged commit is on the
		// server's disk, regardless of the role's default. client_min_messages ensures that warnings reach the client;
		// see Table.commitTx.
		settings: `select set_config('client_min_messages', 'warning', true), set_config('statement_timeout', $1::text, true), set_config('idle_in_transaction_session_timeout', $1::text, true),
			set_config('tcp_keepalives_idle', '5', true), set_config('tcp_keepalives_interval', '5', true), set_config('tcp_keepalives_count', '3', true),
			set_config('synchronous_commit', case current_setting('synchronous_commit') when 'off' then 'on' else current_setting('synchronous_commit') end, true)`,
		create: qualify(`insert into SCHEMA.store (name, version) values ($1, 0) on conflict (name) do nothing`),
		// The writer that inserts the head owns the version. Competing writers all wait for its outcome at the head's
		// primary key. They do not queue behind each other, so one that gives up delays no other. The FOR KEY SHARE
		// lock on the store's row blocks only the removal of the store.
		claim: qualify(`insert into SCHEMA.head (store, version, token, sealed)
			select id, $2::bigint, $3::uuid, $4::bytea from SCHEMA.store where name = $1 and version = $2::bigint - 1 for key share
			on conflict (store, version) do nothing returning store`),
		hasToken: qualify(`select exists (select from SCHEMA.head h join SCHEMA.store s on s.id = h.store
			where s.name = $1 and h.version = $2 and h.token = $3::uuid)`),

		addPages:  qualify(`insert into SCHEMA.page (store, id, data) select $1, * from unnest($2::uuid[], $3::bytea[])`),
		advance:   qualify(`update SCHEMA.store set version = $2 where id = $1`),
		addUnused: qualify(`insert into SCHEMA.unused (store, version, part, pages) values ($1, $2, $3, $4::uuid[])`),

		// A COMMIT waits for the disk and the standbys only if its transaction has written to the write-ahead log. A
		// shared row lock is logged, and blocks no other host. The log is totally ordered, and a standby confirms
		// everything up to a position in it. So once this transaction is durable, so is everything that was visible to
		// it.
		durabilityBarrier: qualify(`select from SCHEMA.migration for key share`),

		// The advisory lock allows only one host to sweep at a time. Any other host gets no rows, and so locks none. That
		// matters, because the sweeping host skips locked rows.
		dueUnused: qualify(`with turn as materialized (select pg_try_advisory_xact_lock(hashtextextended('claviger/unused/' || $3::text, 0)) as mine)
			select store, version, part, pages from SCHEMA.unused where (select mine from turn) and since < now() - $1::text::interval
			order by since limit $2 for update of unused skip locked`),
		// As in statements.pages, each page is looked up by its full primary key. ctid is the physical address of a row.
		dropPages: qualify(`delete from SCHEMA.page where ctid = any(array(
			select (select p.ctid from SCHEMA.page p where p.store = $1 and p.id = asked.id) from unnest($2::uuid[]) asked (id)))`),
		dropUnused: qualify(`delete from SCHEMA.unused where store = $1 and version = $2 and part = $3`),
		// A head is deleted only after the pages that its successor made obsolete. It therefore exists as long as all
		// pages of its version do.
		dropHeads: qualify(`delete from SCHEMA.head where store = $1 and version < (
			select coalesce((select min(version) - 1 from SCHEMA.unused where store = $1), (select version from SCHEMA.store where id = $1), 0))`),

		findStore:      qualify(`select id from SCHEMA.store where name = $1`),
		remove:         qualify(`with gone as (delete from SCHEMA.store where name = $1 and id = $2 returning id) insert into SCHEMA.removed select id from gone`),
		lockAnyRemoved: qualify(`select store from SCHEMA.removed order by store limit 1 for update skip locked`),
		lockRemoved:    qualify(`select store from SCHEMA.removed where store = $1 for update`),
		forgetRemoved: qualify(`delete from SCHEMA.removed where store = $1 and not exists (select from SCHEMA.page where store = $1)
			and not exists (select from SCHEMA.head where store = $1) and not exists (select from SCHEMA.unused where store = $1)`),
		purgePages:  qualify(`delete from SCHEMA.page where ctid = any(array(select ctid from SCHEMA.page where store = $1 limit $2))`),
		purgeHeads:  qualify(`delete from SCHEMA.head where ctid = any(array(select ctid from SCHEMA.head where store = $1 limit $2))`),
		purgeUnused: qualify(`delete from SCHEMA.unused where ctid = any(array(select ctid from SCHEMA.unused where store = $1 limit $2))`),
	}
}

// inSchema replaces the placeholder SCHEMA in sql with the quoted name of the schema.
func inSchema(schema, sql string) string {
	return strings.ReplaceAll(sql, "SCHEMA.", pgx.Identifier{schema}.Sanitize()+".")
}
