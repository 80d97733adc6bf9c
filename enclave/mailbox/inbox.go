package mailbox

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Letter is one that was opened, whose sender is certain, and that is whole.
type Letter struct {
	mail.Heading
	Sender mail.SenderKey
	Body   []byte
	// Received is when it came, by the enclave's clock.
	Received time.Time

	box     *Box // nil unless it comes from Next
	arrival uint64
	claimed bool // the store says that this Box has it in hand
}

// storedLetter is a waiting letter without its contents.
type storedLetter struct {
	Sender   []byte  `cbor:"1,keyasint"`
	Topic    string  `cbor:"2,keyasint"`
	Sequence uint64  `cbor:"3,keyasint"`
	ID       wire.ID `cbor:"4,keyasint"`
	Previous wire.ID `cbor:"5,keyasint"`
	Envelope []byte  `cbor:"6,keyasint,omitempty"`
	Received int64   `cbor:"7,keyasint"`
	Size     int64   `cbor:"8,keyasint"`
}

// ErrDone: the letter was acknowledged or given back, another Box of the same store has it by now, or it does not come from Next.
var ErrDone = errors.New("mailbox: the message is not currently being handled")

// queue is who has which waiting letter in hand. A restart forgets it: the letters are handed out again.
type queue struct {
	mu      sync.Mutex
	inHand  map[uint64]thread // by arrival; guarded by mu
	busy    map[thread]bool   // guarded by mu
	arrived bell
}

type thread struct {
	sender mail.SenderKey
	topic  string
}

// take puts a letter into somebody's hand, unless it is in one, or one before it on its thread.
func (q *queue) take(arrival uint64, t thread) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.busy[t] {
		return false
	}
	if q.busy == nil {
		q.busy, q.inHand = map[thread]bool{}, map[uint64]thread{}
	}
	q.busy[t], q.inHand[arrival] = true, t
	return true
}

// leave takes a letter out of a hand.
func (q *queue) leave(arrival uint64) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	t, ok := q.inHand[arrival]
	delete(q.inHand, arrival)
	delete(q.busy, t)
	return ok
}

// empty takes all letters out of all hands.
func (q *queue) empty() {
	q.mu.Lock()
	defer q.mu.Unlock()
	clear(q.inHand)
	clear(q.busy)
}

func (q *queue) has(arrival uint64) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	_, ok := q.inHand[arrival]
	return ok
}

// waitKey returns the key of a waiting letter.
func (b *Box) waitKey(arrival uint64) []byte { return b.key([]byte("wait/"), number(arrival)) }

// enqueue keeps a letter for Next.
func (tx *Tx) enqueue(l *Letter) error {
	t, limits := &tx.totals, &tx.box.cfg.Limits
	size := int64(len(l.Body))
	if t.Waiting >= limits.Waiting || t.WaitingBytes+size > limits.WaitingBytes {
		return fmt.Errorf("%w for another message: %d are queued", ErrFull, t.Waiting)
	}
	t.Arrivals, t.Waiting, t.WaitingBytes = t.Arrivals+1, t.Waiting+1, t.WaitingBytes+size
	tx.queued = true
	key := tx.box.waitKey(t.Arrivals)
	if err := putBody(tx.Tx, key, l.Body); err != nil {
		return err
	}
	return put(tx.Tx, key, &storedLetter{
		Sender: l.Sender.Bytes(), Topic: l.Topic, Sequence: l.Sequence, ID: wire.ID(l.ID), Previous: wire.ID(l.Previous),
		Envelope: l.Envelope, Received: l.Received.Unix(), Size: size,
	})
}

// Next waits for a letter on a topic without functions, and hands it to the caller alone. The letters of one sender on one
// topic are handed out one after another, all others side by side. A letter stays in the store until Acknowledge: after a
// restart it is handed out again. Where several Boxes share the store, one of them hands it out. If that one ends without Close, another one does
// some seconds later.
func (b *Box) Next(ctx context.Context) (*Letter, error) {
	for {
		rung, stop := b.queue.arrived.listen("")
		if b.shares() {
			b.others.attend()
		}
		l, err := b.find(ctx)
		var again <-chan time.Time
		if err != nil && b.silent(err) && ctx.Err() == nil && !b.closed() && !errors.Is(err, persist.ErrClosed) {
			err, again, rung = nil, time.After(lookEvery), nil // there may be letters; the bell was rung for the one that find gave back
		}
		if l != nil || err != nil {
			stop()
			return l, err
		}
		select {
		case <-rung:
		case <-again:
		case <-b.life.Done():
			err = ErrClosed
		case <-ctx.Done():
			err = ctx.Err()
		}
		stop()
		if err != nil {
			return nil, err
		}
	}
}

