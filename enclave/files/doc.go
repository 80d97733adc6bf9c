// Package files gives programs in enclaves a file system that the host cannot read:
//
//	fsys, err := files.Open(ctx, m, files.Options{}) // m is a *persist.Map
//	defer fsys.Close()
//
//	err = fsys.MkdirAll("reports/2026", 0o700)
//	err = fsys.WriteFile("reports/2026/may.csv", data, 0o600) // old contents or new ones, never a part
//	err = fsys.Sync()                                         // survives a crash from here on
//
// An [FS] is an [io/fs.FS], so it works with [io/fs.WalkDir], [net/http.FS] and templates. Paths have the form that io/fs
// uses: "a/b", without a leading slash. Package enclave/files/sqlite runs SQLite on an FS.
//
// # What it guarantees
//
// After a crash, all files are as they were at a single point in time, no earlier than the last successful Sync. If only
// one of two writes survives, it is the earlier one, even if they went to different files. That is more than a disk
// promises, and enough for database journals. A write of up to 1 MiB is atomic, and so is every change of a name.
//
// Changes are buffered in memory, up to 15 MiB. They are committed to the Map in one transaction: at Sync, when the
// buffer is full, and after [Options].Delay. So a write does not wait for the disk, and a crash can lose what was not
// synced.
//
// # Files and other data together
//
// [FS.In] makes the file system part of a transaction of a Map. The changes to files take effect if and only if the
// transaction commits:
//
//	err = m.Update(ctx, func(tx *persist.Tx) error {
//		in, err := fsys.In(tx)
//		if err != nil {
//			return err
//		}
//		return errors.Join(in.WriteFile("orders/17", body, 0o600), tx.Put([]byte("orders"), count))
//	})
//
// Other users of the file system see the changes once the transaction has committed. If the transaction belongs to a
// different Map than the one that stores the files, set that Map in [Options.Ledger].
//
// # The host
//
// The host sees the size and the timing of the Map's transactions. The files have the same rollback protection as the Map: each
// call that reads a file, a name or an attribute reads the Map's rollback register first, and fails while the cluster is unreachable.
// So read in large pieces, or let the calls of one request share that read with [FS.Since].
//
// # What is different from a disk
//
//   - There are no links, owners or devices. Permission bits are stored, but not enforced.
//   - Only one process at a time can use a file system. On hosts that share a Map, the second one gets [ErrTaken].
//   - [FS.WriteFile] replaces a file instead of writing into it. [FS.RemoveAll] removes a tree atomically.
//
// DESIGN.md beside this file describes the storage format and the reasons for it.
package files
