package aot

import (
	"bytes"
	"encoding/binary"

	"github.com/tetratelabs/wazero/api"

	"github.com/claviger/claviger/enclave/functions/engine/internal/aot/code"
)

const (
	pageSize = 64 << 10
	overhang = 7 // bytes by which a store can extend past the end of the block in which it starts
)

// Snapshot is the immutable content of a memory. It must be implemented by a pointer type, because Reset compares
// snapshots by identity.
type Snapshot interface {
	// CopyTo fills all of part with the content that starts at the given address.
	CopyTo(part []byte, at uint32)
}

// Memory is the memory of a translated instance. It marks the blocks that may have been written, so that Reset can skip
// the others. The host must access the memory only through this type.
type Memory struct {
	api.Memory // always nil, so that a method that is not overridden panics instead of writing without a mark

	unmarked api.Memory  // the underlying memory
	written  *code.Marks // shared with the translated code
	base     Snapshot    // the content of all unmarked blocks; nil before the first Reset
}

// Reset makes the whole memory equal to s. If the previous Reset used the same snapshot, it copies only the marked blocks.
// It must not be called while the instance is running.
func (m *Memory) Reset(s Snapshot) {
	all := m.bytes()
	if m.base != s {
		m.written.Add(0, uint64(len(all)))
	}
	m.base = nil // if CopyTo panics, the next Reset must copy everything

	const block = 1 << code.BlockBits
	const period = len(m.written) << code.BlockBits // the distance between blocks that share a mark
	marks := m.written[:min(len(m.written), len(all)/block)]
	next := 0
	for {
		// Find the next run of marks, marks[first:next], and clear it.
		skipped := bytes.IndexByte(marks[next:], 1)
		if skipped < 0 {
			break
		}
		first := next + skipped
		for next = first; next < len(marks) && marks[next] != 0; next++ {
			marks[next] = 0
		}
		// Restore every range of memory that these marks cover.
		length := (next-first)*block + overhang
		for at := first * block; at < len(all); at += period {
			s.CopyTo(all[at:min(at+length, len(all))], uint32(at))
		}
	}
	m.base = s
}

// bytes returns the whole memory, without marking it.
func (m *Memory) bytes() []byte {
	all, _ := m.unmarked.Read(0, m.unmarked.Size())
	return all
}

// Read implements api.Memory. It marks the range, because the caller can write to the result. The caller must not use the
// result after the next Reset.
func (m *Memory) Read(at, size uint32) ([]byte, bool) {
	part, ok := m.unmarked.Read(at, size)
	m.written.Add(uint64(at), uint64(len(part)))
	return part[:len(part):len(part)], ok // limit the capacity, so that append cannot write beyond the marked range
}

// Grow implements api.Memory. It marks the new pages, so that Reset does not depend on their initial content.
func (m *Memory) Grow(pages uint32) (before uint32, ok bool) {
	before, ok = m.unmarked.Grow(pages)
	if ok {
		m.written.Add(uint64(before)*pageSize, uint64(pages)*pageSize)
	}
	return before, ok
}

func (m *Memory) Write(at uint32, data []byte) bool {
	part, ok := m.Read(at, uint32(len(data)))
	copy(part, data)
	return ok
}

func (m *Memory) WriteUint32Le(at, v uint32) bool {
	return m.Write(at, binary.LittleEndian.AppendUint32(make([]byte, 0, 4), v))
}

func (m *Memory) WriteUint64Le(at uint32, v uint64) bool {
	return m.Write(at, binary.LittleEndian.AppendUint64(make([]byte, 0, 8), v))
}

func (m *Memory) Size() uint32                          { return m.unmarked.Size() }
func (m *Memory) ReadUint32Le(at uint32) (uint32, bool) { return m.unmarked.ReadUint32Le(at) }
func (m *Memory) ReadUint64Le(at uint32) (uint64, bool) { return m.unmarked.ReadUint64Le(at) }
