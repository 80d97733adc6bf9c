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
	"github.com/claviger/claviger/internal/register"
)

// Boxes in several processes can share a store. The store's transactions decide which messages are accepted, and in which order.
// This file covers what else a Box needs to know about its peers: whether they have added posts (outgoing messages) or queued
// messages that local callers wait for, and which queued messages they have in flight (returned by Next, and not yet
// acknowledged).
//
// A message in flight has a claim in the store. While the claim's Box is alive, no other Box returns that message from Next, or a
// later one from the same sender on that topic. Acknowledge checks the claim in its transaction. So it is safe to declare a Box
// dead by mistake: its message goes to another Box, and still takes effect only once.

const (
	checkInterval      = time.Second     // between two checks of the store, while the watcher runs
	checksPerHeartbeat = 3               // checks between two heartbeats, while messages are in flight
	maxMissedChecks    = 10              // checks without a new heartbeat, after which a Box's messages go to its peers
	shutdownTimeout    = 5 * time.Second // for releasing the claims at Close
)

type boxID [16]byte

// claim records which Box has a message in flight.
type claim struct {
	Box     []byte `cbor:"1,keyasint"`
	Arrival uint64 `cbor:"2,keyasint"`
}

// peerWatcher tracks the other Boxes that share the store. One goroutine polls the store on behalf of all waiting callers. It
// runs only while a caller waits or a message is in flight.
type peerWatcher struct {
	box            *Box
	self           boxID
	heartbeatCount atomic.Uint64 // number of heartbeats that this Box has written
	registered     atomic.Bool   // the store may hold a heartbeat and claims of this Box
	givenBack      chan struct{} // signals that a message was given back
	blockedByPeer  atomic.Bool   // Next has skipped a message that a peer has claimed, so that peer's heartbeat must be watched

	shared       atomic.Bool // the store is in a persist.Table
	outageLogged atomic.Bool // the store is unavailable, and that has been logged

	running sync.WaitGroup
	mu      sync.Mutex
	started bool // the goroutine is running, or must not be started again; guarded by mu

	// Only the goroutine uses the remaining fields.
	version    uint64 // the store's version at the last check, or 0 if that check failed
	checks     int    // number of successful checks
	heartbeats map[boxID]*heartbeat
}

// heartbeat is the last heartbeat that was seen from a peer.
type heartbeat struct {
	count uint64
	// missed is the number of checks since count last changed. Counting checks instead of time means that a Box that was itself
	// cut off from the store does not declare its peers dead.
	missed int
}

func newPeerWatcher(b *Box) *peerWatcher {
	w := &peerWatcher{box: b, givenBack: make(chan struct{}, 1), heartbeats: map[boxID]*heartbeat{}}
	_, _ = rand.Read(w.self[:]) // never fails
	w.shared.Store(b.cfg.Store.Shared())
	return w
}

// isShared reports whether other Boxes can use the store. A store can be migrated into a persist.Table while callers wait, so
// isShared starts the watcher when it first sees that change.
func (b *Box) isShared() bool {
	if !b.cfg.Store.Shared() {
		return false
	}
	if !b.peers.shared.Swap(true) {
		b.peers.ensureRunning()
	}
	return true
}

// claimKey returns the key of the claim for a message's sender and topic. It ends with the key under which mail.Order stores the
// state of that sender and topic, without the Box's prefix.
func (b *Box) claimKey(l *Letter) []byte {
	return b.key([]byte("hand/"), b.order.Key(l.Sender, l.Topic)[len(b.cfg.Prefix):])
}

func (b *Box) heartbeatKey(id []byte) []byte { return b.key([]byte("box/"), id) }

// ensureRunning starts the goroutine, unless it is running. A caller that will wait must subscribe first, so that stopIfIdle
// sees it.
func (w *peerWatcher) ensureRunning() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.started && !w.box.isClosed() {
		w.started = true
		w.running.Go(w.run)
	}
}

// waitStopped waits for the goroutine to exit. The Box must be closed.
func (w *peerWatcher) waitStopped() {
	w.mu.Lock()
	w.started = true // keeps ensureRunning from starting it again
	w.mu.Unlock()
	w.running.Wait()
}

func (w *peerWatcher) run() {
	ticks := time.NewTicker(checkInterval)
	defer ticks.Stop()
	for {
		select {
		case <-w.box.lifetime.Done():
			w.releaseAllClaims()
			return
		case <-w.givenBack:
			w.syncClaims(w.box.lifetime)
		case <-ticks.C:
			if w.stopIfIdle() {
				return
			}
			w.checkStore(w.box.lifetime)
		}
	}
}

