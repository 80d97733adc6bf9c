// Package postgres keeps the pages of encrypted stores in PostgreSQL, where several hosts work on one store at a time.
//
//	table, err := postgres.Open(ctx, postgres.Config{
//		URL: "postgres://claviger@db.example/claviger?sslmode=verify-full&sslrootcert=ca.pem",
//	})
//	defer table.Close()
//	m, err := persist.Open(ctx, persist.Options{Table: table, Name: "orders", Key: key, Register: register})
//
// A [Table] is a [persist.Table]. The database belongs to the host like a disk: it sees sealed pages, their sizes and
// times, and can put back an older state, which only a freshness register reveals.
//
// # What it guarantees
//
// As long as the server does what PostgreSQL promises, an acknowledged commit is on its disk and with its synchronous standbys,
// and each version of a store has one writer, who was told so. A lost connection, a restart or a failover is waited for, within
// [Config.Timeout]. A commit whose answer got lost is looked for, not guessed: it ends without an error, with persist.ErrConflict,
// or, if the server or its standby does not come back in time, with [ErrUnknown]. A standby is refused, because it may not know
// the newest version.
//
// # How
//
// DESIGN.md in the directory enclave has the tables and their reasons; docs/reference/configuration.md says how to set up the database.
// Connections are those of pgx: its URL parameters and environment variables apply, TLS included.
package postgres
