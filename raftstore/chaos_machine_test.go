package raftstore

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"slices"
	"sync"

	"github.com/claviger/claviger/internal/testing/faulttest"
)

// An entry of the chaos test either sets or appends to a key, or admits a boot to a slot.
const opAdmit byte = 'm'

func kvEntry(c faulttest.Call) []byte {
	b := append([]byte{byte(c.Op), byte(len(c.Key))}, c.Key...)
	return append(b, c.Value...)
}

func admitEntry(slot int, id ServerID) []byte { return append([]byte{opAdmit, byte(slot)}, id[:]...) }

var errSuperseded = errors.New("the slot has been given to a newer boot")

// chaosMachine is the replicated state. It reports each applied entry to the invariant checks.
type chaosMachine struct {
	w    *chaosCluster
	self int

	mu       sync.Mutex
	index    uint64
	kv       map[string]string
	admitted map[int]ServerID
	former   map[ServerID]bool // superseded boots, which are never admitted again
}

func newChaosMachine(w *chaosCluster, self int) *chaosMachine {
	return &chaosMachine{w: w, self: self, kv: map[string]string{}, admitted: map[int]ServerID{}, former: map[ServerID]bool{}}
}

func (m *chaosMachine) Apply(index uint64, entry []byte) any {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.w.onApplied(m.self, index, entry)
	m.index = index
	if entry[0] == opAdmit {
		return m.admitBoot(int(entry[1]), ServerID(entry[2:]))
	}
	key, value := string(entry[2:2+entry[1]]), string(entry[2+entry[1]:])
	if entry[0] == byte(faulttest.Append) {
		value = m.kv[key] + value
	}
	m.kv[key] = value
	return value
}

func (m *chaosMachine) admitBoot(slot int, id ServerID) any {
	old, taken := m.admitted[slot]
	switch {
	case m.former[id]:
		return errSuperseded
	case taken && old == id:
		return nil
	case taken:
		m.former[old] = true
	}
	m.admitted[slot] = id
	return nil
}

func (m *chaosMachine) getValue(key string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.kv[key]
}

func (m *chaosMachine) slotOwners() map[int]ServerID {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.admitted)
}

// hashState is the index of the last entry and a hash of everything.
func (m *chaosMachine) hashState() (uint64, [32]byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.index, sha256.Sum256(m.encodeState())
}

// encodeState serializes the state. The caller holds mu.
func (m *chaosMachine) encodeState() []byte {
	b := binary.BigEndian.AppendUint64(nil, m.index)
	field := func(f string) { b = append(binary.BigEndian.AppendUint16(b, uint16(len(f))), f...) }
	b = binary.BigEndian.AppendUint16(b, uint16(len(m.kv)))
	for _, k := range slices.Sorted(maps.Keys(m.kv)) {
		field(k)
		field(m.kv[k])
	}
	b = append(b, byte(len(m.admitted)))
	for _, s := range slices.Sorted(maps.Keys(m.admitted)) {
		id := m.admitted[s]
		b = append(append(b, byte(s)), id[:]...)
	}
	for _, id := range slices.SortedFunc(maps.Keys(m.former), func(a, b ServerID) int { return bytes.Compare(a[:], b[:]) }) {
		b = append(b, id[:]...)
	}
	return b
}

func (m *chaosMachine) Snapshot() (io.WriterTo, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return bytes.NewBuffer(m.encodeState()), nil
}

func (m *chaosMachine) Restore(r io.Reader) error {
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	next := newChaosMachine(m.w, m.self)
	take := func(n int) []byte { f := b[:n]; b = b[n:]; return f }
	field := func() string { return string(take(int(binary.BigEndian.Uint16(take(2))))) }
	next.index = binary.BigEndian.Uint64(take(8))
	for range binary.BigEndian.Uint16(take(2)) {
		k := field()
		next.kv[k] = field()
	}
	for range take(1)[0] {
		slot := int(take(1)[0])
		next.admitted[slot] = ServerID(take(32))
	}
	for len(b) > 0 {
		next.former[ServerID(take(32))] = true
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if next.index < m.index {
		m.w.addViolation("boot %d: its machine went back from index %d to %d", m.self, m.index, next.index)
	}
	m.w.stats.countEvent("snapshot restored")
	m.index, m.kv, m.admitted, m.former = next.index, next.kv, next.admitted, next.former
	return nil
}
