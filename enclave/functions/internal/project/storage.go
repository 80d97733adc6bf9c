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
	"github.com/claviger/claviger/internal/lifecycle/stores"
)

// An open store takes its part of the memory budget.
const (
	entryBytes = 96 // what persist counts for an entry beside its key and value
	// StoreBytes is what an open store takes beside its entries.
	StoreBytes = 64 << 10
	// MostPages is the most that one store counts. The rest of a larger one stays on the disk.
	MostPages = 64 << 20
	// shareStep is the unit of a store's part. The machine's host sees the budget's sum, and must not learn the length of a value from it.
	// The part is rounded down, because StoreBytes has room for the rest.
	shareStep = 4 << 10
	// expansion is how many times larger a store may be in memory than in its files: an entry has at least 4 bytes there and 97 here.
	expansion = 25
)

// storage is the open store of a project.
type storage struct {
	*persist.Map
	project *Project
	named   wire.ProjectID  // names the keys and the register; see catalog.Catalog.Locate
	beside  bool            // see records.KeyBeside; guarded by Project.mu
	moving  bool            // see records.Moving; guarded by Project.mu
	opened  persist.Instant // before the first transaction
	images  *imageCache
	grant   catalog.Grant
	vouched atomic.Bool // it has all that this process saw before it was opened
	// confirmed is when the transaction of a call was last confirmed.
	confirmed atomic.Pointer[time.Time]

	mu       sync.Mutex // guards the next two
	reserved int64      // of the budget
	closed   bool
}

// openStorage also returns what is deployed in the store.
func openStorage(ctx context.Context, p *Project, mode catalog.Mode) (_ *storage, is records.Installed, err error) {
	pl, local := p.pool, p.pool.Local
	s := &storage{project: p, opened: persist.Now()}
	if s.named, err = p.site.Locate(ctx, p.id, mode); err != nil {
		return nil, is, err
	}
	files, err := local.Disk.Admit(p.id)
	if err != nil {
		return nil, is, err
	}
	s.images = &imageCache{project: p, files: files, Keys: local.StoreKeys(s.named)}
	o := p.site.Options(p.id, s.named, files)
	o.Keys, o.Limits = s.images, persist.Limits{Store: local.ProjectBytes}
	if s.reserved = StoreBytes; o.Files != nil { // opening files may read all of them
		s.reserved += min(MostPages, local.ProjectBytes, expansion*min(local.Disk.Size(p.id), local.ProjectBytes))
	}
	if err := pl.Reserve(ctx, s.reserved); err != nil {
		files.Abandon()
		return nil, is, err
	}
	files.Reset()
	if s.Map, err = openMap(ctx, p, o, mode); err != nil {
		pl.Budget.Release(s.reserved)
		files.Abandon()
		return nil, is, err
	}
	if is, err = s.prepare(ctx); err != nil {
		pl.Budget.Release(s.reserved)
		return nil, is, errors.Join(err, s.Close())
	}
	return s, is, nil
}

func openMap(ctx context.Context, p *Project, o persist.Options, mode catalog.Mode) (*persist.Map, error) {
	open := persist.OpenOrCreate
	if mode == catalog.Existing {
		open = persist.Open
	}
	m, err := open(ctx, o)
	if mode != catalog.Existing && (stores.WentOn(err) || errors.Is(err, persist.ErrExists)) {
		if there, err := p.site.Known(ctx, p.id); err == nil && !there { // but the register knows a store
			return nil, catalog.ErrElsewhere
		}
	}
	if err != nil {
		return nil, err
	}
	return m, catalog.CheckRegister(m, o.Register)
}

