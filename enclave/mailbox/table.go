package mailbox

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Keys in the store, behind the prefix. Numbers in them are big endian, so that they are in order.
//
//	total                                   totals
//	version/<hash>                          the day of a sender's last message, and the newest key that it has used
//	order/<hash>                            mail.Order
//	wait/<arrival>                          waiting letter, and its contents in parts
//	post/<receiver>/                        outbox of a receiver
//	post/<receiver>/<number>                storedPost, and its contents in parts
//	idle/order/<hash>, idle/post/<receiver>/  the last day on which that was used
//	expiry/<time>/<receiver>/<number>       nothing: finds posts that expire
//	hand/order/<hash>                       claim, of a waiting letter that a Box has in hand, if several share the store
//	box/<id>                                how many signs of life such a Box has given
const (
	partSize = 512 << 10 // bytes of contents in one value
	maxBody  = 12 << 20  // all parts of one letter or post have to fit in a transaction
)

// totals is what the limits are compared with.
type totals struct {
	Arrivals     uint64 `cbor:"1,keyasint"` // letters that have ever waited
	Waiting      int64  `cbor:"2,keyasint"`
	WaitingBytes int64  `cbor:"3,keyasint"`
	Remembered   int64  `cbor:"4,keyasint"`
	PostBytes    int64  `cbor:"5,keyasint"`
	Since        int64  `cbor:"6,keyasint"` // the first day of which nothing was forgotten
}

func number(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

func (b *Box) key(parts ...[]byte) []byte {
	return slices.Concat(append([][]byte{[]byte(b.cfg.Prefix)}, parts...)...)
}

// get reads a value, and reports whether there is one.
func get(tx *persist.Tx, key []byte, v any) (bool, error) {
	raw, ok, err := tx.Get(key)
	if err != nil || !ok {
		return false, err
	}
	return true, decode(raw, v)
}

func decode(raw []byte, v any) error {
	if err := wire.Unmarshal(raw, v); err != nil {
		return fmt.Errorf("mailbox: the store contains invalid data under a key reserved for the mailbox: %w", err) // keys name senders
	}
	return nil
}

func put(tx *persist.Tx, key []byte, v any) error {
	raw, err := wire.Marshal(v)
	if err != nil {
		return err
	}
	return tx.Put(key, raw)
}

func partKey(key []byte, n int) []byte {
	return binary.BigEndian.AppendUint16(slices.Clone(key), uint16(n))
}

// putBody stores contents beside the value of key.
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

// remove deletes a value and its contents.
func remove(tx *persist.Tx, key []byte, size int64) error {
	for n := range int((size + partSize - 1) / partSize) {
		if err := tx.Delete(partKey(key, n)); err != nil {
			return err
		}
	}
	return tx.Delete(key)
}
