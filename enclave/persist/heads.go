package persist

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/batch"
	"github.com/claviger/claviger/internal/framing"
)

// Heads gives many stores in a Table rollback protection with a single register. It records the newest version of each
// store as an entry in one additional store, the heads store. Only the heads store's register advances when they
// commit. Concurrent commits share one Table commit and one register swap, and a single commit does not wait for
// others. If the Table's type is not comparable in Go, each commit takes two Table commits.
//
// A store starts with its own register, and migrates to Heads later. The migration removes that register permanently. A
// program that does not know Heads therefore refuses the store, and no other Table can hold a store of that name.
type Heads struct {
	store      *Map
	prefix     string
	mayMigrate func() bool
	steps      batch.Group[headStep, error]

	// Only commitSteps uses these fields, and it never runs concurrently.
	last          lastCommit
	version       uint64    // of the store after that commit
	otherWriterAt time.Time // when a commit of another writer was last seen

	courier  func() Courier // nil if this process commits all its steps itself; see HandOver
	forwards batch.Group[forwardedStep, byte]
}

const (
	maxStepsPerCommit = 256      // of one commit
	maxJointBytes     = 64 << 10 // largest version that is written together with its entry; larger ones are written first
)

// NewHeads returns Heads that keeps its entries in store, under keys with the given prefix. The store must have a
// Register, and its Table must be a Joint. Stores migrate while may returns true, which it should once all programs
// that use them support Heads.
func NewHeads(store *Map, prefix string, may func() bool) (*Heads, error) {
	if store.table() == nil || store.readOnly {
		return nil, fmt.Errorf("%w: the heads store must be writable and in a Table", ErrOptions)
	}
	if store.register == nil {
		return nil, fmt.Errorf("%w: the heads store needs a Register, or the host could roll back all stores", ErrOptions)
	}
	if _, ok := store.table().table.(Joint); !ok {
		return nil, fmt.Errorf("%w: the heads store needs a Table that implements Joint", ErrOptions)
	}
	h := &Heads{store: store, prefix: prefix, mayMigrate: may}
	h.steps.Do, h.steps.Most, h.steps.Width = h.commitSteps, maxStepsPerCommit, 1
	return h, nil
}

// Register returns the register for a store in the same Table. It uses own until the store has migrated. If own is not
// a RemovableRegister, it is returned unchanged.
//
// After the migration own no longer exists, so signers accept an earlier state of the store in a separate register.
// That register is specific to the version that they replace, so their approval lapses with the next commit. The
// function accepted returns it for a version's id, and is called only when needed. It is nil if nobody can accept a
// state.
func (h *Heads) Register(name string, own Register, accepted func(newest [32]byte) Register) Register {
	r, ok := own.(RemovableRegister)
	if !ok {
		return own
	}
	return &headsRegister{heads: h, key: []byte(h.prefix + name), own: r, accepted: accepted}
}

// headEntry says which version of a store is the newest.
type headEntry struct {
	state   byte
	version uint64
	digest  [32]byte
	lead    uint64 // the value of leadOf when the entry was written
}

// leadOf returns how far the heads store's register is ahead of that store's version. Only accepting a backup changes
// the lead, and raises it by more than the number of lost versions.
func leadOf(tx *Tx) uint64 { return tx.base.registered - tx.base.version }

// nextEntry returns the entry for the next version. After the heads store was restored from a backup, it skips every number
// that a lost version may have had, as a register does. Otherwise a lost version, or a transaction that began on one,
// would be accepted as the next.
func (e headEntry) nextEntry(tx *Tx, digest [32]byte) headEntry {
	lost := int64(leadOf(tx) - e.lead) // negative if a recovered cluster has lost entries
	return headEntry{entryActive, e.version + 1 + uint64(max(lost, -lost)), digest, leadOf(tx)}
}

// versionID identifies the version. A state that is accepted again gets a different id.
func (e *headEntry) versionID() [32]byte {
	return sha256.Sum256(framing.Fields("claviger/persist/newest/v1", binary.BigEndian.AppendUint64(nil, e.version), e.digest[:]))
}

