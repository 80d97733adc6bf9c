// Package postgres keeps the pages of encrypted stores in PostgreSQL, so that several hosts can use a store concurrently.
//
//	table, err := postgres.Open(ctx, postgres.Config{
//		URL: "postgres://claviger@db.example/claviger?sslmode=verify-full&sslrootcert=ca.pem",
//		Dir: "/data", // has ca.pem
//	})
//	defer table.Close()
//	m, err := persist.Open(ctx, persist.Options{Table: table, Name: "orders", Key: key, Register: register})
//
// A [Table] implements [persist.Table]. Like a disk, the database is controlled by the host. It sees the encrypted pages,
// their sizes, and when they are accessed. It can restore an older state, which only a rollback register detects.
//
// # Guarantees
//
// The following holds as long as the server behaves as PostgreSQL documents:
//
//   - An acknowledged commit is on the server's disk and on its synchronous standbys.
//   - Each version of a store is committed by exactly one writer, and only that writer is told that it succeeded.
//   - After a lost connection, a restart or a failover, a call retries for up to [Config.Timeout].
//   - If the response to a commit is lost, the Table asks the server for the outcome. The commit then returns nil or
//     persist.ErrConflict. It returns [ErrUnknown] if the server or its standby does not come back in time.
//   - The Table refuses to read from a standby, which may not have the newest version.
//
// # Further reading
//
// DESIGN.md describes the tables and the reasons for them. docs/reference/configuration.md explains how to set up
// the database. The package connects with pgx, whose URL parameters and environment variables apply, including those for
// TLS.
package postgres
