package records

import (
	"encoding/binary"
	"encoding/json"
	"errors"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// The owner's log has an entry for each scheduled call, and for each call whose caller agrees. The oldest entries make room for new ones.
const (
	PrefixLog     = "l/" // then the entry's number
	MaxLogEntries = 1000
	MaxLogBytes   = 1 << 20
	// leastLogBytes is what the log keeps in a full store.
	leastLogBytes = 16 << 10
)

// AppendLog numbers the entries and stores them. In a full store they take the place of older ones. Call it last, because it lifts the
// transaction's limit.
func AppendLog(tx *persist.Tx, entries ...wire.LogEntry) error {
	var sizes []int
	var keys [][]byte
	total, last, before := 0, uint64(0), tx.Bytes()
	full := false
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
		if err = tx.Put(key, raw); errors.Is(err, persist.ErrTooLarge) {
			tx.Exceed(AnyExcess)
			full, err = true, tx.Put(key, raw)
		}
		if err != nil {
			return err
		}
		keys, sizes, total = append(keys, key), append(sizes, len(raw)), total+len(raw)
	}
	for i := 0; len(keys)-i > MaxLogEntries || total > MaxLogBytes || (full && tx.Bytes() > before && total > leastLogBytes && i < len(keys)-1); i++ {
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
