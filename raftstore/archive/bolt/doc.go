// Package bolt is not part of the supported API, and can change in any release.
//
// It stores the archive of a raftstore.Store in a raft-boltdb file.
//
// bbolt maps its file into memory and follows pointers inside it, which is unsafe if the disk is hostile. Use this archive only
// in the simulator or outside the enclave; inside an enclave, use archive/file. Records are encrypted and hash-chained before
// they arrive here, so the database sees only opaque values under sequence numbers.
package bolt