// find returns the oldest letter that can be handed out, nil if there is none.
func (b *Box) find(ctx context.Context) (*Letter, error) {
	claim := b.waits
	if b.shares() {
		claim = b.others.claim
	}
	for {
		l, err := b.first(ctx)
		if l == nil || err != nil {
			return l, err
		}
		mine, err := claim(ctx, l)
		switch {
		case mine:
			return l, nil
		case err != nil: // it may have a claim all the same
			l.GiveBack()
			return nil, err
		}
		l.drop() // somebody else was first
	}
}

// waits reports whether a letter is still there. It may have been acknowledged after first began to read, and before it was in this hand.
func (b *Box) waits(ctx context.Context, l *Letter) (there bool, err error) {
	err = b.cfg.Store.View(ctx, func(tx *persist.Tx) (err error) {
		there, err = tx.Has(b.waitKey(l.arrival))
		return err
	})
	return there, err
}

// first takes the oldest letter in hand that is in nobody's, and behind none of its sender and topic that is.
func (b *Box) first(ctx context.Context) (found *Letter, err error) {
	if b.closed() {
		return nil, ErrClosed
	}
	prefix := b.key([]byte("wait/"))
	passed := map[thread]bool{} // their later letters have to wait, even if the first one is given back at this moment
	err = b.cfg.Store.View(ctx, func(tx *persist.Tx) error {
		for key := range tx.Keys(prefix) {
			if len(key) != len(prefix)+8 { // a part of contents
				continue
			}
			arrival := binary.BigEndian.Uint64(key[len(prefix):])
			l, size, err := b.stored(tx, key, arrival)
			if err != nil {
				return err
			}
			t, taken := thread{l.Sender, l.Topic}, false
			if passed[t] {
				continue
			}
			if b.shares() {
				if taken, err = b.others.taken(tx, l); err != nil {
					return err
				}
			}
			if taken || !b.queue.take(arrival, t) {
				passed[t] = true
				continue
			}
			if l.Body, err = getBody(tx, key, size); err != nil {
				b.queue.leave(arrival)
				return err
			}
			found = l
			return nil
		}
		return nil
	})
	return found, err
}

func (b *Box) stored(tx *persist.Tx, key []byte, arrival uint64) (*Letter, int64, error) {
	var s storedLetter
	if _, err := get(tx, key, &s); err != nil {
		return nil, 0, err
	}
	sender, err := mail.ParseSenderKey(s.Sender)
	if err != nil {
		return nil, 0, err
	}
	heading := mail.Heading{Envelope: s.Envelope, Topic: s.Topic, Sequence: s.Sequence, ID: mail.LetterID(s.ID), Previous: mail.LetterID(s.Previous)}
	return &Letter{Heading: heading, Sender: sender, Received: time.Unix(s.Received, 0), box: b, arrival: arrival}, s.Size, nil
}

// Acknowledge removes a letter from the inbox, in one transaction with what the app does about it; act may be nil. After an
// error nothing has happened, and the letter is still in hand.
//
// Where several Boxes share the store, act runs again when another one has committed first. After ErrDone another Box has the letter, and nothing has
// happened here. After persist.ErrOutcome nobody knows: give the letter back, and Next hands it out again if it is still there.
func (l *Letter) Acknowledge(ctx context.Context, act func(tx *Tx) error) error {
	if l == nil || l.box == nil || !l.box.queue.has(l.arrival) {
		return ErrDone
	}
	lost := false
	err := l.box.Update(ctx, func(tx *Tx) error {
		key, size := l.box.waitKey(l.arrival), int64(len(l.Body))
		there, err := tx.Has(key)
		if err == nil && !there {
			err = ErrDone
		}
		if err == nil && l.box.shares() {
			err = l.box.others.release(tx.Tx, l)
		}
		if lost = err == ErrDone; err != nil {
			return err
		}
		if err := remove(tx.Tx, key, size); err != nil {
			return err
		}
		tx.totals.Waiting--
		tx.totals.WaitingBytes -= size
		if act == nil {
			return nil
		}
		return act(tx)
	})
	if err == nil || lost {
		l.drop()
	}
	return err
}

// GiveBack lets Next hand the letter out again, if it was not acknowledged.
func (l *Letter) GiveBack() {
	if l != nil && l.box != nil && l.drop() && l.box.shares() {
		l.box.others.free()
	}
}

// drop takes the letter out of its hand.
func (l *Letter) drop() bool {
	was := l.box.queue.leave(l.arrival)
	if was {
		l.box.queue.arrived.ring("")
	}
	return was
}
