package mailbox

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/persist"
)

// A web page is a new sender each time it is opened, so senders accumulate. When Limits.Remembered is reached, the Box evicts
// the records of senders and receivers that have long been inactive.
//
// That alone would allow the host to replay their messages. So the Box stores a cutoff day, totals.Since. Every
// evicted record was last used before that day, and the Box refuses a message from an unknown sender that is dated before
// it. The date comes from the sender's clock, which the host does not control.

const daySeconds = 24 * 60 * 60

// clockSlack is the tolerated difference, in seconds, between the clocks of a client and of the mailbox's host. With a larger
// difference, a client whose records were evicted may mistake that for a rollback.
const clockSlack = 60 * 60

// idleDays returns Limits.Idle in whole days.
func (l *Limits) idleDays() int64 { return int64(l.Idle.Seconds()) / daySeconds }

var (
	errClock = errors.New("mailbox: the message's timestamp is outside the accepted range: correct the client's clock")
	// errForgotten means that a message from an unknown sender is dated before the cutoff day. It will never be accepted.
	errForgotten = fmt.Errorf("%w, or send a new message", errClock)
)

// currentDay returns the number of days since the Unix epoch.
func (b *Box) currentDay() int64 { return b.cfg.Clock().Unix() / daySeconds }

// admitSender checks the timestamp of a message, which is a Unix time, and records that its sender is active on the topic. For
// the sender's first message on the topic, that needs space for a new record.
func (tx *Tx) admitSender(from mail.SenderKey, topic string, sentAt int64) error {
	day := max(0, sentAt/daySeconds)
	if day > tx.box.currentDay()+1 { // the client's clock may be one day ahead
		return errClock
	}
	last, err := tx.box.order.Last(tx, from, topic)
	if err != nil {
		return err
	}
	if last.Sequence == 0 && day < tx.totals.Since { // the sender is unknown on this topic
		return errForgotten
	}
	return tx.recordUse(tx.box.order.Key(from, topic), day)
}

// recordUse records that the state under key was used on the given day. The state is that of a sender on a topic, or an outbox.
func (tx *Tx) recordUse(key []byte, day int64) error {
	lastDay, known, err := tx.box.lastUse(tx.Tx, key)
	if err != nil || (known && lastDay >= day) {
		return err
	}
	if !known {
		if err := tx.makeRoom(); err != nil {
			return err
		}
		tx.totals.Remembered++
	}
	return tx.Put(tx.box.idleKey(key), encodeUint64(uint64(day)))
}

// idleKey returns the key that holds the day on which the state under key was last used.
func (b *Box) idleKey(key []byte) []byte { return b.key([]byte("idle/"), key[len(b.cfg.Prefix):]) }

// lastUse returns the day on which the state under key was last used. known is false if there is no such state.
func (b *Box) lastUse(tx *persist.Tx, key []byte) (day int64, known bool, err error) {
	raw, known, err := tx.Get(b.idleKey(key))
	if err != nil || !known {
		return 0, false, err
	}
	return int64(binary.BigEndian.Uint64(raw)), true, nil
}

// maxEvictions is how many records are evicted at once. They are evicted in batches, because finding them needs a full scan.
const maxEvictions = 4096

// makeRoom ensures that there is space for one more record. At the limit it evicts idle records, and returns ErrFull if there
// are none.
func (tx *Tx) makeRoom() error {
	limits := &tx.box.cfg.Limits
	today := tx.box.currentDay()
	if tx.totals.Remembered < limits.Remembered {
		return nil
	}
	errNoRoom := fmt.Errorf("%w for another sender or topic", ErrFull)
	if tx.box.noIdleOnDay.Load() == today {
		return errNoRoom
	}

	idle := tx.idleRecords(today - limits.idleDays())
	evicted := 0
	for _, record := range idle {
		if evicted == maxEvictions {
			break
		}
		ok, err := tx.evictRecord(record.key)
		if err != nil {
			return err
		}
		if ok {
			evicted++
			tx.totals.Since = max(tx.totals.Since, record.day+1) // the cutoff day must be after the record's last use
		}
	}

	if evicted == 0 {
		// Another scan today would find nothing either, so cache the result. The cache outlives this transaction, which may have
		// read changes that are not committed yet. Confirm makes sure that they are.
		if err := tx.Confirm(tx.ctx); err != nil {
			return err
		}
		tx.box.noIdleOnDay.Store(today)
		return errNoRoom
	}
	return tx.evictKeyVersions()
}

// idleRecord names a state, and the day on which it was last used.
type idleRecord struct {
	day int64
	key []byte // without Config.Prefix
}

// idleRecords returns the states that were last used before cutoffDay, oldest first.
func (tx *Tx) idleRecords(cutoffDay int64) (all []idleRecord) {
	prefix := tx.box.key([]byte("idle/"))
	for key, day := range tx.Prefix(prefix) {
		record := idleRecord{day: int64(binary.BigEndian.Uint64(day)), key: key[len(prefix):]}
		if record.day < cutoffDay {
			all = append(all, record)
		}
	}
	slices.SortFunc(all, func(a, b idleRecord) int { return cmp.Compare(a.day, b.day) })
	return all
}

// evictRecord deletes a state, unless it is an outbox that still holds outgoing messages. It reports whether it deleted the
// state.
func (tx *Tx) evictRecord(relativeKey []byte) (bool, error) {
	key := tx.box.key(relativeKey)
	if bytes.HasPrefix(relativeKey, []byte("post/")) {
		var ob outbox
		if _, err := getRecord(tx.Tx, key, &ob); err != nil || ob.Floor < ob.Last {
			return false, err
		}
	}
	tx.totals.Remembered--
	return true, errors.Join(tx.Delete(key), tx.Delete(tx.box.key([]byte("idle/"), relativeKey)))
}
