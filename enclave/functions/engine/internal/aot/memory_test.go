package aot

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/tetratelabs/wazero/api"

	"github.com/claviger/claviger/enclave/functions/engine/internal/aot/code"
)

// flatSnapshot implements Snapshot, and counts the bytes that it has copied.
type flatSnapshot struct {
	content []byte // zeros follow
	copied  int
}

func randomSnapshot(seed byte, pages int) *flatSnapshot {
	s := &flatSnapshot{content: make([]byte, pages*pageSize)}
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(s.content)
	return s
}

func (s *flatSnapshot) CopyTo(part []byte, at uint32) {
	clear(part[copy(part, s.content[min(int(at), len(s.content)):]):])
	s.copied += len(part)
}

func (s *flatSnapshot) equals(memory []byte) bool {
	rest, ok := bytes.CutPrefix(memory, s.content)
	return ok && bytes.Count(rest, []byte{0}) == len(rest)
}

// usedMemory implements api.Memory like an allocator that does not wipe new pages.
type usedMemory struct {
	api.Memory
	all []byte
}

func (m *usedMemory) Size() uint32 { return uint32(len(m.all)) }

func (m *usedMemory) Grow(pages uint32) (uint32, bool) {
	before := m.Size() / pageSize
	m.all = append(m.all, bytes.Repeat([]byte{0xaa}, int(pages)*pageSize)...)
	return before, true
}

func (m *usedMemory) Read(at, size uint32) ([]byte, bool) {
	if uint64(at)+uint64(size) > uint64(len(m.all)) {
		return nil, false
	}
	return m.all[at : at+size], true
}

// resetMemory returns a new Memory with the snapshot's contents, and zeroes the snapshot's count of copied bytes.
func resetMemory(s *flatSnapshot) *Memory {
	m := &Memory{unmarked: &usedMemory{all: make([]byte, len(s.content))}, written: new(code.Marks)}
	m.Reset(s)
	s.copied = 0
	return m
}

// Reset undoes every kind of write, including one through the slice that Read returns, and copies only a few blocks to do so. The addresses
// include block boundaries, and the point at which the table of dirty marks wraps around.
func TestResetUndoesTheHost(t *testing.T) {
	t.Parallel()
	const block, period = 1 << code.BlockBits, len(code.Marks{}) << code.BlockBits
	s := randomSnapshot(1, period/pageSize+2) // so some blocks share a mark
	m := resetMemory(s)
	writes := map[string]func(at uint32){
		"Write":         func(at uint32) { m.Write(at, make([]byte, 3*block)) },
		"WriteUint32Le": func(at uint32) { m.WriteUint32Le(at, 0) },
		"WriteUint64Le": func(at uint32) { m.WriteUint64Le(at, 0) },
		"Read":          func(at uint32) { part, _ := m.Read(at, 3*block); clear(part[:cap(part)]) },
		"a store": func(at uint32) { // as the translated code does it
			m.written[uint16(at>>code.BlockBits)] = 1
			clear(m.bytes()[at : at+8])
		},
	}
	for name, write := range writes {
		for _, at := range []int{0, 5*block - 1, period - 1, period + 9*block, len(s.content) - 3*block} {
			write(uint32(at))
			if bytes.Equal(m.bytes()[at:at+4], s.content[at:at+4]) {
				t.Fatalf("%s at %d changed nothing", name, at)
			}
			s.copied = 0
			m.Reset(s)
			if !s.equals(m.bytes()) {
				t.Fatalf("%s at %d stays after the reset", name, at)
			}
			if s.copied > 10*block {
				t.Errorf("%s at %d: the reset copied %d bytes", name, at, s.copied)
			}
		}
	}
	all, _ := m.Read(1, m.Size()-1)
	clear(all)
	m.Reset(s)
	if !s.equals(m.bytes()) {
		t.Error("a write to more blocks than there are marks stays after the reset")
	}
}

func TestResetWipesNewPages(t *testing.T) {
	t.Parallel()
	s := randomSnapshot(1, 2)
	m := resetMemory(s)
	m.Grow(3)
	m.Reset(s)
	if m.Size() != 5*pageSize || !s.equals(m.bytes()) {
		t.Error("new pages keep their first content")
	}
}

func TestResetToAnotherSnapshot(t *testing.T) {
	t.Parallel()
	m, other := resetMemory(randomSnapshot(1, 3)), randomSnapshot(2, 2)
	m.Reset(other)
	if !other.equals(m.bytes()) {
		t.Error("parts of the first snapshot stay")
	}
}
