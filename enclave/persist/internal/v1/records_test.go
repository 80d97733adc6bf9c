package v1

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"

	"github.com/claviger/claviger/internal/framing"
)

// These functions make single records, also wrong ones. Package v1test writes whole stores.

// makeHeader makes the authenticated header of one generation.
func (s *sealer) makeHeader(generation uint64) header {
	h := header{storeID: s.storeID, generation: generation, keyID: s.keyID}
	copy(h.tag[:], s.headerTag(&h))
	return h
}

// sealRecord returns the whole record: frame (length, kind, tag) and sealed body.
func (s *sealer) sealRecord(p place, body []byte) ([]byte, error) {
	n := nonceSize + len(body) + tagSize
	b := make([]byte, 0, frameSize+n)
	b = binary.BigEndian.AppendUint32(b, uint32(n))
	b = append(b, byte(p.kind))
	b = append(b, s.frameTag(p, uint32(n))...)
	b = b[:frameSize+nonceSize]
	nonce := b[frameSize:]
	if _, err := rand.Read(nonce); err != nil {
		return nil, err
	}
	return s.aead.Seal(b, nonce, body, s.bind("claviger/persist/record/v1", p)), nil
}

func (s *sealer) genesisHash() [32]byte {
	return sha256.Sum256(framing.Fields("claviger/persist/genesis/v1", []byte(s.name), s.storeID[:]))
}

func (c change) encodedSize() int { return 1 + 2 + 4 + len(c.key) + len(c.value) }

// encodeBody packs changes, in ascending order of keys, and pads with zeros so
// that the whole record fills sectors.
func encodeBody(changes []change) []byte {
	size := 0
	for _, c := range changes {
		size += c.encodedSize()
	}
	total := (overhead + size + sector - 1) / sector * sector
	b := make([]byte, 0, total-overhead+bodyHead)
	b = binary.BigEndian.AppendUint32(b, uint32(len(changes)))
	b = binary.BigEndian.AppendUint32(b, uint32(size))
	for _, c := range changes {
		op := byte(opPut)
		if c.value == nil {
			op = opDelete
		}
		b = append(b, op)
		b = binary.BigEndian.AppendUint16(b, uint16(len(c.key)))
		b = binary.BigEndian.AppendUint32(b, uint32(len(c.value)))
		b = append(b, c.key...)
		b = append(b, c.value...)
	}
	return b[:cap(b)]
}

func (e checkpointEnd) asChanges() []change {
	v := binary.BigEndian.AppendUint64(nil, e.seq)
	v = append(v, e.hash[:]...)
	v = binary.BigEndian.AppendUint64(v, e.count)
	return []change{{key: endKey, value: v}}
}
