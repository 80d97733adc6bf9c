package code

// BlockBits is the base-2 logarithm of the size of the blocks that [Marks] tracks, which is 256 bytes.
const BlockBits = 8

// Marks records which blocks of memory have been written. An entry is 1 if a write started in its block. Blocks that
// are 16 MiB apart share an entry. That way every address has an entry, a store needs no additional bounds check, and
// the table does not grow with the memory.
type Marks [1 << 16]byte

// Add marks all blocks of a range.
func (m *Marks) Add(at, size uint64) {
	first := at >> BlockBits
	last := min((at+size)>>BlockBits, first+uint64(len(m)))
	for block := first; block <= last; block++ {
		m[uint16(block)] = 1
	}
}
