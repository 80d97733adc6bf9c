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

// Pages in browsers are new senders each time they are opened. So what is known of senders and receivers who have long been
// silent makes room for others. Then their letters could be replayed: a sender of whom nothing is known has to write on a day of
// which nothing was forgotten. The day is that of the sender's clock, which the host does not have in its hand.

const daySeconds = 24 * 60 * 60

// clockSlack is how far the clocks of a client and of the mailbox's host may be apart, in seconds, before the client takes its own
// long silence for a rollback.
const clockSlack = 60 * 60

// idleDays is for how many days nobody is forgotten.
func (l *Limits) idleDays() int64 { return int64(l.Idle.Seconds()) / daySeconds }

var (
	errClock = errors.New("mailbox: the message's timestamp is outside the accepted range: correct the client's clock")
	// errForgotten: a letter of a day of which something was forgotten will never be taken.
	errForgotten = fmt.Errorf("%w, or send a new message", errClock)
)

func (b *Box) today() int64 { return b.cfg.Clock().Unix() / daySeconds }

// enter makes room for a sender's letter on a topic, if it is the first.
func (tx *Tx) enter(from mail.SenderKey, topic string, at int64) error {
	day := max(0, at/daySeconds)
	if day > tx.box.today()+1 {
		return errClock
	}
	last, err := tx.box.order.Last(tx, from, topic)
	if err != nil {
		return err
	}
	if last.Sequence == 0 && day < tx.totals.Since {
		return errForgotten
	}
	return tx.remember(tx.box.order.Key(from, topic), day)
}

// remember keeps the last day on which something was used: the state of a sender on a topic, or an outbox.
func (tx *Tx) remember(key []byte, day int64) error {
	before, known, err := tx.box.lastUse(tx.Tx, key)
	if err != nil || (known && before >= day) {
		return err
	}
	if !known {
		if err := tx.room(); err != nil {
			return err
		}
		tx.totals.Remembered++
	}
	return tx.Put(tx.box.idleKey(key), number(uint64(day)))
}

func (b *Box) idleKey(key []byte) []byte { return b.key([]byte("idle/"), key[len(b.cfg.Prefix):]) }

// lastUse returns the last day on which something was used, if it is remembered.
func (b *Box) lastUse(tx *persist.Tx, key []byte) (day int64, known bool, err error) {
	raw, known, err := tx.Get(b.idleKey(key))
	if err != nil || !known {
		return 0, false, err
	}
	return int64(binary.BigEndian.Uint64(raw)), true, nil
}

// batch is how much is forgotten at a time, because looking for it takes long.
const batch = 4096

// room forgets what is idle, if there is no room.
func (tx *Tx) room() error {
	limits, today := &tx.box.cfg.Limits, tx.box.today()
	if tx.totals.Remembered < limits.Remembered {
		return nil
	}
	full := fmt.Errorf("%w for another sender or topic", ErrFull)
	if tx.box.crowded.Load() == today {
		return full
	}
	idle := tx.idle(today - limits.idleDays())
	forgotten := 0
	for _, u := range idle {
		if forgotten == batch {
			break
		}
		ok, err := tx.forget(u.key)
		if err != nil {
			return err
		}
		if ok {
			forgotten++
			tx.totals.Since = max(tx.totals.Since, u.day+1)
		}
	}
	if forgotten == 0 {
		if err := tx.Confirm(tx.ctx); err != nil { // the note outlives the transaction
			return err
		}
		tx.box.crowded.Store(today) // looking again would find the same
		return full
	}
	return tx.forgetKeyVersions()
}

// used is a state with the last day on which it was.
type used struct {
	day int64
	key []byte // behind the prefix
}

// idle returns what was not used since a day, the oldest first.
func (tx *Tx) idle(since int64) (all []used) {
	prefix := tx.box.key([]byte("idle/"))
	for key, day := range tx.Prefix(prefix) {
		if u := (used{int64(binary.BigEndian.Uint64(day)), key[len(prefix):]}); u.day < since {
			all = append(all, u)
		}
	}
	slices.SortFunc(all, func(a, b used) int { return cmp.Compare(a.day, b.day) })
	return all
}

// forget deletes a state, unless it is an outbox with posts.
func (tx *Tx) forget(what []byte) (bool, error) {
	key := tx.box.key(what)
	if bytes.HasPrefix(what, []byte("post/")) {
		var box outbox
		if _, err := get(tx.Tx, key, &box); err != nil || box.Floor < box.Last {
			return false, err
		}
	}
	tx.totals.Remembered--
	return true, errors.Join(tx.Delete(key), tx.Delete(tx.box.key([]byte("idle/"), what)))
}
