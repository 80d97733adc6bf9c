package project

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/workload/stores"
)

// These constants determine how much of the memory budget an open store reserves.
const (
	// entryBytes is what package persist counts for an entry in addition to its key and value.
	entryBytes = 96
	// StoreBytes is what an open store reserves in addition to its entries.
	StoreBytes = 64 << 10
	// MostPages is the maximum that one store reserves for its entries, in bytes. The rest of a larger store stays on
	// disk.
	MostPages = 64 << 20
	// reservationStep is the granularity of a store's reservation. The untrusted host sees how much of the budget is
	// used, and must not learn the length of a value from that. The reservation is rounded down to a multiple of the step,
	// which is safe because StoreBytes covers the remainder.
	reservationStep = 4 << 10
	// memoryExpansion is how many times larger a store can be in memory than in its files. The smallest entry takes 4
	// bytes in a file, and 97 bytes in memory.
	memoryExpansion = 25
)

// storage is the open store of a project.
type storage struct {
	*persist.Map
	project         *Project
	keyID           wire.ProjectID  // names the store's key and register; see package catalog
	beside          bool            // the project has no data ("data: none"), and another site had it first; guarded by Project.mu
	moving          bool            // this copy is stopped for a migration; guarded by Project.mu
	hasRegister     bool            // the store was opened with a rollback register
	opened          persist.Instant // an instant before the store's first transaction
	images          *imageCache
	grant           catalog.Grant // caches the store's quota usage
	rollbackChecked atomic.Bool   // checkNotRolledBack has passed, and need not be repeated
	// confirmed is when the transaction of a call was last confirmed.
	confirmed atomic.Pointer[time.Time]

	mu       sync.Mutex // guards the fields below
	reserved int64      // bytes of the memory budget
	closed   bool
}

// openStorage opens or creates a project's store, and also returns what is deployed in it.
func openStorage(ctx context.Context, p *Project, mode catalog.Mode) (_ *storage, installed records.Installed, err error) {
	pl := p.pool
	local := pl.Local
	s := &storage{project: p, opened: persist.Now()}
	s.keyID, err = p.site.Locate(ctx, p.id, mode)
	if err != nil {
		return nil, installed, err
	}
	files, err := local.Disk.Admit(p.id)
	if err != nil {
		return nil, installed, err
	}
	s.images = &imageCache{project: p, files: files, Keys: local.StoreKeys(s.keyID)}
	o := p.site.Options(p.id, s.keyID, files)
	s.hasRegister = o.Register != nil
	o.Keys = s.images
	o.Limits = persist.Limits{Store: local.ProjectBytes}

	s.reserved = StoreBytes
	if o.Files != nil { // opening a store in files may read all of it
		fileBytes := min(local.Disk.Size(p.id), local.ProjectBytes)
		s.reserved += min(MostPages, local.ProjectBytes, memoryExpansion*fileBytes)
	}
	if err := pl.Reserve(ctx, s.reserved); err != nil {
		files.Abandon()
		return nil, installed, err
	}

	files.Reset() // opening the store counts the size of its files again
	s.Map, err = openMap(ctx, p, o, mode)
	if err != nil {
		pl.Budget.Release(s.reserved)
		files.Abandon()
		return nil, installed, err
	}
	installed, err = s.initialize(ctx)
	if err != nil {
		pl.Budget.Release(s.reserved)
		return nil, installed, errors.Join(err, s.Close())
	}
	return s, installed, nil
}

func openMap(ctx context.Context, p *Project, o persist.Options, mode catalog.Mode) (*persist.Map, error) {
	open := persist.OpenOrCreate
	if mode == catalog.MustExist {
		open = persist.Open
	}
	m, err := open(ctx, o)
	if mode != catalog.MustExist && (stores.WentOn(err) || errors.Is(err, persist.ErrExists)) {
		// The rollback register shows that the project's store has been written before. If this site does not have that store,
		// another site must have it.
		if known, err := p.site.Known(ctx, p.id); err == nil && !known {
			return nil, catalog.ErrElsewhere
		}
	}
	if err != nil {
		return nil, err
	}
	return m, catalog.CheckRegister(m, o.Register)
}

// initialize prepares a store that was just opened, and returns what is deployed in it. It completes the memory
// reservation and any unfinished deletion, and reports the key version that the project needs.
func (s *storage) initialize(ctx context.Context) (installed records.Installed, err error) {
	pl := s.project.pool
	// The reservation can be too small if the store is in a shared database, or was written when the size limit was higher.
	if more := StoreBytes + min(MostPages, s.Bytes()) - s.reserved; more > 0 {
		if err := pl.Reserve(ctx, more); err != nil {
			return installed, err
		}
		s.reserved += more
	}

	var derivedVersion uint64
	read := func(tx *persist.Tx) (err error) {
		derivedVersion, err = records.DerivedVersion(tx)
		if err != nil {
			return err
		}
		installed, err = records.ReadInstalled(tx)
		return err
	}
	if err := s.View(ctx, read); err != nil {
		return installed, err
	}
	if installed.Deleting {
		if err := records.FinishDeletion(ctx, s.Map); err != nil {
			return installed, err
		}
		if err := s.View(ctx, read); err != nil {
			return installed, err
		}
	}

	stats, err := s.Stats()
	if err != nil {
		return installed, err
	}
	s.beside = installed.Beside
	s.moving = installed.Moving
	// The project needs the older of two key versions: that of its store, and that at which the cluster derives its keys.
	pl.Opened(catalog.StoreName(s.project.id), min(stores.Needs(&stats), derivedVersion))
	return installed, nil
}

