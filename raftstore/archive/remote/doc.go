// Package remote is not part of the supported API, and can change in any release.
//
// It stores the archive of a raftstore.Store on a server that runs on the host.
// The client, [Archive], implements raftstore.Archive inside a TEE. The [Server] runs outside, and writes the records
// to any [Backend]. cmd/claviger-archive is such a server. Its optional raft-boltdb database must not be opened inside a TEE,
// because it maps its file into memory and follows pointers in it.
//
// # The server is untrusted
//
// The client does not authenticate the server, and does not need to. Records are encrypted and hash-chained before they reach
// this package, and raftstore.Opener authenticates them when a recovery reads them back. A malicious server can do only what a
// malicious disk can do: lose acknowledged records, keep old ones, or refuse service. It cannot read, modify, reorder or forge
// a record.
//
// The client treats every byte from the server as hostile, and checks the length of each frame against a limit for its type
// before it allocates memory. An error is final and stops the store. The process keeps running, so that it does not lose the
// root secrets. While a store runs, a silent server is not an error: the store waits, as it would for a slow disk.
//
// # Protocol, version 1
//
// A frame consists of a 4-byte big-endian payload length, a type byte and the payload. The first frame of a connection is a
// "create", "records" or "list" request. A connection serves at most one archive.
//
// After "create", the client sends batches of records, which get no reply, and the requests "sync", "cut", "drop" and "close".
// Each of these requests states how many records the client has sent. The server replies with the same number, or with a fault.
//
// After "records" or "list", the server replies with batches of records or names, and then with an "end" frame that states
// their total number.
package remote
