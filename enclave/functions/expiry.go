package functions

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"iter"
	"time"

	"github.com/claviger/claviger/enclave/persist"
)

// An entry that expires has two records beside its own, which is like any other. So
// releases that know of no expiry read it, and never forget it.
//
//	x/<its key>         when, in Unix milliseconds, and a part of the value's hash
//	e/<when><its key>   nothing: it sorts the entries by time
const (
	prefixExpires = "x/"
	prefixDue     = "e/"
	instantBytes  = 8
	// sweepBatch is how many entries go in one transaction, whose size is limited.
	sweepBatch = 1000
)

func expiresKey(key []byte) []byte { return append([]byte(prefixExpires), key...) }

func dueKey(when, key []byte) []byte { return append(append([]byte(prefixDue), when...), key...) }

// expiryRecord names the value too: an older release may have replaced it by one
// that does not expire.
func expiryRecord(when time.Time, value []byte) []byte {
	hash := sha256.Sum256(value)
	return append(binary.BigEndian.AppendUint64(nil, uint64(max(0, when.UnixMilli()))), hash[:8]...)
}

// setExpiry makes the entry of key, which has that value, expire.
func setExpiry(tx *persist.Tx, key, value []byte, when time.Time) error {
	record := expiryRecord(when, value)
	if err := tx.Put(expiresKey(key), record); err != nil {
		return err
	}
	return tx.Put(dueKey(record[:instantBytes], key), nil)
}

// expiryOf returns when an entry expires, or the zero time.
func expiryOf(tx *persist.Tx, key []byte) (time.Time, error) {
	record, ok, err := tx.Get(expiresKey(key))
	if err != nil || !ok {
		return time.Time{}, err
	}
	if len(record) <= instantBytes {
		return time.Time{}, fmt.Errorf("%w: an expiry", ErrFormat)
	}
	return time.UnixMilli(int64(binary.BigEndian.Uint64(record))), nil
}

// clearExpiry makes an entry stay that may have been about to expire.
func clearExpiry(tx *persist.Tx, key []byte) error {
	record, ok, err := tx.Get(expiresKey(key))
	if err != nil || !ok {
		return err
	}
	if len(record) <= instantBytes {
		return fmt.Errorf("%w: an expiry", ErrFormat)
	}
	if err := tx.Delete(dueKey(record[:instantBytes], key)); err != nil {
		return err
	}
	return tx.Delete(expiresKey(key))
}

// due yields the records of the entries that have expired, the oldest first.
func due(tx *persist.Tx, now time.Time) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for record := range tx.Keys([]byte(prefixDue)) {
			at := len(prefixDue)
			if len(record) <= at+instantBytes || binary.BigEndian.Uint64(record[at:]) > uint64(max(0, now.UnixMilli())) || !yield(record) {
				return
			}
		}
	}
}

// expired reports whether an entry has.
func expired(tx *persist.Tx, now time.Time) bool {
	for range due(tx, now) {
		return true
	}
	return false
}

// sweep deletes what has expired, in transactions of its own: however much it is,
// it neither makes a call's transaction too large nor is undone with it.
func (p *project) sweep(ctx context.Context, store *persist.Map, now time.Time) (swept bool, err error) {
	for {
		found := false
		err := store.View(ctx, func(tx *persist.Tx) error {
			found = expired(tx, now)
			return nil
		})
		if err != nil || !found {
			return swept, err
		}
		if _, err := p.update(ctx, store, func(tx *persist.Tx) error { return expire(tx, now) }); err != nil {
			return swept, err
		}
		swept = true
	}
}

// expire deletes up to sweepBatch entries.
func expire(tx *persist.Tx, now time.Time) error {
	n := 0
	for record := range due(tx, now) {
		if n++; n > sweepBatch {
			break
		}
		if err := expireEntry(tx, record); err != nil {
			return err
		}
	}
	return nil
}

func expireEntry(tx *persist.Tx, due []byte) error {
	key := due[len(prefixDue)+instantBytes:]
	record, _, err := tx.Get(expiresKey(key))
	if err != nil {
		return err
	}
	value, ok, err := tx.Get(key)
	if err != nil {
		return err
	}
	if hash := sha256.Sum256(value); ok && len(record) > instantBytes && bytes.Equal(record[instantBytes:], hash[:8]) {
		if err := tx.Delete(key); err != nil {
			return err
		}
	}
	if err := tx.Delete(expiresKey(key)); err != nil {
		return err
	}
	return tx.Delete(due)
}
