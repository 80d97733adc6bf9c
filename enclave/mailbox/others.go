package mailbox

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/persist"
)

// Boxes in several processes can share a store. Its transactions decide which letters are taken, and in which order. This file has what a Box
// learns of the others beside that: whether posts and letters have come for those who wait here, and which letters from Next are in whose hand.
//
// A letter in hand has a claim in the store. Nobody else hands it out then, nor a later one of its sender on that topic. Acknowledge needs the
// claim, in its transaction. So a Box that was taken for gone by mistake can do no harm: its letter goes to another one, and acts once.

const (
	lookEvery = time.Second // while somebody waits
	signEvery = 3           // looks between two signs of life, while letters are in hand
	goneAfter = 10          // looks without a new one, after which others get these letters
	leaveTime = 5 * time.Second
)

type boxID [16]byte

// claim says which Box has a letter in hand.
type claim struct {
	Box     []byte `cbor:"1,keyasint"`
	Arrival uint64 `cbor:"2,keyasint"`
}

// others is what a Box knows of those that share its store. One goroutine looks at the store for all who wait, and runs only while somebody does
// or a letter is in hand.
type others struct {
	box  *Box
	me   boxID
	life atomic.Uint64 // counts signs of life
	seen atomic.Bool   // the others know this Box: it has letters in hand, or had some
	back chan struct{} // a letter was given back
	held atomic.Bool   // Next has passed over a letter that another Box has in hand. That one may be gone

	shared atomic.Bool // the store is in a Table
	silent atomic.Bool // the store has not answered the last letter

	running sync.WaitGroup
	mu      sync.Mutex
	awake   bool // guarded by mu

	// The rest belongs to the goroutine.
	version uint64 // of the store, at the last look; 0 if that has failed
	looks   int
	signs   map[boxID]*sign
}

// sign is the last sign of life of another Box.
type sign struct {
	life   uint64
	missed int // looks since. They count, and not the time: a Box that was cut off takes nobody for gone
}

func newOthers(b *Box) *others {
	o := &others{box: b, back: make(chan struct{}, 1), signs: map[boxID]*sign{}}
	_, _ = rand.Read(o.me[:]) // never fails
	o.shared.Store(b.cfg.Store.Shared())
	return o
}

// shares reports whether other Boxes can have the store. A store can move into a Table while callers wait here.
func (b *Box) shares() bool {
	if !b.cfg.Store.Shared() {
		return false
	}
	if !b.others.shared.Swap(true) {
		b.others.attend()
	}
	return true
}

// Keys in the store: those of claims end like the key of the order that the letter is in.
func (b *Box) claimKey(l *Letter) []byte {
	return b.key([]byte("hand/"), b.order.Key(l.Sender, l.Topic)[len(b.cfg.Prefix):])
}

func (b *Box) boxKey(id []byte) []byte { return b.key([]byte("box/"), id) }

// attend starts the goroutine, unless it runs. Callers begin to listen before.
func (o *others) attend() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.awake && !o.box.closed() {
		o.awake = true
		o.running.Go(o.run)
	}
}

// wait waits for the end of the goroutine, once the Box is closed.
func (o *others) wait() {
	o.mu.Lock()
	o.awake = true // nobody begins it any more
	o.mu.Unlock()
	o.running.Wait()
}

func (o *others) run() {
	ticks := time.NewTicker(lookEvery)
	defer ticks.Stop()
	for {
		select {
		case <-o.box.life.Done():
			o.leave()
			return
		case <-o.back:
			o.report(o.box.life)
		case <-ticks.C:
			if o.rests() {
				return
			}
			o.look(o.box.life)
		}
	}
}

// free has the others told that a letter is in no hand any more.
func (o *others) free() {
	select {
	case o.back <- struct{}{}:
	default: // they are about to be told
	}
	o.attend()
}

// rests reports whether nobody needs the goroutine any more.
func (o *others) rests() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	b := o.box
	o.awake = o.seen.Load() || o.held.Load() || len(o.back) > 0 || b.posts.heard() || b.queue.arrived.heard()
	return !o.awake
}

// look wakes callers for whom another Box has done something.
func (o *others) look(ctx context.Context) {
	b := o.box
	var posted []string
	var gone []boxID
	version := uint64(0)
	err := b.cfg.Store.View(ctx, func(tx *persist.Tx) (err error) {
		version = tx.Version()
		for key, last := range b.posts.awaited(version != o.version) {
			var box outbox
			if _, err := get(tx, []byte(key), &box); err != nil {
				return err
			}
			if box.Last != last {
				posted = append(posted, key)
			}
		}
		if o.held.Load() { // whether or not somebody waits now: they may all be busy
			gone, err = o.missing(tx)
		}
		return err
	})
	if err != nil { // callers learn of that when they ask the store themselves
		o.version = 0
		return
	}
	for _, key := range posted {
		b.posts.ring(key)
	}
	if len(gone) > 0 {
		o.forget(ctx, gone)
	}
	if version != o.version || len(gone) > 0 {
		b.queue.arrived.ring("")
	}
	o.version = version
	if o.looks++; o.looks%signEvery == 0 && o.seen.Load() {
		o.report(ctx)
	}
}