const (
	entryAbsent    = 0
	entryMigrating = 1 // takes effect once the store's own register has been removed
	entryActive    = 2

	entrySize = 1 + 8 + 32 // plus 8 if the lead is not 0
)

func (e *headEntry) encode() []byte {
	b := append(binary.BigEndian.AppendUint64([]byte{e.state}, e.version), e.digest[:]...)
	if e.lead != 0 {
		b = binary.BigEndian.AppendUint64(b, e.lead)
	}
	return b
}

func readEntry(tx *Tx, key []byte) (e headEntry, err error) {
	b, ok, err := tx.Get(key)
	if err != nil || !ok {
		return e, err
	}
	if (len(b) != entrySize && len(b) != entrySize+8) || (b[0] != entryMigrating && b[0] != entryActive) {
		return e, fmt.Errorf("%w: invalid entry of %d bytes in the heads store", ErrCorrupt, len(b))
	}
	e = headEntry{state: b[0], version: binary.BigEndian.Uint64(b[1:]), digest: [32]byte(b[9:])}
	if len(b) > entrySize {
		e.lead = binary.BigEndian.Uint64(b[entrySize:])
	}
	return e, nil
}

func (h *Heads) lookupEntry(ctx context.Context, key []byte) (e headEntry, err error) {
	ctx = Since(ctx, Instant{}) // a register read must return the current value
	err = h.store.View(ctx, func(tx *Tx) (err error) {
		e, err = readEntry(tx, key)
		return err
	})
	return e, h.wrapError(err)
}

// headsError is an error of the heads store. It says nothing about the store whose entry was requested.
type headsError struct{ error }

func (e headsError) Unwrap() error { return e.error }

func isHeadsError(err error) bool {
	_, is := errors.AsType[headsError](err)
	return is
}

// wrapError marks err as a failure of the heads store, as opposed to the store with the data.
func (h *Heads) wrapError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("persist: the store %q, which tracks the newest versions of the other stores: %w", h.store.name, headsError{err})
}

// headStep is one update of an entry: it records a version as a store's newest, and writes it to the Table if necessary.
type headStep struct {
	key          []byte
	version      uint64
	digest       [32]byte
	jointCommit  *StoreCommit // nil if the version is already in the Table
	migratesFrom *headEntry   // only for a migration: the entry as it was before the store's own register was read
	requestedAt  time.Time
}

// errNeedsRefresh means that a step cannot be decided on this process's cached state.
var errNeedsRefresh = errors.New("persist: the cached state must be refreshed")

// commitLocally commits steps in this process, and returns the outcome of each.
func (h *Heads) commitLocally(ctx context.Context, steps ...headStep) ([]error, error) {
	for i := range steps {
		steps[i].requestedAt = time.Now()
	}
	return h.steps.Call(ctx, steps...)
}

// commitSteps commits a batch of steps. The first attempt uses this process's cached state, unless it has to wait for the
// table lock.
func (h *Heads) commitSteps(ctx context.Context, steps []headStep) ([]error, error) {
	out := make([]error, len(steps))
	busy := h.isBusy(steps[0].requestedAt)
	for try := 0; ; try++ {
		tx, refreshed, err := h.beginAttempt(ctx, try > 0, busy)
		if err == nil {
			began := time.Now()
			err = tx.runAndCommit(ctx, func(tx *Tx) error { return h.applySteps(tx, steps, out, refreshed) })
			h.last = commitSince(began)
		}
		refused, others := errors.AsType[*Refused](err)
		switch {
		case err == nil:
			now, _ := h.store.currentVersion() // a store that has stopped still has a version
			h.version = now.version
			return out, nil
		case errors.Is(err, errNeedsRefresh), errors.Is(err, errLostRace) && !refreshed:
		case others:
			for i := range steps {
				if s := steps[i].jointCommit; s != nil && slices.Contains(refused.Stores, s.Store) {
					out[i] = refused
				}
			}
		case errors.Is(err, errLostRace) && try < maxTries:
			if err := h.store.table().backOff(ctx, try); err != nil {
				return nil, err
			}
		default:
			return nil, h.wrapError(err)
		}
	}
}

