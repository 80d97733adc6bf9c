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
	"github.com/claviger/claviger/internal/register"
)

// Letter is a decrypted and complete message from an authenticated sender.
type Letter struct {
	mail.Heading
	Sender mail.SenderKey
	Body   []byte
	// Received is the time of arrival, by the enclave's clock.
	Received time.Time

	box     *Box   // nil unless Next returned the message
	arrival uint64 // its position in the queue
	size    int64  // of its stored contents; the app may have changed Body
	claimed bool   // this Box has reserved it in the store, against other Boxes that share the store; see peerWatcher
}

// storedLetter is the record of a queued message. Its contents are stored separately.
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

// ErrDone means that the message was already acknowledged or given back, that another Box of the same store has taken it over,
// or that it did not come from Next.
var ErrDone = errors.New("mailbox: the message is not currently being handled")

// queue tracks which queued messages are in flight: returned by Next, and not yet acknowledged or given back. It exists only in
// memory, so after a restart Next returns those messages again.
type queue struct {
	mu       sync.Mutex
	inFlight map[uint64]senderTopic // by arrival number; guarded by mu
	busy     map[senderTopic]bool   // the sequences that have a message in flight; guarded by mu
	arrived  notifier               // wakes callers of Next; uses only the empty name
}

// senderTopic identifies a sequence of messages, which must be processed in order.
type senderTopic struct {
	sender mail.SenderKey
	topic  string
}

// checkOut marks a message as in flight, and returns true. If a message of the same sequence is already in flight, it changes
// nothing and returns false.
func (q *queue) checkOut(arrival uint64, t senderTopic) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.busy[t] {
		return false
	}
	if q.busy == nil {
		q.busy = map[senderTopic]bool{}
		q.inFlight = map[uint64]senderTopic{}
	}
	q.busy[t] = true
	q.inFlight[arrival] = t
	return true
}

// release marks a message as no longer in flight, and reports whether it was in flight before.
func (q *queue) release(arrival uint64) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	t, ok := q.inFlight[arrival]
	delete(q.inFlight, arrival)
	delete(q.busy, t)
	return ok
}

// releaseAll marks all messages as no longer in flight.
func (q *queue) releaseAll() {
	q.mu.Lock()
	defer q.mu.Unlock()
	clear(q.inFlight)
	clear(q.busy)
}

func (q *queue) isInFlight(arrival uint64) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	_, ok := q.inFlight[arrival]
	return ok
}

// queueKey returns the store key of a queued message.
func (b *Box) queueKey(arrival uint64) []byte { return b.key([]byte("wait/"), encodeUint64(arrival)) }

// enqueue stores a message for Next.
func (tx *Tx) enqueue(l *Letter) error {
	t := &tx.totals
	limits := &tx.box.cfg.Limits
	size := int64(len(l.Body))
	if t.Waiting >= limits.Waiting || t.WaitingBytes+size > limits.WaitingBytes {
		return fmt.Errorf("%w for another message: %d are queued", ErrFull, t.Waiting)
	}
	t.Arrivals++
	t.Waiting++
	t.WaitingBytes += size
	tx.queued = true

	key := tx.box.queueKey(t.Arrivals)
	if err := putBody(tx.Tx, key, l.Body); err != nil {
		return err
	}
	return putRecord(tx.Tx, key, &storedLetter{
		Sender:   l.Sender.Bytes(),
		Topic:    l.Topic,
		Sequence: l.Sequence,
		ID:       wire.ID(l.ID),
		Previous: wire.ID(l.Previous),
		Envelope: l.Envelope,
		Received: l.Received.Unix(),
		Size:     size,
	})
}

