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

// An entry that expires has two more entries. A release without expiry reads the entry like any other, and keeps it.
//
//	x/<key>         when, in Unix milliseconds, and a part of the value's hash
//	e/<when><key>   nothing; it sorts the entries by time
const (
	PrefixExpires = "x/"
	PrefixDue     = "e/"
	instantSize   = 8

	// SweepBatch is how many entries one transaction deletes.
	SweepBatch = 1000
)

func expiresKey(key []byte) []byte   { return append([]byte(PrefixExpires), key...) }
func dueKey(when, key []byte) []byte { return slices.Concat([]byte(PrefixDue), when, key) }
func instant(t time.Time) []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(max(0, t.UnixMilli())))
}

// valueHash names the value that expires. An older release may have replaced it by one that stays.
func valueHash(value []byte) []byte {
	hash := sha256.Sum256(value)
	return hash[:8]
}

// Set stores a value, which stays if expires is zero.
func Set(tx *persist.Tx, key, value []byte, expires time.Time) error {
	if err := errors.Join(clearExpiry(tx, key), tx.Put(key, value)); err != nil || expires.IsZero() {
		return err
	}
	when := instant(expires)
	return errors.Join(tx.Put(expiresKey(key), slices.Concat(when, valueHash(value))), tx.Put(dueKey(when, key), nil))
}

// Unset deletes a value with its expiry.
func Unset(tx *persist.Tx, key []byte) error {
	return errors.Join(clearExpiry(tx, key), tx.Delete(key))
}

// GetWithExpiry returns a value, and when it expires. That is the zero time if the value stays.
func GetWithExpiry(tx *persist.Tx, key []byte) (value []byte, expires time.Time, err error) {
	value, _, err = tx.Get(key)
	record, _, rerr := tx.Get(expiresKey(key))
	if len(record) > instantSize && bytes.Equal(record[instantSize:], valueHash(value)) {
		expires = time.UnixMilli(int64(binary.BigEndian.Uint64(record)))
	}
	return value, expires, errors.Join(err, rerr)
}

// expiryOf returns when an entry expires, or the zero time.
func expiryOf(tx *persist.Tx, key []byte) (time.Time, error) {
	record, ok, err := tx.Get(expiresKey(key))
	if err != nil || !ok {
		return time.Time{}, err
	}
	if len(record) <= instantSize {
		return time.Time{}, fmt.Errorf("%w: an expiry", wire.ErrFormat)
	}
	return time.UnixMilli(int64(binary.BigEndian.Uint64(record))), nil
}

func clearExpiry(tx *persist.Tx, key []byte) error {
	when, err := expiryOf(tx, key)
	if err != nil || when.IsZero() {
		return err
	}
	return errors.Join(tx.Delete(dueKey(instant(when), key)), tx.Delete(expiresKey(key)))
}

// dueKeys yields the sorting entries of all that has expired, the oldest first.
func dueKeys(tx *persist.Tx, now time.Time) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for key := range tx.Keys([]byte(PrefixDue)) {
			when := key[len(PrefixDue):]
			if len(when) <= instantSize || bytes.Compare(when[:instantSize], instant(now)) > 0 || !yield(key) {
				return
			}
		}
	}
}

// Expired reports whether an entry has expired.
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
		if n++; n > SweepBatch {
			break
		}
		key := due[len(PrefixDue)+instantSize:]
		record, _, rerr := tx.Get(expiresKey(key))
		value, there, err := tx.Get(key)
		if there && len(record) > instantSize && bytes.Equal(record[instantSize:], valueHash(value)) {
			err = tx.Delete(key)
		}
		if err := errors.Join(rerr, err, tx.Delete(expiresKey(key)), tx.Delete(due)); err != nil {
			return err
		}
	}
	return nil
}