// notifyGivenBack makes the goroutine delete the claim of a message that was given back, so that peers can take the message.
func (w *peerWatcher) notifyGivenBack() {
	select {
	case w.givenBack <- struct{}{}:
	default: // a signal is already pending
	}
	w.ensureRunning()
}

// stopIfIdle reports whether the goroutine is no longer needed. If so, it marks the goroutine as stopped, and the caller must exit.
func (w *peerWatcher) stopIfIdle() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	isNeeded := w.hasClaimWork() || w.box.postWaiters.hasWaiters() || w.box.queue.arrived.hasWaiters()
	w.started = isNeeded
	return !isNeeded
}

// hasClaimWork reports whether this Box has claims to renew or to delete, or is blocked by the claim of a peer.
func (w *peerWatcher) hasClaimWork() bool {
	return w.registered.Load() || w.blockedByPeer.Load() || len(w.givenBack) > 0
}

// checkStore wakes the callers for which a peer may have added a post or a message. It also removes dead peers, and periodically
// writes this Box's heartbeat.
func (w *peerWatcher) checkStore(ctx context.Context) {
	b := w.box
	var posted []string // keys of the outboxes whose last post has changed
	var dead []boxID
	version := uint64(0)
	err := b.cfg.Store.View(ctx, func(tx *persist.Tx) (err error) {
		version = tx.Version()
		storeChanged := version != w.version
		for key, lastKnown := range b.postWaiters.awaitedPosts(storeChanged) {
			var stored outbox
			if _, err := getRecord(tx, []byte(key), &stored); err != nil {
				return err
			}
			if stored.Last != lastKnown {
				posted = append(posted, key)
			}
		}
		if w.blockedByPeer.Load() { // even if no caller waits in Next now, because they may all be busy
			dead, err = w.findDeadPeers(tx)
		}
		return err
	})
	if err != nil { // callers see the error when they read the store themselves
		w.version = 0
		return
	}

	for _, key := range posted {
		b.postWaiters.notify(key)
	}
	if len(dead) > 0 {
		w.removeDeadPeers(ctx, dead)
	}
	if version != w.version || len(dead) > 0 {
		b.queue.arrived.notify("")
	}
	w.version = version

	w.checks++
	if w.checks%checksPerHeartbeat == 0 && w.registered.Load() {
		w.syncClaims(ctx)
	}
}

// findDeadPeers reads the peers' heartbeats, and returns the peers whose heartbeat has not changed for maxMissedChecks checks.
// It updates w.heartbeats, and leaves w.blockedByPeer set only if a peer still has a heartbeat record.
func (w *peerWatcher) findDeadPeers(tx *persist.Tx) (dead []boxID, err error) {
	prefix := w.box.heartbeatKey(nil)
	current := map[boxID]*heartbeat{}
	for key, raw := range tx.Prefix(prefix) {
		if len(key) != len(prefix)+len(boxID{}) || len(raw) != 8 { // the value is a 64-bit counter
			return nil, errors.New("mailbox: the store contains an invalid heartbeat record")
		}
		id := boxID(key[len(prefix):])
		if id == w.self {
			continue
		}
		count := binary.BigEndian.Uint64(raw)
		last := w.heartbeats[id]
		if last == nil || last.count != count {
			current[id] = &heartbeat{count: count}
			continue
		}
		last.missed++
		if last.missed >= maxMissedChecks {
			dead = append(dead, id)
		}
		current[id] = last
	}
	w.heartbeats = current
	w.blockedByPeer.Store(len(current) > 0)
	return dead, nil
}

