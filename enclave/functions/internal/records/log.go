package records

import (
	"encoding/binary"
	"encoding/json"
	"errors"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// The owner's log has an entry for each scheduled call, and for each call whose caller has agreed to be logged. When the
// log reaches a limit, its oldest entries are deleted.
const (
	PrefixLog     = "l/" // + the entry's number → the entry as JSON
	MaxLogEntries = 1000
	MaxLogBytes   = 1 << 20
	// minLogBytes is the size down to which a full store trims the log.
	minLogBytes = 16 << 10
)

// AppendLog numbers the entries and stores them. In a full store they replace older entries. AppendLog must be called
// after the transaction's other changes, because it may lift the transaction's size limit.
func AppendLog(tx *persist.Tx, entries ...wire.LogEntry) error {
	bytesBefore := tx.Bytes()
	var (
		keys       [][]byte // of all entries, the oldest first
		sizes      []int    // of their values
		total      int      // the sum of sizes
		lastNumber uint64
	)
	for key, entry := range tx.Prefix([]byte(PrefixLog)) {
		keys = append(keys, key)
		sizes = append(sizes, len(entry))
		total += len(entry)
		lastNumber = binary.BigEndian.Uint64(key[len(PrefixLog):])
	}

	storeFull := false
	for _, e := range entries {
		lastNumber++
		e.Number = lastNumber
		raw, err := json.Marshal(e)
		if err != nil {
			return err
		}
		key := binary.BigEndian.AppendUint64([]byte(PrefixLog), lastNumber)
		err = tx.Put(key, raw)
		if errors.Is(err, persist.ErrTooLarge) {
			storeFull = true
			tx.Exceed(AnyExcess)
			err = tx.Put(key, raw)
		}
		if err != nil {
			return err
		}
		keys = append(keys, key)
		sizes = append(sizes, len(raw))
		total += len(raw)
	}

	// Delete the oldest entries while the log exceeds its limits, or while it makes a full store grow.
	for i, key := range keys {
		remaining := len(keys) - i
		overLimit := remaining > MaxLogEntries || total > MaxLogBytes
		growsFullStore := storeFull && tx.Bytes() > bytesBefore
		canShrink := total > minLogBytes && remaining > 1
		mustDelete := overLimit || (growsFullStore && canShrink)
		if !mustDelete {
			break
		}
		if err := tx.Delete(key); err != nil {
			return err
		}
		total -= sizes[i]
	}
	return nil
}

// ReadLog returns the entries whose number is greater than lastSeen.
func ReadLog(tx *persist.Tx, lastSeen uint64) (entries []wire.LogEntry, err error) {
	for key, raw := range tx.Prefix([]byte(PrefixLog)) {
		if binary.BigEndian.Uint64(key[len(PrefixLog):]) <= lastSeen {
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