// close flushes the owner's log, closes the store once its current writer is done, and releases its memory. It does
// nothing if s is nil.
func (s *storage) close() error {
	if s == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), logDelay)
	defer cancel()
	s.flushLog(ctx)
	err := s.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.project.pool.Budget.Release(s.reserved)
	s.reserved = 0
	s.closed = true
	return err
}

// settleMemory adjusts the store's memory reservation to its current size. The caller passes on handedOver bytes that it has
// reserved. Any growth of the store is paid from those bytes, and the remainder is released.
func (s *storage) settleMemory(handedOver int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	budget := s.project.pool.Budget
	if !s.closed {
		// The operation &^ (reservationStep - 1) rounds down to a multiple of reservationStep.
		needed := StoreBytes + (min(MostPages, s.Bytes()) &^ (reservationStep - 1))
		growth := needed - s.reserved // negative if the store has shrunk
		// A few bytes can be enough to cross a reservationStep, so the caller may not have reserved enough.
		if shortfall := growth - handedOver; shortfall > 0 && budget.Reserve(shortfall) {
			handedOver += shortfall
		}
		growth = min(growth, handedOver&^(reservationStep-1)) // grow only by whole steps that are paid for
		s.reserved += growth
		handedOver -= growth
	}
	budget.Release(handedOver)
}

// mustReopen reports whether an error means that the store is unusable until it is reopened.
func (s *storage) mustReopen(err error) bool {
	if errors.Is(err, persist.ErrFailed) || errors.Is(err, persist.ErrClosed) {
		return true
	}
	if s.Shared() { // conflicts are normal here, because another host may commit first at any time
		return errors.Is(err, persist.ErrRolledBack)
	}
	return errors.Is(err, persist.ErrConflict)
}

// lostToOtherHost reports whether a transaction has certainly not committed, because another host committed first.
func lostToOtherHost(at site.Site, err error) bool {
	conflict := errors.Is(err, persist.ErrConflict) || errors.Is(err, persist.ErrGone)
	mayHaveCommitted := errors.Is(err, persist.ErrFailed) || errors.Is(err, persist.ErrOutcome)
	return at.Shared() && conflict && !mayHaveCommitted
}

// prepareCommit is the last step of a transaction whose changes callers can see. It checks the quotas, advances the
// history, and returns the state that the transaction creates.
func (s *storage) prepareCommit(ctx context.Context, tx *persist.Tx) (history.State, error) {
	p := s.project
	if err := errors.Join(ctx.Err(), p.site.Fits(ctx, p.id, &s.grant, tx)); err != nil {
		return history.State{}, err
	}
	return p.pool.terms.Advance(ctx, p.id, tx)
}

// commitChange commits a change that callers can see, and returns the new state. It returns errMoving if this copy of the
// project is stopped for a migration.
func (s *storage) commitChange(ctx context.Context, change func(*persist.Tx) error) (history.State, error) {
	return s.commitEvenIfMoving(ctx, func(tx *persist.Tx) error {
		if moving, err := records.Moving(tx); err != nil || moving {
			return cmp.Or(err, errMoving)
		}
		return change(tx)
	})
}

// commitEvenIfMoving is like commitChange, but also works on a copy that is stopped for a migration.
func (s *storage) commitEvenIfMoving(ctx context.Context, change func(*persist.Tx) error) (next history.State, err error) {
	err = s.UpdateGrouped(ctx, func(tx *persist.Tx) (err error) {
		if err := change(tx); err != nil {
			return err
		}
		next, err = s.prepareCommit(ctx, tx)
		return err
	})
	if err != nil {
		return history.State{}, err
	}
	s.project.pool.terms.Confirmed(s.project.id, next)
	return next, nil
}

// sweepExpired deletes expired entries. It uses separate transactions, so that the deletions neither make a call's
// transaction too large, nor are undone when that transaction fails.
func (s *storage) sweepExpired(ctx context.Context, now time.Time) error {
	defer s.settleMemory(0) // deletions only shrink the store, so no reservation is handed over
	for {
		found, err := records.Read(ctx, s.Map, func(tx *persist.Tx) (bool, error) { return records.Expired(tx, now), nil })
		if err != nil || !found {
			return err
		}
		if _, err := s.commitChange(ctx, func(tx *persist.Tx) error { return records.Sweep(tx, now) }); err != nil {
			return err
		}
	}
}

