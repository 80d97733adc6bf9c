package raftstore

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
)

const chainLabel = "claviger/chain/v1"

// ExtendChain extends the running hash h with the command data at the given log index and term. The hash starts as
// zero. It includes the term, so equal hashes imply equal logs and not merely equal sequences of commands:
//
//	SHA-256("claviger/chain/v1" ‖ 0 ‖ h ‖ index ‖ term ‖ SHA-256(data))
//
// It covers only commands, the entries that reach Machine.Apply. Numbers are eight bytes, big endian.
func ExtendChain(h [32]byte, index, term uint64, data []byte) [32]byte {
	return extendChain(h, index, term, sha256.Sum256(data))
}

func extendChain(h [32]byte, index, term uint64, sum [32]byte) [32]byte {
	b := make([]byte, 0, len(chainLabel)+1+32+8+8+32)
	b = append(b, chainLabel...)
	b = append(b, 0)
	b = append(b, h[:]...)
	b = binary.BigEndian.AppendUint64(b, index)
	b = binary.BigEndian.AppendUint64(b, term)
	return sha256.Sum256(append(b, sum[:]...))
}

// Chain returns the applied index (see AppliedIndex) and the running hash of all commands up to that index (see
// ExtendChain). Two servers of one epoch have the same hash at the same index. The hash does not include an entry that
// halted the state machine.
func (s *Store) Chain() (index uint64, hash [32]byte) { return s.fsm.progress.get() }

var snapshotMagic = [8]byte{'c', 'l', 'v', 's', 'n', 'a', 'p', '2'}

// SnapshotHeaderSize is the size of the header that precedes the machine's state in a snapshot, on the wire and in the
// archive. The header consists of the magic "clvsnap2", the applied index, and the running hash at that index.
const SnapshotHeaderSize = len(snapshotMagic) + 8 + 32

// ParseSnapshotHeader parses the header of a snapshot, which holds the values of Store.Chain when the snapshot was
// taken. It ignores any further bytes. An unknown format is an ErrPeer.
func ParseSnapshotHeader(b []byte) (applied uint64, chain [32]byte, err error) {
	if len(b) < SnapshotHeaderSize {
		return 0, chain, fmt.Errorf("%w: a snapshot of %d bytes has no header", ErrPeer, len(b))
	}
	if [8]byte(b[:8]) != snapshotMagic {
		return 0, chain, fmt.Errorf("%w: the snapshot has an unknown format", ErrPeer)
	}
	return binary.BigEndian.Uint64(b[8:16]), [32]byte(b[16:SnapshotHeaderSize]), nil
}

func snapshotHeader(applied uint64, chain [32]byte) []byte {
	b := make([]byte, 0, SnapshotHeaderSize)
	b = append(b, snapshotMagic[:]...)
	b = binary.BigEndian.AppendUint64(b, applied)
	return append(b, chain[:]...)
}