// prepare makes a store ready that was just opened.
func (s *storage) prepare(ctx context.Context) (is records.Installed, err error) {
	pl := s.project.pool
	if more := StoreBytes + min(MostPages, s.Bytes()) - s.reserved; more > 0 { // it is in a Table, or from the time of a higher limit
		if err := pl.Reserve(ctx, more); err != nil {
			return is, err
		}
		s.reserved += more
	}
	var derived uint64
	read := func(tx *persist.Tx) (_ records.Installed, err error) {
		if derived, err = records.DerivedVersion(tx); err != nil {
			return is, err
		}
		return records.ReadInstalled(tx)
	}
	if is, err = records.Read(ctx, s.Map, read); err == nil && is.Deleting {
		if err = records.FinishDeletion(ctx, s.Map); err == nil {
			is, err = records.Read(ctx, s.Map, read)
		}
	}
	stats, serr := s.Stats()
	if err = cmp.Or(err, serr); err == nil {
		s.beside, s.moving = is.Beside, is.Moving
		pl.Opened(catalog.StoreName(s.project.id), min(stores.Needs(&stats), derived))
	}
	return is, err
}

// close writes the owner's log, waits for the writer, and gives the memory back. Nil is closed.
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
	s.reserved, s.closed = 0, true
	return err
}

// settle brings the store's part of the budget up to date. Growth comes out of bytes that the caller has reserved, and the rest of them is released.
func (s *storage) settle(reserved int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	budget := s.project.pool.Budget
	if !s.closed {
		grown := StoreBytes + min(MostPages, s.Bytes())&^(shareStep-1) - s.reserved
		if lacking := grown - reserved; lacking > 0 && budget.Reserve(lacking) { // a few bytes may have filled a page
			reserved += lacking
		}
		grown = min(grown, reserved&^(shareStep-1))
		s.reserved, reserved = s.reserved+grown, reserved-grown
	}
	budget.Release(reserved)
}

// stopped reports whether the store must be opened again after an error.
func (s *storage) stopped(err error) bool {
	if s.Shared() { // another host may be first at any time
		return errors.Is(err, persist.ErrFailed) || errors.Is(err, persist.ErrClosed) || errors.Is(err, persist.ErrRolledBack)
	}
	return errors.Is(err, persist.ErrFailed) || errors.Is(err, persist.ErrClosed) || errors.Is(err, persist.ErrConflict)
}

// lostToRival reports whether a transaction has not happened because another host was first.
func lostToRival(at site.Site, err error) bool {
	return at.Shared() && (errors.Is(err, persist.ErrConflict) || errors.Is(err, persist.ErrGone)) &&
		!errors.Is(err, persist.ErrFailed) && !errors.Is(err, persist.ErrOutcome)
}

// seal is the last step of a transaction whose changes callers may see. It checks the quotas, and returns the state that the transaction makes.
func (s *storage) seal(ctx context.Context, tx *persist.Tx) (history.State, error) {
	p := s.project
	if err := errors.Join(ctx.Err(), p.site.Fits(ctx, p.id, &s.grant, tx)); err != nil {
		return history.State{}, err
	}
	return p.pool.terms.Advance(ctx, p.id, tx)
}

// update commits changes that callers may see, and returns the new state. It refuses a copy that moves.
func (s *storage) update(ctx context.Context, change func(*persist.Tx) error) (history.State, error) {
	return s.commit(ctx, func(tx *persist.Tx) error {
		if moving, err := records.Moving(tx); err != nil || moving {
			return cmp.Or(err, errMoving)
		}
		return change(tx)
	})
}

// commit is update for any copy.
func (s *storage) commit(ctx context.Context, change func(*persist.Tx) error) (next history.State, err error) {
	err = s.UpdateGrouped(ctx, func(tx *persist.Tx) (err error) {
		if err = change(tx); err == nil {
			next, err = s.seal(ctx, tx)
		}
		return err
	})
	if err != nil {
		return history.State{}, err
	}
	s.project.pool.terms.Confirmed(s.project.id, next)
	return next, nil
}