// removeDeadPeers deletes the heartbeat records of dead peers, which invalidates their claims. It spares a peer that has written a
// new heartbeat in the meantime.
func (w *peerWatcher) removeDeadPeers(ctx context.Context, dead []boxID) {
	_ = w.box.cfg.Store.Update(ctx, func(tx *persist.Tx) error { // after an error, the next check tries again
		for _, id := range dead {
			key := w.box.heartbeatKey(id[:])
			raw, ok, err := tx.Get(key)
			if err != nil {
				return err
			}
			if ok && binary.BigEndian.Uint64(raw) == w.heartbeats[id].count {
				if err := tx.Delete(key); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// claimedByPeer reports whether a live peer has claimed a message with the same sender and topic as l. If so, it also sets
// w.blockedByPeer, so that the peer's heartbeat is watched.
func (w *peerWatcher) claimedByPeer(tx *persist.Tx, l *Letter) (bool, error) {
	var c claim
	found, err := getRecord(tx, w.box.claimKey(l), &c)
	if err != nil || !found || string(c.Box) == string(w.self[:]) {
		return false, err
	}
	alive, err := tx.Has(w.box.heartbeatKey(c.Box))
	if alive {
		w.blockedByPeer.Store(true)
	}
	return alive, err
}

// acquireClaim claims a queued message for this Box. It returns false if the message is gone, or a peer has claimed it first.
func (w *peerWatcher) acquireClaim(ctx context.Context, l *Letter) (mine bool, err error) {
	b := w.box
	err = b.cfg.Store.Update(ctx, func(tx *persist.Tx) error {
		mine = false
		queued, err := tx.Has(b.queueKey(l.arrival))
		if err != nil || !queued {
			return err
		}
		if taken, err := w.claimedByPeer(tx, l); err != nil || taken {
			return err
		}
		w.registered.Store(true)
		w.ensureRunning() // the goroutine may have exited while this transaction waited
		// If the Box is closed after this check, releaseAllClaims waits for this transaction, and then deletes the claim.
		if b.isClosed() {
			return ErrClosed
		}
		mine = true
		return errors.Join(putRecord(tx, b.claimKey(l), &claim{w.self[:], l.arrival}), w.writeHeartbeat(tx))
	})
	// From now on releaseClaim must check the claim. If the claim has failed, Next does not return l, so the flag is not read.
	l.claimed = true
	return mine && err == nil, err
}

// releaseClaim deletes this Box's claim on a message, in the transaction that acknowledges it. It returns ErrDone if this Box no
// longer has the claim.
func (w *peerWatcher) releaseClaim(tx *persist.Tx, l *Letter) error {
	if !l.claimed { // Next returned the message before the store was migrated into a persist.Table
		claimed, err := w.claimedByPeer(tx, l)
		if claimed {
			return ErrDone
		}
		return err
	}
	var c claim
	key := w.box.claimKey(l)
	if _, err := getRecord(tx, key, &c); err != nil {
		return err
	}
	if string(c.Box) != string(w.self[:]) || c.Arrival != l.arrival {
		return ErrDone
	}
	return tx.Delete(key)
}

// writeHeartbeat increments this Box's heartbeat counter in the store.
func (w *peerWatcher) writeHeartbeat(tx *persist.Tx) error {
	return tx.Put(w.box.heartbeatKey(w.self[:]), encodeUint64(w.heartbeatCount.Add(1)))
}

// syncClaims deletes this Box's claims on messages that are no longer in flight. If any claims remain, it writes a heartbeat.
// Otherwise it deletes the heartbeat record.
func (w *peerWatcher) syncClaims(ctx context.Context) {
	b := w.box
	err := b.cfg.Store.Update(ctx, func(tx *persist.Tx) error {
		hasClaims := false
		for key, raw := range tx.Prefix(b.key([]byte("hand/"))) {
			var c claim
			if err := decodeRecord(raw, &c); err != nil {
				return err
			}
			if string(c.Box) != string(w.self[:]) {
				continue
			}
			if b.queue.isInFlight(c.Arrival) {
				hasClaims = true
				continue
			}
			if err := tx.Delete(key); err != nil {
				return err
			}
		}
		if hasClaims {
			return w.writeHeartbeat(tx)
		}
		w.registered.Store(false) // acquireClaim sets it again, in a later transaction
		return tx.Delete(b.heartbeatKey(w.self[:]))
	})
	if err != nil {
		w.registered.Store(true) // the heartbeat and the claims may still be in the store
	}
}

// releaseAllClaims gives back all messages when the Box is closed. If that fails, the peers notice the missing heartbeats a little
// later.
func (w *peerWatcher) releaseAllClaims() {
	w.box.queue.releaseAll()
	if !w.registered.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	w.syncClaims(ctx)
}

// isStoreOutage reports whether err means that this Box cannot reach a shared store, or the register of a store in files. Such an error may be temporary, and other
// Boxes may still reach the store.
func (b *Box) isStoreOutage(err error) bool {
	if _, fromApp := errors.AsType[appError](err); fromApp {
		return false
	}
	if !b.isShared() {
		return errors.Is(err, register.ErrUnchecked)
	}
	for _, permanent := range []error{persist.ErrTooLarge, persist.ErrCorrupt, persist.ErrReadOnly} {
		if errors.Is(err, permanent) {
			return false
		}
	}
	return true
}

// reportUnavailable wraps cause in ErrUnavailable. It logs only the first error of an outage.
func (b *Box) reportUnavailable(ctx context.Context, cause error) error {
	if !b.peers.outageLogged.Swap(true) {
		b.cfg.Logger.WarnContext(ctx, "the store is unavailable, so messages must go to other instances", "error", cause)
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, cause)
}