// missing returns the Boxes that have given no sign of life for long.
func (o *others) missing(tx *persist.Tx) (gone []boxID, err error) {
	prefix := o.box.boxKey(nil)
	there := map[boxID]*sign{}
	for key, raw := range tx.Prefix(prefix) {
		if len(key) != len(prefix)+len(boxID{}) || len(raw) != 8 {
			return nil, errors.New("mailbox: the store contains an invalid heartbeat record")
		}
		id, life := boxID(key[len(prefix):]), binary.BigEndian.Uint64(raw)
		if id == o.me {
			continue
		}
		s := o.signs[id]
		if s == nil || s.life != life {
			s = &sign{life: life}
		} else if s.missed++; s.missed >= goneAfter {
			gone = append(gone, id)
		}
		there[id] = s
	}
	o.signs = there
	o.held.Store(len(there) > 0)
	return gone, nil
}

// forget frees the letters of Boxes that are gone, unless they have given a sign of life since.
func (o *others) forget(ctx context.Context, gone []boxID) {
	_ = o.box.cfg.Store.Update(ctx, func(tx *persist.Tx) error { // the next look does it again
		for _, id := range gone {
			key := o.box.boxKey(id[:])
			raw, ok, err := tx.Get(key)
			if err != nil {
				return err
			}
			if ok && binary.BigEndian.Uint64(raw) == o.signs[id].life {
				if err := tx.Delete(key); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// taken reports whether another Box that is there has a letter of the same sender and topic in hand.
func (o *others) taken(tx *persist.Tx, l *Letter) (bool, error) {
	var c claim
	known, err := get(tx, o.box.claimKey(l), &c)
	if err != nil || !known || string(c.Box) == string(o.me[:]) {
		return false, err
	}
	there, err := tx.Has(o.box.boxKey(c.Box))
	if there {
		o.held.Store(true)
	}
	return there, err
}

// claim gets a letter that waits, unless another Box was first.
func (o *others) claim(ctx context.Context, l *Letter) (mine bool, err error) {
	b := o.box
	err = b.cfg.Store.Update(ctx, func(tx *persist.Tx) error {
		mine = false
		there, err := tx.Has(b.waitKey(l.arrival))
		if err != nil || !there {
			return err
		}
		if taken, err := o.taken(tx, l); err != nil || taken {
			return err
		}
		o.seen.Store(true)
		o.attend()      // the goroutine may have ended while this transaction waited
		if b.closed() { // else leave waits for this transaction
			return ErrClosed
		}
		mine = true
		return errors.Join(put(tx, b.claimKey(l), &claim{o.me[:], l.arrival}), o.live(tx))
	})
	l.claimed = true
	return mine && err == nil, err
}

// release ends the claim to a letter, in the transaction that acts on it. Without the claim it is ErrDone.
func (o *others) release(tx *persist.Tx, l *Letter) error {
	if !l.claimed { // it was handed out before the store moved into the Table
		taken, err := o.taken(tx, l)
		if taken {
			err = ErrDone
		}
		return err
	}
	var c claim
	key := o.box.claimKey(l)
	if _, err := get(tx, key, &c); err != nil {
		return err
	}
	if string(c.Box) != string(o.me[:]) || c.Arrival != l.arrival {
		return ErrDone
	}
	return tx.Delete(key)
}

// live gives a sign of life.
func (o *others) live(tx *persist.Tx) error {
	return tx.Put(o.box.boxKey(o.me[:]), number(o.life.Add(1)))
}

// report tells the others which letters are in hand here.
func (o *others) report(ctx context.Context) {
	b, holds := o.box, false
	err := b.cfg.Store.Update(ctx, func(tx *persist.Tx) error {
		holds = false
		for key, raw := range tx.Prefix(b.key([]byte("hand/"))) {
			var c claim
			if err := decode(raw, &c); err != nil {
				return err
			}
			switch {
			case string(c.Box) != string(o.me[:]):
			case b.queue.has(c.Arrival):
				holds = true
			default:
				if err := tx.Delete(key); err != nil {
					return err
				}
			}
		}
		if holds {
			return o.live(tx)
		}
		o.seen.Store(false) // claim sets it again, in a transaction behind this one
		return tx.Delete(b.boxKey(o.me[:]))
	})
	if err != nil {
		o.seen.Store(true)
	}
}

// leave gives all letters back at the end. If that fails, the others notice it a little later.
func (o *others) leave() {
	o.box.queue.empty()
	if !o.seen.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), leaveTime)
	defer cancel()
	o.report(ctx)
}

// silent reports whether the store does not answer this Box. That may pass, and other Boxes may get answers.
func (b *Box) silent(err error) bool {
	if _, own := errors.AsType[appError](err); own || !b.shares() {
		return false
	}
	for _, lasting := range []error{persist.ErrTooLarge, persist.ErrCorrupt, persist.ErrReadOnly} {
		if errors.Is(err, lasting) {
			return false
		}
	}
	return true
}

// unavailable is ErrUnavailable for a reason. The log has the first of several.
func (b *Box) unavailable(ctx context.Context, why error) error {
	if !b.others.silent.Swap(true) {
		b.cfg.Logger.WarnContext(ctx, "the store is unavailable, so messages must go to other instances", "error", why)
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, why)
}
