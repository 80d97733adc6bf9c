// Package stores manages the lifecycle of all stores of one owner, which is an app or a function host. Package persist
// implements a single store. Each task has its own entry point:
//
//   - Opening: [Keys] gives a store the versions of its key.
//   - Key rotation: [Rotation] re-encrypts all stores with the newest key version, and records that in the cluster.
//   - Backup: [WriteBackup] writes one, together with [CopyFiles] for files, or with backup.Writer.Table for a database.
//   - Restore: package backup waits until people accept the restored stores, for which it needs a [Home]. A [History] says
//     which key versions the accepted data needs.
//   - Handover: operators name a policy ([Heir]), and the running build transfers its stores to that policy ([Handover]).
//   - Migration: [Move] migrates a store from files into a database, and [ServeMoves] accepts the request to do so.
//
// The owner provides the list of its stores, and the names of their keys and registers. A register is a store's rollback
// counter in the cluster.
package stores