// applySteps applies the steps to a transaction, except those that the Table has refused.
func (h *Heads) applySteps(tx *Tx, steps []headStep, out []error, refreshed bool) error {
	for i := range steps {
		s := &steps[i]
		if _, late := out[i].(*Refused); late {
			continue
		}
		e, err := readEntry(tx, s.key)
		if err != nil {
			return err
		}
		out[i] = nil
		switch next := e.state != entryAbsent && e.version+1 == s.version; {
		case !next && !refreshed:
			return errNeedsRefresh
		case s.migratesFrom != nil && e != *s.migratesFrom:
			out[i] = fmt.Errorf("%w: the store is already migrating to the shared register", ErrConflict)
			continue
		case s.migratesFrom != nil:
			e = headEntry{entryMigrating, s.version, s.digest, leadOf(tx)}
		case next:
			if e = e.nextEntry(tx, s.digest); e.version != s.version { // the writer must read the new number, because its next version builds on it
				out[i] = fmt.Errorf("%w: version %d was renumbered to %d after a restore", ErrConflict, s.version, e.version)
			}
		case e.version == s.version && e.digest == s.digest:
			continue
		default:
			out[i] = fmt.Errorf("%w: the newest version is %d, so version %d cannot be committed", ErrConflict, e.version, s.version)
			continue
		}
		if err := tx.Put(s.key, e.encode()); err != nil {
			return err
		}
		if s.jointCommit != nil {
			tx.jointCommits = append(tx.jointCommits, *s.jointCommit)
		}
	}
	return nil
}

// isBusy reports whether steps arrive so fast that other hosts can commit only if the table lock is used.
func (h *Heads) isBusy(asked time.Time) bool {
	last := h.last
	if !h.store.table().hasWriteLock() {
		last.took /= 4 // a busy host then refreshes before each commit, so a single caller must not count as busy
	}
	return last.leavesNoGap(asked)
}

// beginAttempt starts the transaction for one attempt. A busy host takes the table lock, refreshes, and retains the lock, so
// that its next commits need no refresh. It retains the lock for as long as it has gone without seeing another writer,
// up to maxLockRetention. If all hosts are writing, they therefore alternate commit by commit.
func (h *Heads) beginAttempt(ctx context.Context, again, busy bool) (tx *Tx, refreshed bool, err error) {
	m := h.store
	if err := m.acquireWriteLock(ctx); err != nil {
		return nil, false, err
	}
	m.retained.releaseIfExpired()
	kept := m.retained.unlock != nil
	if refreshed = again || (busy && !kept); refreshed {
		tx, err = m.beginWithTableLock(ctx, true, func() (*Tx, error) {
			if _, err := m.refreshes.Call(ctx, true); err != nil {
				return nil, err
			}
			return m.startKnown(ctx)
		})
	} else {
		if err = m.queue.awaitAll(ctx); err == nil {
			tx, err = m.startKnown(ctx)
		}
		if err != nil {
			m.releaseWriteLocks(nil)
		}
	}
	if err != nil {
		return nil, refreshed, err
	}
	if tx.base.version != h.version {
		h.version, h.otherWriterAt = tx.base.version, time.Now()
	} else if busy && !kept && m.table().hasWriteLock() { // a retained lock is not extended
		tx.retainTableLock(min(time.Since(h.otherWriterAt), maxLockRetention))
	}
	return tx, refreshed, nil
}

// headsRegister is the Register of one store under Heads. The store's own register is authoritative until it is removed.
type headsRegister struct {
	heads           *Heads
	key             []byte
	own             RemovableRegister
	accepted        func(newest [32]byte) Register
	newest          atomic.Pointer[headEntry] // the entry that was last read; nil while own is authoritative
	migrationFailed atomic.Bool               // own could not be removed; the next Open tries again
	lastReading     atomic.Pointer[registerReading]
}

