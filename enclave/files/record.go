package files

import (
	"encoding/binary"
	"fmt"
	"iter"
)

// recordSize is the approximate size of one record of staged changes. A transaction of another Map stages its changes to
// files: it stores them in such records until its outcome is known. See jointTx.
const recordSize = 256 << 10

// encodeRecords yields all changes of the layer, packed into records of about recordSize bytes. Each change is encoded as:
//
//   - the length of its key without the first prefixLen bytes (2 bytes), and that part of the key
//   - the length of its value plus one, or 0 for a deletion (4 bytes), and the value
func (l *layer) encodeRecords(prefixLen int) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		var b []byte
		more := true
		l.tree.Ascend(func(c change) bool {
			b = append(binary.BigEndian.AppendUint16(b, uint16(len(c.key)-prefixLen)), c.key[prefixLen:]...)
			if c.value == nil {
				b = binary.BigEndian.AppendUint32(b, 0)
			} else {
				b = append(binary.BigEndian.AppendUint32(b, uint32(len(c.value)+1)), c.value...)
			}
			if len(b) >= recordSize {
				more = yield(b)
				b = nil
			}
			return more
		})
		if more && len(b) > 0 {
			yield(b)
		}
	}
}

// replayRecord adds to o the changes in a record that encodeRecords wrote.
func (o *op) replayRecord(record []byte) error {
	r := recordReader{rest: record}
	for len(r.rest) > 0 && !r.truncated {
		keyLen := binary.BigEndian.Uint16(r.next(2))
		key := o.prefix + string(r.next(int(keyLen)))
		if size := binary.BigEndian.Uint32(r.next(4)); size == 0 {
			o.delete(key)
		} else {
			o.put(key, r.next(int(size-1)))
		}
	}
	if r.truncated {
		return fmt.Errorf("%w: changes of a transaction", ErrCorrupt)
	}
	return nil
}

// recordReader reads the fields of a record.
type recordReader struct {
	rest      []byte
	truncated bool
}

// next returns the next n bytes. If the record is too short, it sets truncated and returns up to 4 zero bytes, which is
// enough for the caller to decode a length.
func (r *recordReader) next(n int) []byte {
	if r.truncated || n > len(r.rest) {
		r.truncated = true
		return make([]byte, min(n, 4))
	}
	out := r.rest[:n:n]
	r.rest = r.rest[n:]
	return out
}
