package mailbox

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/register"
)

// A sender signs only the key agreement of a message, not its contents. So a revoked build that has an old key version and one
// recorded message can forge new messages in that sender's name. While several versions are live, the Box therefore records the
// newest version that each sender has used, and refuses that sender's messages to older ones.

// errOlderKey matches mail.ErrOpen, so that an honest client fetches the newest key and sends its message again.
var errOlderKey = fmt.Errorf("%w: its sender has already used a newer version of the key", mail.ErrOpen)

const (
	versionPrefix = "version/"
	daySize       = 8 // a record is a day, followed by the fingerprint of a key
)

func fingerprintOf(key *mail.Identity) []byte {
	sum := sha256.Sum256(key.Recipient().Bytes())
	return sum[:16]
}

// recordedIndex returns the index in keys of the key version that a record names, or -1. A record ends with the fingerprint of
// that version.
func recordedIndex(record []byte, keys []*mail.Identity) int {
	return slices.IndexFunc(keys, func(k *mail.Identity) bool { return bytes.HasSuffix(record, fingerprintOf(k)) })
}

// keyUse describes which key version one message was encrypted to.
type keyUse struct {
	box       *Box
	from      mail.SenderKey
	keys      []*mail.Identity // the live versions, newest first
	recordKey []byte           // the store key of the sender's record
	newRecord []byte           // the value of that record after this message
	oldest    bool             // the message uses the oldest version; a record of that would exclude nothing, so none is created
	known     bool             // at the last check, the sender had a record, or was due to get one; see knowsSender
}

func (b *Box) newKeyUse(from mail.SenderKey, keys []*mail.Identity, index int) *keyUse {
	sender := sha256.Sum256(from.Bytes())
	return &keyUse{
		box:       b,
		from:      from,
		keys:      keys,
		oldest:    index == len(keys)-1,
		recordKey: b.key([]byte(versionPrefix), sender[:]),
		newRecord: append(encodeUint64(uint64(b.currentDay())), fingerprintOf(keys[index])...),
	}
}

// isOlderThan reports whether the message uses an older key version than the one that record names. A message whose version is
// no longer live counts as older. If the version in record is not live, the result is false.
func (u *keyUse) isOlderThan(record []byte) bool {
	recorded := recordedIndex(record, u.keys)
	if recorded < 0 {
		return false
	}
	sameOrNewer := u.keys[:recorded+1] // u.keys is sorted newest first
	return recordedIndex(u.newRecord, sameOrNewer) < 0
}

// checkAndRecord returns errOlderKey if the message's sender has already used a newer key version. Otherwise it updates the
// sender's record, if the sender is known.
func (u *keyUse) checkAndRecord(ctx context.Context) error {
	record, err := u.updateRecord(ctx)
	if err != nil {
		return u.box.reportUnavailable(ctx, err)
	}
	if u.isOlderThan(record) {
		return errOlderKey
	}
	return nil
}

// updateRecord returns the sender's record as it was before this message, or nil. It replaces the record of a known sender with
// u.newRecord, unless the message uses an older version.
func (u *keyUse) updateRecord(ctx context.Context) (record []byte, err error) {
	b := u.box
	// A record only ever names newer versions, so an outdated one refuses no message wrongly. A later transaction detects the copy.
	err = b.cfg.Store.View(register.Deferred(ctx), func(tx *persist.Tx) (err error) {
		record, u.known, err = tx.Get(u.recordKey)
		if err != nil || u.known || u.oldest {
			return err
		}
		u.known, err = b.knowsSender(tx, u.from)
		return err
	})
	if err != nil {
		return nil, err
	}

	if record != nil && recordedIndex(record, u.keys) < 0 {
		// The recorded version is not among the live ones. It is disabled, or another instance has learned of a rotation first.
		const refresh = true
		u.keys, err = b.cfg.Versions(ctx, refresh)
		if err != nil {
			return nil, err
		}
	}
	if !u.known || u.isOlderThan(record) || bytes.Equal(record, u.newRecord) {
		return record, nil
	}

	_, err = b.update(ctx, groupCommit, func(tx *Tx) (err error) {
		record, _, err = tx.Get(u.recordKey)
		if err != nil || u.isOlderThan(record) {
			return err
		}
		return tx.Put(u.recordKey, u.newRecord)
	})
	if errors.Is(err, persist.ErrTooLarge) || errors.Is(err, ErrFull) {
		return record, nil // a full store must still serve the messages that free space
	}
	return record, err
}

// checkInTx repeats the check in the transaction that accepts the message, because the host can hold back the end of a message
// until long after the first check. It also writes the record of a sender that becomes known through this message. u may be nil.
func (u *keyUse) checkInTx(tx *Tx) error {
	if u == nil {
		return nil
	}
	record, _, err := tx.Get(u.recordKey)
	switch {
	case err != nil:
		return err
	case u.isOlderThan(record):
		return errOlderKey
	case u.known || u.oldest:
		return nil
	}
	return tx.Put(u.recordKey, u.newRecord)
}

// knowsSender reports whether a sender has an outbox, or has sent a message on any topic. Only such senders get a record, so
// Limits.Remembered also bounds the number of these records.
func (b *Box) knowsSender(tx *persist.Tx, from mail.SenderKey) (known bool, err error) {
	known, err = tx.Has(b.outboxKey(from))
	if err != nil || known {
		return known, err
	}
	for _, topic := range b.order.Topics {
		known, err = tx.Has(b.order.Key(from, topic))
		if err != nil || known {
			return known, err
		}
	}
	return false, nil
}

// evictKeyVersions deletes up to maxEvictions records of senders whose last message was before the day totals.Since.
func (tx *Tx) evictKeyVersions() (err error) {
	var idle [][]byte
	for key, record := range tx.Prefix(tx.box.key([]byte(versionPrefix))) {
		lastDay := int64(binary.BigEndian.Uint64(record[:daySize]))
		if lastDay < tx.totals.Since && len(idle) < maxEvictions {
			idle = append(idle, key)
		}
	}
	for _, key := range idle {
		err = errors.Join(err, tx.Delete(key))
	}
	return err
}