// checkNotRolledBack returns history.ErrPutBack if the store has lost a state that this process saw before it opened the
// store. For a store without a rollback register, this is the host's only protection against a rollback.
//
// One successful check is enough, because an open store cannot go back. The exception is a store in a shared database
// without a register, which follows the commits of other hosts.
func (s *storage) checkNotRolledBack(ctx context.Context) error {
	if s.rollbackChecked.Load() {
		return nil
	}
	err := s.checkHasSeenState(ctx)
	canGoBack := s.Shared() && s.project.pool.Local.Registers == nil
	s.rollbackChecked.Store(err == nil && !canGoBack)
	return err
}

// checkHasSeenState checks that the store's history includes the newest state that this process has seen.
func (s *storage) checkHasSeenState(ctx context.Context) error {
	current, err := records.Read(ctx, s.Map, history.Current)
	if err != nil {
		return err
	}
	seen := s.project.pool.terms.Seen(s.project.id, current)
	if seen == current || seen == (history.State{}) {
		return nil
	}
	// Other calls may have committed since the first transaction. A second transaction sees all those commits.
	return s.View(ctx, func(tx *persist.Tx) error { return history.CheckHas(tx, seen) })
}

// checkMarks refuses a caller that has seen a state which is missing from the store's history. The caller presents the states
// that it has seen in encrypted form, as marks.
func (s *storage) checkMarks(ctx context.Context, callerMarks [][]byte) error {
	if len(callerMarks) == 0 {
		return nil
	}
	marks := s.project.pool.Marks
	id := s.project.id
	// check returns a refusal if the history is missing one of the states, and nil if the marks are accepted.
	check := func(tx *persist.Tx) (*wire.CallError, error) { return marks.Check(tx, id, callerMarks) }
	refused, err := records.Read(ctx, s.Map, check)
	if err != nil || refused == nil {
		return err
	}

	// A mark may be encrypted with a key version that this host does not have yet. Get the new versions, and check again.
	if err := marks.CatchUp(ctx, id, callerMarks); err != nil {
		return wire.ErrUnreached
	}
	refused, err = records.Read(ctx, s.Map, check)
	if err != nil || refused == nil {
		return err
	}
	return refused
}

// beginHistory creates the first state of a store that was written by a software release without histories. If that
// fails, for example because the store is full, it returns the zero State, and a later call tries again.
func (s *storage) beginHistory(ctx context.Context) history.State {
	state, err := s.commitChange(ctx, func(*persist.Tx) error { return nil })
	s.project.warnOnError("starting a project's history failed", err)
	if s.mustReopen(err) {
		_ = s.project.closeStore(s) // the next call reopens the store, and reports what is wrong
	}
	s.settleMemory(0)
	return state
}

// catalogEntry builds the catalog entry that describes the store. Three fields are not in the store: the time of the deployment,
// Entry.Rekeyed, and the plan of when work is next due. They are taken from existing, which is the entry now in the catalog. A plan in
// cached, which is this host's copy of the entry, takes precedence. The argument deployedAt is the time of a new deployment, or zero.
func (s *storage) catalogEntry(ctx context.Context, existing, cached *catalog.Entry, deployedAt time.Time) (e catalog.Entry, err error) {
	var hasCode, hasJobs, moving bool
	d, err := records.Read(ctx, s.Map, func(tx *persist.Tx) (wire.Deployment, error) {
		hasCode, _ = records.HasCode(tx) // a read error fails the whole transaction
		moving, _ = records.Moving(tx)
		hasJobs = records.Any(tx, records.PrefixJob)
		return records.Deployment(tx)
	})
	if err != nil || len(d.Owner) == 0 { // nothing was deployed, or the deployment was deleted
		return catalog.Entry{Past: existing.Past, Rekeyed: existing.Rekeyed}, err
	}

	settings, _ := wire.ParseSettings(d.Settings)
	hasSchedules := hasCode && len(settings.Schedules) > 0
	e = catalog.Entry{
		Owner:    d.Owner,
		Project:  d.Project,
		Code:     d.CodeHash,
		Sequence: d.Sequence,
		Works:    !moving && (hasJobs || hasSchedules),
		Deleted:  !hasCode,
		Rekeyed:  existing.Rekeyed,
	}
	if s.Shared() {
		e.Bytes = wire.RoundUp(s.Bytes())
		s.grant.Bytes.Store(e.Bytes)
	}
	if existing.Sequence == e.Sequence { // the existing entry describes the same deployment
		e.Deployed = existing.Deployed
		onlySchedules := e.Works && !hasJobs
		// Keep a plan only if no job is waiting, and the plan is for this deployment and still lies in the future.
		for _, known := range []*catalog.Entry{existing, cached} {
			if onlySchedules && known.Sequence == e.Sequence && !known.Later(s.project.pool.clock()).IsZero() {
				e.Plan = known.Plan
			}
		}
	}
	if !deployedAt.IsZero() {
		e.Deployed = deployedAt.UnixMilli()
	}
	return e, nil
}
