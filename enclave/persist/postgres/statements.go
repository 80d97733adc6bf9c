package postgres

import (
	"strings"

	"github.com/jackc/pgx/v5"
)

// statements are the SQL of a Table, with the schema's name in it: a search path would be a setting of the connection,
// which a pooler may share.
type statements struct {
	schema                                    string
	head, pages                               string
	settings, create, claim, mine             string
	addPages, advance, addUnused, follow      string
	due                                       string
	dropPages, dropUnused, dropHeads          string
	find, remove, removed, dropped            string
	clearPages, clearHeads, clearUnused, left string
}

// begin leaves it to the server whether the transaction may write: who sets default_transaction_read_only means it.
const begin = "begin isolation level read committed"

func statementsFor(schema string) statements {
	in := func(sql string) string { return inSchema(schema, sql) }
	return statements{
		schema: schema,
		// Both rows are of one snapshot. A standby answers too, and says that it is one.
		head: in(`select pg_is_in_recovery(), coalesce(s.version, 0), coalesce(h.version, 0), h.sealed
			from (select) one
			left join SCHEMA.store s on s.name = $1
			left join SCHEMA.head h on h.store = s.id and h.version = case when $2::bigint = 0 then s.version else $2::bigint end`),
		// A subquery looks up each page by its whole key. For a join, a server whose stores are mostly small would read all pages of the store.
		pages: in(`select pg_is_in_recovery(), asked.n,
			(select p.data from SCHEMA.page p where p.store = (select id from SCHEMA.store where name = $1) and p.id = asked.id)
			from unnest($2::uuid[]) with ordinality asked (id, n)`),

		// For this transaction only. A client that is gone must not keep a version from others, and an acknowledged
		// commit is on the disk of the server, whatever the role's default is. Warnings are heard: see Table.commit.
		settings: `select set_config('client_min_messages', 'warning', true), set_config('statement_timeout', $1::text, true), set_config('idle_in_transaction_session_timeout', $1::text, true),
			set_config('tcp_keepalives_idle', '5', true), set_config('tcp_keepalives_interval', '5', true), set_config('tcp_keepalives_count', '3', true),
			set_config('synchronous_commit', case current_setting('synchronous_commit') when 'off' then 'on' else current_setting('synchronous_commit') end, true)`,
		create: in(`insert into SCHEMA.store (name, version) values ($1, 0) on conflict (name) do nothing`),
		// Who inserts the head has the version. Others who want it wait here for the outcome, all at once, and hold up nobody
		// when they leave. Only removing the store has to wait for the lock on its row.
		claim: in(`insert into SCHEMA.head (store, version, token, sealed)
			select id, $2::bigint, $3::uuid, $4::bytea from SCHEMA.store where name = $1 and version = $2::bigint - 1 for key share
			on conflict (store, version) do nothing returning store`),
		mine: in(`select exists (select from SCHEMA.head h join SCHEMA.store s on s.id = h.store
			where s.name = $1 and h.version = $2 and h.token = $3::uuid)`),

		addPages:  in(`insert into SCHEMA.page (store, id, data) select $1, * from unnest($2::uuid[], $3::bytea[])`),
		advance:   in(`update SCHEMA.store set version = $2 where id = $1`),
		addUnused: in(`insert into SCHEMA.unused (store, version, part, pages) values ($1, $2, $3, $4::uuid[])`),

		// Something to commit: a lock on a row that everybody may have at once is in the log, too. The log has one order, and standbys
		// confirm all of it up to a place: when this is durable, all that was visible before is. An empty transaction would wait for nobody.
		follow: in(`select from SCHEMA.migration for key share`),

		// One host at a time: another finds nothing, and locks no rows either, which would hide them from the one.
		due: in(`with turn as materialized (select pg_try_advisory_xact_lock(hashtextextended('claviger/unused/' || $3::text, 0)) as mine)
			select store, version, part, pages from SCHEMA.unused where (select mine from turn) and since < now() - $1::text::interval
			order by since limit $2 for update of unused skip locked`),
		// By the whole key, as in pages.
		dropPages: in(`delete from SCHEMA.page where ctid = any(array(
			select (select p.ctid from SCHEMA.page p where p.store = $1 and p.id = asked.id) from unnest($2::uuid[]) asked (id)))`),
		dropUnused: in(`delete from SCHEMA.unused where store = $1 and version = $2 and part = $3`),
		// A head goes after the pages that the next version needed no more, so it is there as long as its version is whole.
		dropHeads: in(`delete from SCHEMA.head where store = $1 and version < (
			select coalesce((select min(version) - 1 from SCHEMA.unused where store = $1), (select version from SCHEMA.store where id = $1), 0))`),

		find:    in(`select id from SCHEMA.store where name = $1`),
		remove:  in(`with gone as (delete from SCHEMA.store where name = $1 and id = $2 returning id) insert into SCHEMA.removed select id from gone`),
		removed: in(`select store from SCHEMA.removed order by store limit 1 for update skip locked`),
		left:    in(`select store from SCHEMA.removed where store = $1 for update`),
		dropped: in(`delete from SCHEMA.removed where store = $1 and not exists (select from SCHEMA.page where store = $1)
			and not exists (select from SCHEMA.head where store = $1) and not exists (select from SCHEMA.unused where store = $1)`),
		clearPages:  in(`delete from SCHEMA.page where ctid = any(array(select ctid from SCHEMA.page where store = $1 limit $2))`),
		clearHeads:  in(`delete from SCHEMA.head where ctid = any(array(select ctid from SCHEMA.head where store = $1 limit $2))`),
		clearUnused: in(`delete from SCHEMA.unused where ctid = any(array(select ctid from SCHEMA.unused where store = $1 limit $2))`),
	}
}

// inSchema puts the quoted name of the schema into SQL.
func inSchema(schema, sql string) string {
	return strings.ReplaceAll(sql, "SCHEMA.", pgx.Identifier{schema}.Sanitize()+".")
}