func (r *headsRegister) isMigrated() bool { return r.newest.Load() != nil }

// registerReading is a value of the store's own register, with the entry that was read just before it.
type registerReading struct {
	entry   headEntry
	version uint64
	digest  [32]byte
}

var (
	_ Prover   = (*headsRegister)(nil)
	_ Acceptor = (*headsRegister)(nil)

	_ RemovableRegister = (*headsRegister)(nil)
)

// entryElsewhere stands in for a store whose register was removed but that has no entry here. No state matches it.
var entryElsewhere = headEntry{version: 1 << 62, digest: sha256.Sum256([]byte("claviger/persist/elsewhere/v1"))}

// orElsewhere returns the effective entry of a store whose own register was removed.
func (e headEntry) orElsewhere() headEntry {
	if e.state == entryAbsent {
		return entryElsewhere
	}
	return e
}

// Read implements Register. It reads the heads store first, because a cluster recovery may have brought back the
// store's own register.
func (r *headsRegister) Read(ctx context.Context) (uint64, [32]byte, error) {
	e, err := r.heads.lookupEntry(ctx, r.key)
	if err != nil {
		return 0, [32]byte{}, err
	}
	if e.state == entryActive {
		return r.answerFromEntry(e)
	}
	n, digest, err := r.own.Read(ctx)
	if err == nil && e.state == entryMigrating && (n < e.version || (n == e.version && digest != e.digest)) {
		return r.answerFromEntry(e) // a recovery has brought back an outdated value of own
	}
	if !errors.Is(err, ErrRemoved) {
		r.lastReading.Store(&registerReading{e, n, digest})
		return n, digest, err
	}
	if e, err = r.heads.lookupEntry(ctx, r.key); err != nil { // the store may have migrated since the first read
		return 0, [32]byte{}, err
	}
	return r.answerFromEntry(e.orElsewhere())
}

// answerFromEntry remembers e and returns it as the result of Read.
func (r *headsRegister) answerFromEntry(e headEntry) (uint64, [32]byte, error) {
	r.newest.Store(&e)
	if e.digest == removedDigest {
		return 0, [32]byte{}, ErrRemoved
	}
	return e.version, e.digest, nil
}

// removedDigest is what the entry of a removed register holds. No state has this digest.
var removedDigest = sha256.Sum256([]byte("claviger/persist/removed/v1"))

// Remove implements RemovableRegister for a store that has migrated to Heads.
func (r *headsRegister) Remove(ctx context.Context, version uint64, digest [32]byte) error {
	n, now, err := r.Read(ctx)
	switch {
	case err != nil:
		return err
	case !r.isMigrated():
		return fmt.Errorf("%w: the store still has a register of its own", ErrConflict)
	case n != version || now != digest:
		return fmt.Errorf("%w: version %d is the newest, not %d", ErrConflict, n, version)
	}
	err = r.submitStep(ctx, headStep{version: version + 1, digest: removedDigest})
	if _, _, now := r.Read(ctx); errors.Is(now, ErrRemoved) { // after a restore the step skips numbers, and reports a conflict
		return nil
	}
	return err
}

// Swap implements Register.
func (r *headsRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	if !r.isMigrated() {
		if err := r.own.Swap(ctx, version, digest); !errors.Is(err, ErrRemoved) {
			return err
		}
	}
	return r.submitStep(ctx, headStep{version: version, digest: digest})
}

func (r *headsRegister) submitStep(ctx context.Context, s headStep) error {
	s.key = r.key
	return r.heads.submitStep(ctx, s)
}

