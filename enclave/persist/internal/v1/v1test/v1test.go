// Package v1test writes stores in the format of the first release, for tests of the code that reads them. It shares no code with the reader.
package v1test

import (
	"crypto/cipher"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"io"
	"maps"
	"slices"

	"golang.org/x/crypto/chacha20poly1305"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/framing"
)

const (
	sector    = 512
	frameSize = 4 + 1 + 16
	chunkSize = 256 << 10 // bytes of entries in a checkpoint's record, about

	kindChunk, kindEnd, kindCommit = 1, 2, 3
	opPut, opDelete                = 1, 2
)

// Writer writes one store.
type Writer struct {
	name, id, keyID, macKey []byte
	aead                    cipher.AEAD

	to              io.WriterAt
	end             int64
	generation, seq uint64
	hash            [32]byte
	values          map[string][]byte
}

// Create begins a store in an empty file.
func Create(to io.WriterAt, key secret.Key, name string) (*Writer, error) {
	w := &Writer{name: []byte(name), id: random(32), seq: 1, values: map[string][]byte{}}
	var dataKey []byte
	for label, into := range map[string]*[]byte{"data": &dataKey, "mac": &w.macKey, "key-id": &w.keyID} {
		size := 32
		if into == &w.keyID {
			size = 16
		}
		derived, err := key.Derive("claviger/persist/"+label+"/v1/"+hex.EncodeToString(w.id), size)
		if err != nil {
			return nil, err
		}
		*into = derived.Reveal()
	}
	var err error
	if w.aead, err = chacha20poly1305.NewX(dataKey); err != nil {
		return nil, err
	}
	w.hash = sum("genesis", w.name, w.id)
	return w, w.Compact(to)
}

// Commit writes one commit. A nil value deletes.
func (w *Writer) Commit(values map[string][]byte) error {
	record := w.record(kindCommit, w.seq+1, w.hash, values)
	for key, value := range values {
		if w.values[key] = value; value == nil {
			delete(w.values, key)
		}
	}
	_, err := w.to.WriteAt(record, w.end)
	w.end, w.seq, w.hash = w.end+int64(len(record)), w.seq+1, sum("chain", w.hash[:], record)
	return err
}

// Head returns the sequence of the newest commit, and its hash.
func (w *Writer) Head() (seq uint64, hash [32]byte) { return w.seq, w.hash }

// Compact writes a checkpoint into an empty file and goes on there.
func (w *Writer) Compact(to io.WriterAt) error {
	w.generation++
	raw := slices.Concat([]byte("CLVPRST1"), w.id, u64(w.generation), w.keyID)
	raw = append(raw, w.mac("header", w.name, raw)...)
	raw = append(raw, make([]byte, sector-len(raw))...)
	chain, index := sum("checkpoint", raw), uint64(0)
	add := func(kind byte, values map[string][]byte) {
		record := w.record(kind, index, chain, values)
		raw, chain, index = append(raw, record...), sum("chain", chain[:], record), index+1
	}
	chunk, size := map[string][]byte{}, 0
	for i, key := range slices.Sorted(maps.Keys(w.values)) {
		chunk[key] = w.values[key]
		if size += len(key) + len(chunk[key]); size >= chunkSize || i == len(w.values)-1 {
			add(kindChunk, chunk)
			chunk, size = map[string][]byte{}, 0
		}
	}
	add(kindEnd, map[string][]byte{"end": slices.Concat(u64(w.seq), w.hash[:], u64(uint64(len(w.values))))})
	_, err := to.WriteAt(raw, 0)
	w.to, w.end = to, int64(len(raw))
	return err
}

// record returns the frame and the sealed body. Together they fill whole sectors.
func (w *Writer) record(kind byte, seq uint64, prev [32]byte, values map[string][]byte) []byte {
	var entries []byte
	for _, key := range slices.Sorted(maps.Keys(values)) {
		op := byte(opPut)
		if values[key] == nil {
			op = opDelete
		}
		entries = binary.BigEndian.AppendUint16(append(entries, op), uint16(len(key)))
		entries = append(append(append(entries, u32(len(values[key]))...), key...), values[key]...)
	}
	body, nonce := slices.Concat(u32(len(values)), u32(len(entries)), entries), random(w.aead.NonceSize())
	body = append(body, make([]byte, -(frameSize+len(nonce)+len(body)+w.aead.Overhead())&(sector-1))...)
	place := func(label string, prev [32]byte) []byte {
		return framing.Fields(label, w.name, w.id, u64(w.generation), []byte{kind}, u64(seq), prev[:])
	}
	sealed := w.aead.Seal(slices.Clone(nonce), nonce, body, place("claviger/persist/record/v1", prev))
	tag := w.mac("frame", place("place", [32]byte{}), u64(uint64(len(sealed))))
	return slices.Concat(u32(len(sealed)), []byte{kind}, tag[:16], sealed)
}

func (w *Writer) mac(label string, fields ...[]byte) []byte {
	m := hmac.New(sha256.New, w.macKey)
	m.Write(framing.Fields("claviger/persist/"+label+"/v1", fields...))
	return m.Sum(nil)
}

func sum(label string, fields ...[]byte) [32]byte {
	return sha256.Sum256(framing.Fields("claviger/persist/"+label+"/v1", fields...))
}

func random(n int) []byte {
	b := make([]byte, n)
	rand.Read(b)
	return b
}

func u32(n int) []byte    { return binary.BigEndian.AppendUint32(nil, uint32(n)) }
func u64(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }
