package mailbox

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// The Box uses these keys in the store, after Config.Prefix. Numbers in keys are big-endian, so that they sort in order. A post
// is an outgoing message to a client.
//
//	total                               totals
//	version/<hash>                      the day of a sender's last message, and the newest key version that it has used
//	order/<hash>                        the mail.Order state of a sender on a topic
//	wait/<arrival>                      a queued message (storedLetter); its contents are under partKey
//	post/<receiver>/                    the outbox of a receiver
//	post/<receiver>/<number>            a post (storedPost); its contents are under partKey
//	idle/order/<hash>                   the day on which that order state was last used
//	idle/post/<receiver>/               the day on which that outbox was last used
//	expiry/<time>/post/<receiver>/<n>   no value; an index of posts by expiry time
//	hand/order/<hash>                   in a shared store, the claim of the Box that is handling a queued message
//	box/<id>                            in a shared store, the heartbeat counter of a Box that has claims

const (
	partSize = 512 << 10 // contents are split into values of this many bytes
	maxBody  = 12 << 20  // all parts of one message or post must fit into one transaction
)

// totals holds the counters that are compared with the Limits.
type totals struct {
	Arrivals     uint64 `cbor:"1,keyasint"` // number of messages that have ever been queued
	Waiting      int64  `cbor:"2,keyasint"` // number of messages in the queue
	WaitingBytes int64  `cbor:"3,keyasint"` // total size of their contents
	Remembered   int64  `cbor:"4,keyasint"` // number of order states and outboxes, each of which has a key under idle/
	PostBytes    int64  `cbor:"5,keyasint"` // total size of the stored posts, plus postCost for each

	// Since is a cutoff day, counted from the Unix epoch. Idle order states and outboxes are evicted to make space, and all
	// those that were evicted had last been used before this day.
	Since int64 `cbor:"6,keyasint"`
}

func encodeUint64(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

// key returns Config.Prefix followed by parts.
func (b *Box) key(parts ...[]byte) []byte {
	return slices.Concat(append([][]byte{[]byte(b.cfg.Prefix)}, parts...)...)
}

// getRecord decodes the value of key into v, and reports whether the key exists.
func getRecord(tx *persist.Tx, key []byte, v any) (bool, error) {
	raw, ok, err := tx.Get(key)
	if err != nil || !ok {
		return false, err
	}
	return true, decodeRecord(raw, v)
}

func decodeRecord(raw []byte, v any) error {
	if err := wire.Unmarshal(raw, v); err != nil {
		// The error omits the key, because keys identify senders.
		return fmt.Errorf("mailbox: the store contains invalid data under a key reserved for the mailbox: %w", err)
	}
	return nil
}

func putRecord(tx *persist.Tx, key []byte, v any) error {
	raw, err := wire.Marshal(v)
	if err != nil {
		return err
	}
	return tx.Put(key, raw)
}

// partKey returns the key of part n of the contents that belong to the record under key.
func partKey(key []byte, n int) []byte {
	return binary.BigEndian.AppendUint16(slices.Clone(key), uint16(n))
}

// putBody stores the contents that belong to the record under key, in parts of partSize bytes.
func putBody(tx *persist.Tx, key, body []byte) error {
	for n := 0; len(body) > 0; n++ {
		size := min(len(body), partSize)
		if err := tx.Put(partKey(key, n), body[:size]); err != nil {
			return err
		}
		body = body[size:]
	}
	return nil
}

// getBody reads the size bytes of contents that putBody has stored.
func getBody(tx *persist.Tx, key []byte, size int64) ([]byte, error) {
	body := make([]byte, 0, size)
	for n := 0; int64(len(body)) < size; n++ {
		part, ok, err := tx.Get(partKey(key, n))
		if err != nil {
			return nil, err
		}
		if !ok {
			return nil, errors.New("mailbox: part of a message is missing from the store")
		}
		body = append(body, part...)
	}
	return body, nil
}

// deleteWithBody deletes the record under key, and its size bytes of contents.
func deleteWithBody(tx *persist.Tx, key []byte, size int64) error {
	partCount := int((size + partSize - 1) / partSize) // rounded up
	for n := range partCount {
		if err := tx.Delete(partKey(key, n)); err != nil {
			return err
		}
	}
	return tx.Delete(key)
}