// commitJointly writes a version to the Table. If possible it updates the store's entry in the same commit, which confirms the
// version.
func (r *headsRegister) commitJointly(ctx context.Context, table Table, store string, c *Commit, v *version) (confirmed bool, err error) {
	size := 0
	for _, p := range c.Pages {
		size += len(p.Data)
	}
	if !r.isMigrated() || size > maxJointBytes || !reflect.ValueOf(table).Comparable() || r.heads.store.table().table != table {
		return false, table.Commit(ctx, store, c)
	}
	// This caller's cancellation must not abort the other steps of the batch.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tableTimeout)
	defer cancel()
	err = r.submitStep(ctx, headStep{version: v.registered, digest: v.digest, jointCommit: &StoreCommit{store, c}})
	return err == nil, err
}

// migrateToHeads replaces the store's own register with an entry for v, its newest version. It has no effect if another host
// commits meanwhile.
func (r *headsRegister) migrateToHeads(ctx context.Context, v *version) {
	seen := r.lastReading.Load()
	if r.isMigrated() || r.migrationFailed.Load() || v.registered == 0 || seen == nil || seen.version != v.registered || seen.digest != v.digest || !r.heads.mayMigrate() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, registerTimeout) // a caller that only wants to read is waiting
	defer cancel()
	err := r.submitStep(ctx, headStep{version: v.registered, digest: v.digest, migratesFrom: &seen.entry})
	if err == nil {
		// A host that writes a different entry must have read a later version from own. In that case this Remove fails.
		err = r.own.Remove(ctx, v.registered, v.digest)
	}
	if err == nil {
		r.newest.Store(&headEntry{state: entryMigrating, version: v.registered, digest: v.digest})
	}
	r.migrationFailed.Store(err != nil && !errors.Is(err, ErrConflict))
}

// Receipt implements Prover. The heads have a receipt of their own.
func (r *headsRegister) Receipt() []byte {
	if p, ok := r.own.(Prover); ok && !r.isMigrated() {
		return p.Receipt()
	}
	return nil
}

// Prove implements Prover.
func (r *headsRegister) Prove(ctx context.Context, receipt []byte) error {
	if p, ok := r.own.(Prover); ok {
		return p.Prove(ctx, receipt)
	}
	return ErrUnconfirmed
}

// HowToAccept implements Acceptor.
func (r *headsRegister) HowToAccept(state [32]byte) string {
	of := Register(r.own)
	if newest := r.newest.Load(); newest != nil {
		of = r.acceptanceRegister(newest)
	}
	if a, ok := of.(Acceptor); ok {
		return a.HowToAccept(state)
	}
	return ""
}

// acceptanceRegister returns the register in which signers accept a state in place of the newest version, or nil if there is none.
func (r *headsRegister) acceptanceRegister(newest *headEntry) Register {
	if r.accepted == nil {
		return nil
	}
	return r.accepted(newest.versionID())
}

// spentDigest is written to an acceptance register once its approval has been used.
var spentDigest = sha256.Sum256([]byte("claviger/persist/spent/v1"))

// applyAcceptance makes an outdated state the newest if signers have accepted it, and reports whether the store should be opened
// again. Each approval is used only once.
func (r *headsRegister) applyAcceptance(ctx context.Context, refused error) (again bool, err error) {
	old, ok := errors.AsType[*rollbackError](refused)
	newest := r.newest.Load()
	if !ok || isHeadsError(refused) || newest == nil {
		return false, nil
	}
	of := r.acceptanceRegister(newest)
	if of == nil {
		return false, nil
	}
	asking, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	n, digest, err := of.Read(asking)
	if err != nil {
		return false, err
	}
	now, err := r.heads.lookupEntry(ctx, r.key)
	if err != nil || now.orElsewhere() != *newest { // another host has applied it meanwhile
		return err == nil, err
	}
	if n == 0 || digest != old.digest {
		return false, nil
	}
	err = r.heads.store.Update(ctx, func(tx *Tx) error {
		e, err := readEntry(tx, r.key)
		if err != nil || e.orElsewhere() != *newest {
			return err
		}
		e = newest.nextEntry(tx, digest)
		return tx.Put(r.key, e.encode())
	})
	if err == nil {
		err = advanceRegister(ctx, of, n+1, spentDigest)
	}
	return err == nil, err
}