// Next waits for a message on a topic that has neither Handle nor Stream, and returns it to exactly one caller. The messages of
// one sender on one topic are returned one at a time, in order. Other messages can be processed concurrently. A message stays
// in the store until Acknowledge, so Next returns it again after a restart.
//
// If several Boxes share the store, only one of them returns a given message. If that Box stops without Close, another one
// returns the message a few seconds later.
func (b *Box) Next(ctx context.Context) (*Letter, error) {
	for {
		notified, stop := b.queue.arrived.subscribe("")
		if b.isShared() {
			b.peers.ensureRunning()
		}
		l, err := b.claimNext(ctx)
		var retry <-chan time.Time
		if err != nil && b.shouldRetryNext(ctx, err) {
			// There may be messages, so try again after a pause. Ignore notifications until then, because claimNext sends one
			// itself when it gives a message back.
			err = nil
			retry = time.After(checkInterval)
			notified = nil
		}
		if l != nil || err != nil {
			stop()
			return l, err
		}

		select {
		case <-notified:
		case <-retry:
		case <-b.lifetime.Done():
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

// shouldRetryNext reports whether Next should wait and try again after err, instead of returning it.
func (b *Box) shouldRetryNext(ctx context.Context, err error) bool {
	if !b.isStoreOutage(err) {
		return false
	}
	return ctx.Err() == nil && !b.isClosed() && !errors.Is(err, persist.ErrClosed)
}

// claimNext reserves and returns the oldest message that is available, or nil if there is none.
func (b *Box) claimNext(ctx context.Context) (*Letter, error) {
	claim := b.stillQueued
	if b.isShared() {
		claim = b.peers.acquireClaim
	}
	for {
		l, err := b.checkOutOldest(ctx)
		if l == nil || err != nil {
			return l, err
		}
		mine, err := claim(ctx, l)
		switch {
		case mine:
			return l, nil
		case err != nil: // the claim may have been written despite the error
			l.GiveBack()
			return nil, err
		}
		l.releaseInFlight() // another caller got the message first
	}
}

// stillQueued reports whether a message is still in the store. Another caller may have acknowledged the message between the
// moment when checkOutOldest took its snapshot of the store and the moment when checkOutOldest checked the message out.
func (b *Box) stillQueued(ctx context.Context, l *Letter) (queued bool, err error) {
	ctx = register.Deferred(ctx) // checkOutOldest has just read the register
	err = b.cfg.Store.View(ctx, func(tx *persist.Tx) (err error) {
		queued, err = tx.Has(b.queueKey(l.arrival))
		return err
	})
	return queued, err
}

// checkOutOldest finds the oldest queued message whose sequence has no message in flight in any Box. It marks that message as
// in flight and returns it. It returns nil if there is none.
func (b *Box) checkOutOldest(ctx context.Context) (found *Letter, err error) {
	if b.isClosed() {
		return nil, ErrClosed
	}
	prefix := b.key([]byte("wait/"))
	// Once a message is skipped, the later messages of its sequence are skipped too, even if it is given back during the scan.
	blocked := map[senderTopic]bool{}
	err = b.cfg.Store.View(ctx, func(tx *persist.Tx) error {
		for key := range tx.Keys(prefix) {
			const arrivalSize = 8
			if len(key) != len(prefix)+arrivalSize { // a longer key holds a part of a message's contents
				continue
			}
			arrival := binary.BigEndian.Uint64(key[len(prefix):])
			l, err := b.loadQueued(tx, key, arrival)
			if err != nil {
				return err
			}
			t := senderTopic{l.Sender, l.Topic}
			if blocked[t] {
				continue
			}

			claimed := false
			if b.isShared() {
				claimed, err = b.peers.claimedByPeer(tx, l)
				if err != nil {
					return err
				}
			}
			if claimed || !b.queue.checkOut(arrival, t) {
				blocked[t] = true
				continue
			}

			l.Body, err = getBody(tx, key, l.size)
			if err != nil {
				b.queue.release(arrival)
				return err
			}
			found = l
			return nil
		}
		return nil
	})
	return found, err
}

// loadQueued returns a queued message without its Body.
func (b *Box) loadQueued(tx *persist.Tx, key []byte, arrival uint64) (*Letter, error) {
	var s storedLetter
	if _, err := getRecord(tx, key, &s); err != nil {
		return nil, err
	}
	sender, err := mail.ParseSenderKey(s.Sender)
	if err != nil {
		return nil, err
	}
	l := &Letter{
		Heading: mail.Heading{
			Envelope: s.Envelope,
			Topic:    s.Topic,
			Sequence: s.Sequence,
			ID:       mail.LetterID(s.ID),
			Previous: mail.LetterID(s.Previous),
		},
		Sender:   sender,
		Received: time.Unix(s.Received, 0),
		box:      b,
		arrival:  arrival,
		size:     s.Size,
	}
	return l, nil
}

// Acknowledge removes a message from the inbox, and calls act in the same transaction. act may be nil. After an error, nothing
// has changed and the caller still holds the message.
//
// If several Boxes share the store, act runs again when another Box commits first, and two errors are special. After ErrDone,
// another Box has taken over the message, and nothing has changed here. After persist.ErrOutcome, the result is unknown: call
// GiveBack, and Next returns the message again if it is still queued.
func (l *Letter) Acknowledge(ctx context.Context, act func(tx *Tx) error) error {
	if l == nil || l.box == nil || !l.box.queue.isInFlight(l.arrival) {
		return ErrDone
	}
	lost := false // the message is gone, or belongs to another Box
	err := l.box.Update(ctx, func(tx *Tx) error {
		key := l.box.queueKey(l.arrival)
		err := l.endClaim(tx, key)
		lost = err == ErrDone
		if err != nil {
			return err
		}

		if err := deleteWithBody(tx.Tx, key, l.size); err != nil {
			return err
		}
		tx.totals.Waiting--
		tx.totals.WaitingBytes -= l.size
		if act == nil {
			return nil
		}
		return act(tx)
	})
	if err == nil || lost {
		l.releaseInFlight()
	}
	return err
}

// endClaim checks that the message is still queued under key and, in a shared store, deletes this Box's claim on it. It returns
// ErrDone if the message is gone or belongs to another Box.
func (l *Letter) endClaim(tx *Tx, key []byte) error {
	queued, err := tx.Has(key)
	if err != nil {
		return err
	}
	if !queued {
		return ErrDone
	}
	if !l.box.isShared() {
		return nil
	}
	return l.box.peers.releaseClaim(tx.Tx, l)
}

// GiveBack lets Next return the message again, unless it has been acknowledged.
func (l *Letter) GiveBack() {
	if l == nil || l.box == nil {
		return
	}
	wasInFlight := l.releaseInFlight()
	if wasInFlight && l.box.isShared() {
		l.box.peers.notifyGivenBack()
	}
}

// releaseInFlight marks the message as no longer in flight, and wakes the callers of Next. It reports whether the message was in
// flight.
func (l *Letter) releaseInFlight() bool {
	wasInFlight := l.box.queue.release(l.arrival)
	if wasInFlight {
		l.box.queue.arrived.notify("")
	}
	return wasInFlight
}
