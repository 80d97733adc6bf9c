package records

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// An entry that expires has the two additional entries below. A software release that does not support expiry reads the
// expiring entry like any other, and keeps it.
//
//	x/<key>         the expiry time in Unix milliseconds, followed by a truncated hash of the value
//	e/<time><key>   no value; this index sorts the entries by their expiry time
const (
	PrefixExpires = "x/"
	PrefixDue     = "e/"
	timeSize      = 8 // bytes of an encoded time

	// SweepBatch is the maximum number of entries that one cleanup transaction deletes.
	SweepBatch = 1000
)

func expiresKey(key []byte) []byte   { return append([]byte(PrefixExpires), key...) }
func dueKey(when, key []byte) []byte { return slices.Concat([]byte(PrefixDue), when, key) }
func encodeTime(t time.Time) []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(max(0, t.UnixMilli())))
}

// valueHash identifies the value to which an expiry applies. An older software release may have overwritten the value
// without removing the expiry, and the new value must not expire.
func valueHash(value []byte) []byte {
	hash := sha256.Sum256(value)
	return hash[:8]
}

// expiryApplies reports whether an expiry record is well-formed and was written for value.
func expiryApplies(record, value []byte) bool {
	return len(record) > timeSize && bytes.Equal(record[timeSize:], valueHash(value))
}

// Set stores a value with an expiry time. If that time is zero, the value does not expire.
func Set(tx *persist.Tx, key, value []byte, expires time.Time) error {
	if err := errors.Join(clearExpiry(tx, key), tx.Put(key, value)); err != nil {
		return err
	}
	if expires.IsZero() {
		return nil
	}
	when := encodeTime(expires)
	return errors.Join(tx.Put(expiresKey(key), slices.Concat(when, valueHash(value))), tx.Put(dueKey(when, key), nil))
}

// Unset deletes a value with its expiry.
func Unset(tx *persist.Tx, key []byte) error {
	return errors.Join(clearExpiry(tx, key), tx.Delete(key))
}

// GetWithExpiry returns a value and its expiry time, which is zero if the value does not expire.
func GetWithExpiry(tx *persist.Tx, key []byte) (value []byte, expires time.Time, err error) {
	value, _, err = tx.Get(key)
	record, _, recordErr := tx.Get(expiresKey(key))
	if expiryApplies(record, value) {
		expires = time.UnixMilli(int64(binary.BigEndian.Uint64(record)))
	}
	return value, expires, errors.Join(err, recordErr)
}

// expiryOf returns when an entry expires, or the zero time.
func expiryOf(tx *persist.Tx, key []byte) (time.Time, error) {
	record, ok, err := tx.Get(expiresKey(key))
	if err != nil || !ok {
		return time.Time{}, err
	}
	if len(record) <= timeSize {
		return time.Time{}, fmt.Errorf("%w: an expiry", wire.ErrFormat)
	}
	return time.UnixMilli(int64(binary.BigEndian.Uint64(record))), nil
}

func clearExpiry(tx *persist.Tx, key []byte) error {
	when, err := expiryOf(tx, key)
	if err != nil || when.IsZero() {
		return err
	}
	return errors.Join(tx.Delete(dueKey(encodeTime(when), key)), tx.Delete(expiresKey(key)))
}

// dueKeys yields the index keys (under PrefixDue) of all expired entries, the oldest first.
func dueKeys(tx *persist.Tx, now time.Time) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for key := range tx.Keys([]byte(PrefixDue)) {
			timeAndKey := key[len(PrefixDue):]
			if len(timeAndKey) <= timeSize || bytes.Compare(timeAndKey[:timeSize], encodeTime(now)) > 0 {
				return
			}
			if !yield(key) {
				return
			}
		}
	}
}

// Expired reports whether the store has any expired entry.
func Expired(tx *persist.Tx, now time.Time) bool {
	for range dueKeys(tx, now) {
		return true
	}
	return false
}

// Sweep deletes up to SweepBatch entries that have expired.
func Sweep(tx *persist.Tx, now time.Time) error {
	n := 0
	for due := range dueKeys(tx, now) {
		n++
		if n > SweepBatch {
			break
		}
		key := due[len(PrefixDue)+timeSize:]
		record, _, recordErr := tx.Get(expiresKey(key))
		value, found, err := tx.Get(key)
		if found && expiryApplies(record, value) {
			err = tx.Delete(key)
		}
		if err := errors.Join(recordErr, err, tx.Delete(expiresKey(key)), tx.Delete(due)); err != nil {
			return err
		}
	}
	return nil
}
