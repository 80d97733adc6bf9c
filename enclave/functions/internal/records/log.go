package records

import (
	"encoding/binary"
	"encoding/json"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// The owner's log has an entry for each scheduled call, and for each call whose caller agrees. The oldest entries make room for new ones.
const (
	PrefixLog     = "l/" // then the entry's number
	MaxLogEntries = 1000
	MaxLogBytes   = 1 << 20
)

// AppendLog numbers the entries and stores them.
func AppendLog(tx *persist.Tx, entries ...wire.LogEntry) error {
	var sizes []int
	var keys [][]byte
	total, last := 0, uint64(0)
	for key, entry := range tx.Prefix([]byte(PrefixLog)) {
		keys, sizes, total = append(keys, key), append(sizes, len(entry)), total+len(entry)
		last = binary.BigEndian.Uint64(key[len(PrefixLog):])
	}
	for _, e := range entries {
		last++
		e.Number = last
		raw, err := json.Marshal(e)
		if err != nil {
			return err
		}
		key := binary.BigEndian.AppendUint64([]byte(PrefixLog), last)
		if err := tx.Put(key, raw); err != nil {
			return err
		}
		keys, sizes, total = append(keys, key), append(sizes, len(raw)), total+len(raw)
	}
	for i := 0; len(keys)-i > MaxLogEntries || total > MaxLogBytes; i++ {
		if err := tx.Delete(keys[i]); err != nil {
			return err
		}
		total -= sizes[i]
	}
	return nil
}

// ReadLog returns the entries behind a number.
func ReadLog(tx *persist.Tx, after uint64) (entries []wire.LogEntry, err error) {
	for key, raw := range tx.Prefix([]byte(PrefixLog)) {
		if binary.BigEndian.Uint64(key[len(PrefixLog):]) <= after {
			continue
		}
		var e wire.LogEntry
		if err := json.Unmarshal(raw, &e); err != nil {
			return nil, err
		}
		entries = append(entries, e)
	}
	return entries, nil
}
