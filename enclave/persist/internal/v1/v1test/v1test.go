package v1

import (
	"cmp"
	"crypto/rand"
	"io"
	"maps"
	"slices"

	"github.com/claviger/claviger/enclave/secret"
)

// chunkSize is how many bytes of entries a checkpoint's record has, about.
const chunkSize = 256 << 10

// Writer writes one store.
type Writer struct {
	to    io.WriterAt
	state fileState
}

// Create begins a store in an empty file.
func Create(to io.WriterAt, key secret.Key, name string) (*Writer, error) {
	var id [32]byte
	if _, err := rand.Read(id[:]); err != nil {
		return nil, err
	}
	seal, err := newSealer(key, name, id)
	if err != nil {
		return nil, err
	}
	w := &Writer{to: to, state: fileState{seal: seal, tree: newTree(), seq: 1, hash: seal.genesisHash()}}
	return w, w.Compact(to)
}

// Commit writes one commit. A nil value deletes.
func (w *Writer) Commit(values map[string][]byte) error {
	s := &w.state
	var changes []change
	for _, key := range slices.Sorted(maps.Keys(values)) {
		changes = append(changes, change{key, values[key]})
	}
	record, err := s.seal.seal(place{s.generation, kindCommit, s.seq + 1, s.hash}, encodeBody(changes))
	if err != nil {
		return err
	}
	for _, c := range changes {
		s.apply(c)
	}
	_, err = w.to.WriteAt(record, s.end)
	s.end, s.seq, s.hash = s.end+int64(len(record)), s.seq+1, nextHash(s.hash, record)
	return err
}

// Head returns what State.Head does.
func (w *Writer) Head() (seq uint64, hash [32]byte) { return w.state.seq, w.state.hash }

// Compact writes a checkpoint into an empty file and goes on there.
func (w *Writer) Compact(to io.WriterAt) error {
	s := &w.state
	s.generation++
	h := s.seal.header(s.generation)
	raw, chain, index := h.append(nil), checkpointHash(&h), uint64(0)
	add := func(k kind, changes []change) error {
		record, err := s.seal.seal(place{s.generation, k, index, chain}, encodeBody(changes))
		raw, chain, index = append(raw, record...), nextHash(chain, record), index+1
		return err
	}
	var chunk []change
	var errs []error
	size := 0
	s.tree.Ascend(func(e entry) bool {
		chunk = append(chunk, change(e))
		if size += len(e.key) + len(e.value); size >= chunkSize {
			errs = append(errs, add(kindChunk, chunk))
			chunk, size = nil, 0
		}
		return true
	})
	if len(chunk) > 0 {
		errs = append(errs, add(kindChunk, chunk))
	}
	errs = append(errs, add(kindEnd, checkpointEnd{s.seq, s.hash, uint64(s.tree.Len())}.changes()))
	_, err := to.WriteAt(raw, 0)
	w.to, s.end = to, int64(len(raw))
	return cmp.Or(append(errs, err)...)
}
