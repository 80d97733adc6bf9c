// Package sqlite runs SQLite on an encrypted file system, in pure Go. No part of a database reaches the host's disk in
// plaintext, and neither do its journals and temporary files.
//
//	db, err := sqlite.Open(fsys, "orders.db", sqlite.Options{}) // fsys is a *files.FS
//	_, err = db.ExecContext(ctx, "CREATE TABLE IF NOT EXISTS orders(id INTEGER PRIMARY KEY, body TEXT)")
//
// [Open] returns a *sql.DB. The SQL dialect and the types are those of github.com/ncruces/go-sqlite3. That library adds
// 5 MB to a program. Programs that use only package files do not link it.
//
// # Commits
//
// A transaction is durable once its commit returns. If the commit returns an error, the transaction has not taken effect.
// Most transactions need no journal, because up to 4 MiB of changed pages are written atomically. A transaction uses a
// journal if it is larger than that, if it outgrows the page cache (PRAGMA cache_size, 8 MB by default here), or if it
// spans several attached databases.
//
// A statement panics if it exceeds [Options.Memory], or if one of your SQL functions panics. If you recover from that, roll the
// transaction back before you run another statement. With PRAGMA journal_mode=memory or off, a panic can leave half a
// transaction in the database, as a crash can.
//
// [Update] makes an SQL transaction part of a persist.Map's transaction, such as the one in which a mailbox handler
// processes a message. Either both commit, or neither does. If a handler writes to the database without Update, that write
// commits at once, and remains even if the handler's transaction fails.
//
// Each transaction, and each statement outside one, first reads the Map's rollback register. It fails if another copy of the files has
// committed, or while the cluster is unreachable. Put a request's queries into one transaction, so that they share that read.
// A connection from [database/sql.Conn.Raw] makes that check as one of [VFS] does: with a write-ahead log or an exclusive lock, call
// the Map's Confirm first.
//
// # Connections
//
// Several connections of one process may use a database concurrently. SQLite allows one writer at a time, and a commit
// waits for the readers to finish.
//
// With a write-ahead log (PRAGMA journal_mode=wal), readers and the writer do not wait for each other. The connections then
// share an index of the log, which SQLite usually keeps in a memory-mapped file. In an enclave, the host would control that
// file. So by default the PRAGMA is refused, and the journal mode stays unchanged. There are two ways to use a write-ahead
// log:
//
//   - Use a single connection, and set PRAGMA locking_mode=exclusive before journal_mode.
//   - Build with the tag sqlite3_dotlk, which keeps the index in the memory of the process.
//
// A database that was left in WAL mode can be opened only in one of these two ways.
package sqlite
