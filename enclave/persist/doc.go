// Package persist stores data on a disk that an attacker owns. It is an encrypted, ordered map with transactions:
//
//	m, err := persist.Open(ctx, persist.Options{
//		Files: persist.Dir("/data"), Name: "orders", Key: key, Register: register,
//	})
//	err = m.Update(ctx, func(tx *persist.Tx) error {
//		return tx.Put([]byte("order/17"), body)
//	})
//
// Keys and values are bytes. The map can be larger than memory. [Map.View] reads one consistent state. [Map.Update]
// runs one serializable transaction, whose changes become durable together or not at all.
//
// The encryption key usually comes from the key service. Then the store opens on every machine whose enclave may have
// this key. A store is in a file that one process has open, or in a [Table] that several hosts use at the same time.
//
// # Guarantees
//
//   - The host sees neither keys, values, nor their number. It sees the size of the file, and when and where 4,096-byte pages
//     are written.
//   - Changed, mixed, moved or renamed data is refused with [ErrCorrupt], and a wrong key with [ErrWrongKey].
//   - A confirmed transaction survives a crash at any moment. A crash can only drop a transaction that was not confirmed.
//
// # Rollback protection
//
// Encryption does not show whether data is current: the host can restore an older, authentic copy. Only a rollback
// [Register] detects this ([ErrRolledBack]). It is a small value outside the host's control that changes by
// compare-and-swap. A version is "confirmed" once the register holds its digest. A Map without a register must set
// [Options.NoFreshnessUnsafe].
//
// The host can also keep an outdated process running. So each transaction either advances the register or reads it, and fails while
// the cluster is unreachable.
//
// A file lock prevents two writers from opening a store by accident on one machine. If the host does not honour the
// lock, only the Register detects the second writer ([ErrConflict]).
//
// DESIGN.md states the formats and their reasons. The package uses pread, pwrite, fsync, truncate, rename and flock only.
package persist
