// Package batch combines concurrent calls into batches.
//
// A call starts at once if fewer than the maximum number of batches are running. Otherwise it waits for a free slot,
// so batches grow with the load. With Group.MaxDelay, a slot also waits briefly for more calls after concurrent ones.
package batch
