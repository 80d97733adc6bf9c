// Package batch combines concurrent calls into batches.
//
// A call starts at once if fewer than the maximum number of batches are running. It never waits for other calls to
// arrive, only for a free slot. Batches therefore grow with the load.
package batch