// sweep deletes expired entries in transactions of its own. So they neither make a call's transaction too large, nor come back when it fails.
func (s *storage) sweep(ctx context.Context, now time.Time) error {
	defer s.settle(0)
	for {
		found, err := records.Read(ctx, s.Map, func(tx *persist.Tx) (bool, error) { return records.Expired(tx, now), nil })
		if err != nil || !found {
			return err
		}
		if _, err := s.update(ctx, func(tx *persist.Tx) error { return records.Sweep(tx, now) }); err != nil {
			return err
		}
	}
}

// vouch returns history.ErrPutBack if the store lacks a state that this process saw before it opened the store. A store without a register has
// no other protection. An open store cannot go back, unless it follows other hosts without a register.
func (s *storage) vouch(ctx context.Context) error {
	if s.vouched.Load() {
		return nil
	}
	now, err := records.Read(ctx, s.Map, history.Current)
	if seen := s.project.pool.terms.Seen(s.project.id, now); err == nil && seen != now && seen != (history.State{}) {
		// Other calls may have written since the first transaction. The second one has all of that.
		err = s.View(ctx, func(tx *persist.Tx) error { return history.CheckHas(tx, seen) })
	}
	s.vouched.Store(err == nil && (!s.Shared() || s.project.pool.Local.Registers != nil))
	return err
}

// checkMarks refuses a caller that has seen a state which the store's history lacks.
func (s *storage) checkMarks(ctx context.Context, shown [][]byte) error {
	if len(shown) == 0 {
		return nil
	}
	marks, id := s.project.pool.Marks, s.project.id
	check := func(tx *persist.Tx) (*wire.CallError, error) { return marks.Check(tx, id, shown) }
	older, err := records.Read(ctx, s.Map, check)
	if err == nil && older != nil {
		if marks.CatchUp(ctx, id, shown) != nil { // a mark may be under a key that this host has not got yet
			return wire.ErrUnreached
		}
		older, err = records.Read(ctx, s.Map, check)
	}
	if err == nil && older != nil {
		return older
	}
	return err
}

// beginHistory gives a state to a store from a release that kept none. A full store has none until it has room.
func (s *storage) beginHistory(ctx context.Context) history.State {
	now, err := s.update(ctx, func(*persist.Tx) error { return nil })
	if s.project.warn("starting a project's history failed", err); s.stopped(err) {
		_ = s.project.closeStore(s) // the next call opens it again, and says what is wrong
	}
	s.settle(0)
	return now
}

// entry describes the store for the catalog. It takes over what the store does not know from the entry before, and a plan from mine.
func (s *storage) entry(ctx context.Context, before, mine *catalog.Entry, deployed time.Time) (e catalog.Entry, err error) {
	var hasCode, hasJobs, moving bool
	d, err := records.Read(ctx, s.Map, func(tx *persist.Tx) (wire.Deployment, error) {
		hasCode, _ = records.HasCode(tx) // an error ends the transaction
		moving, _ = records.Moving(tx)
		hasJobs = records.Any(tx, records.PrefixJob)
		return records.Deployment(tx)
	})
	if err != nil || len(d.Owner) == 0 { // nothing was deployed, or all of it was deleted
		return catalog.Entry{Past: before.Past}, err
	}
	settings, _ := wire.ParseSettings(d.Settings)
	e = catalog.Entry{
		Owner: d.Owner, Project: d.Project, Code: d.CodeHash, Sequence: d.Sequence,
		Works: !moving && (hasJobs || (hasCode && len(settings.Schedules) > 0)), Deleted: !hasCode,
	}
	if s.Shared() {
		e.Bytes = wire.RoundUp(s.Bytes())
		s.grant.Bytes.Store(e.Bytes)
	}
	if before.Sequence == e.Sequence {
		e.Deployed = before.Deployed
		for _, known := range []*catalog.Entry{before, mine} {
			if e.Works && !hasJobs && known.Sequence == e.Sequence && !known.Later(s.project.pool.clock()).IsZero() {
				e.Plan = known.Plan
			}
		}
	}
	if !deployed.IsZero() {
		e.Deployed = deployed.UnixMilli()
	}
	return e, nil
}
