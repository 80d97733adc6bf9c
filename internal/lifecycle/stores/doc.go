// Package stores opens, rotates, backs up, hands over and migrates all stores of one owner. An owner is an app or a function host. Package
// persist implements a single store.
//
//	open               [Keys] gives a store the versions of its key
//	rotate             [Rotation] moves all stores to the newest key version, and tells the cluster
//	after a recovery   [Reopening] opens all stores while their registers are unconfirmed, and sends a [Report]
//	back up            [WriteBackup], with [CopyFiles] or the Writer's Table
//	accept a backup    package backup waits for people, in a [Home]; a [History] says which keys the accepted data needs
//	hand over          people name a policy ([Heir]), and the build gives its stores to it ([Handover])
//	migrate            [Move] brings a store from files into a database; [ServeMoves] takes the order for that
//
// The owner provides the list of its stores, and the names of their keys and registers. A register is a store's rollback counter in
// the cluster.
package stores
