package pcs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/claviger/claviger/attest"
)

// Fetcher gets collateral from a service. Client implements it.
type Fetcher interface {
	// Fetch returns the verified set for a request.
	Fetch(ctx context.Context, r Request) (*Set, error)
}

// SourceConfig configures a Source. Fetcher and Verifier are required.
type SourceConfig struct {
	Fetcher  Fetcher
	Verifier *attest.Verifier
	// Dir is an existing directory for a cache that survives restarts; empty means memory only. See Directory.
	Dir string
	// Update and Evaluation apply to the requests that the method Collateral derives from quotes. See Request.
	Update     Update
	Evaluation int
	// MaxAge is the age by which a set is renewed even though it is still valid, so that revocations and TCB recoveries take
	// effect. A set that expires soon is renewed earlier, after a half to three quarters of its remaining validity. 0 means
	// DefaultMaxAge.
	MaxAge time.Duration
	// Clock returns the current time; nil means time.Now.
	Clock func() time.Time
	// Logger receives failures that are not returned to a caller, such as failed renewals and bad files; nil means no logging.
	Logger *slog.Logger
}

// Source serves collateral from a cache, which it fills and renews. The cache holds one Set (all collateral for one kind of
// platform) for each Request. Nodes and attesters get their collateral from its method Collateral. It is safe for
// concurrent use. Close stops its goroutines.
type Source struct {
	config SourceConfig
	disk   *Directory // nil for memory only

	// Fetches run under ctx and not under a caller's context, because several callers may wait for the same fetch.
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup // the running fetches

	mu      sync.Mutex // guards the fields below; never held during I/O
	closed  bool
	entries map[Request]*entry // at most maxEntries
	flights map[Request]*flight
}

// entry is the cached state of one request.
type entry struct {
	set      *Set      // nil if every fetch has failed; it is replaced, but never modified
	renewAt  time.Time // the earliest time for a renewal
	lastUsed time.Time // for evicting the least recently used entry
	failure  error     // of the last fetch
	retryAt  time.Time // until then, callers get that failure without a new fetch
}

// flight is a fetch in progress.
type flight struct {
	done chan struct{} // closed when the two fields below hold the result
	set  *Set
	err  error
}

// NewSource returns a source. It fails with ErrConfig or ErrDisk.
func NewSource(config SourceConfig) (*Source, error) {
	if config.Fetcher == nil || config.Verifier == nil {
		return nil, newError(fmt.Errorf("%w: no fetcher or no verifier", ErrConfig), "set SourceConfig.Fetcher and Verifier")
	}
	if config.MaxAge < 0 {
		return nil, newError(fmt.Errorf("%w: negative MaxAge", ErrConfig), "leave it out for the default")
	}
	probe := Request{TEE: attest.SGX, CA: PlatformCA, Update: config.Update, Evaluation: config.Evaluation}
	if err := probe.Check(); err != nil {
		return nil, newError(fmt.Errorf("%w: %w", ErrConfig, err), "choose an update or an evaluation number")
	}
	setDefault(&config.MaxAge, DefaultMaxAge)
	if config.Clock == nil {
		config.Clock = time.Now
	}
	if config.Logger == nil {
		config.Logger = slog.New(slog.DiscardHandler)
	}
	s := &Source{config: config, entries: map[Request]*entry{}, flights: map[Request]*flight{}}
	if config.Dir != "" {
		var err error
		s.disk, err = OpenDirectory(DirectoryConfig{Path: config.Dir, Verifier: config.Verifier, Clock: config.Clock})
		if err != nil {
			return nil, err
		}
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s, nil
}

// Close cancels the running fetches and waits for them to end. Callers that are waiting for a fetch get ErrClosed.
func (s *Source) Close() error {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.cancel()
	s.wg.Wait()
	return nil
}

// Collateral returns the collateral for a quote, from the cache or the service; see Get. The quote is parsed, but not
// verified. For an AWS attestation document, the collateral is taken from the document itself.
func (s *Source) Collateral(ctx context.Context, quote []byte) (*attest.Collateral, error) {
	r, err := RequestFor(quote)
	if err != nil {
		return nil, err
	}
	if r.TEE == attest.Nitro {
		return attest.NitroCollateral(quote)
	}
	set, err := s.Get(ctx, r.withTCBChoice(s.config.Update, s.config.Evaluation))
	if err != nil {
		return nil, err
	}
	return set.Collateral, nil
}

// Get returns the set for a request. If the cache has no valid set, Get waits for the service. If it has one, Get returns
// that set immediately, and starts a renewal in the background if one is due. So an outage of the service has no effect
// until the cached set expires. The result is a copy that the caller may modify.
func (s *Source) Get(ctx context.Context, r Request) (*Set, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	s.loadFromDisk(r)

	now := s.config.Clock()
	s.mu.Lock()
	e := s.entries[r]
	if e != nil {
		e.lastUsed = now
	}
	var f *flight
	switch {
	case s.closed:
		s.mu.Unlock()
		return nil, newError(ErrClosed, "the program is stopping")
	case e != nil && e.isValid(now):
		if !now.Before(e.renewAt) {
			s.startFetch(r)
		}
		set := e.set
		s.mu.Unlock()
		return set.clone(), nil
	case e != nil && e.failure != nil && now.Before(e.retryAt):
		err := e.failure
		s.mu.Unlock()
		return nil, err
	default:
		f = s.startFetch(r)
	}
	s.mu.Unlock()
	return f.wait(ctx)
}

// Refresh fetches the set now, regardless of what the cache holds. The exception is a service that has asked for a wait
// with Retry-After: until that wait is over, Refresh returns the same error again. On any failure, including ErrRollback,
// the cache keeps its set.
func (s *Source) Refresh(ctx context.Context, r Request) (*Set, error) {
	if err := r.Check(); err != nil {
		return nil, err
	}
	s.loadFromDisk(r)
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil, newError(ErrClosed, "the program is stopping")
	}
	if e := s.entries[r]; e != nil && s.mustHonorRetryAfter(e) {
		err := e.failure
		s.mu.Unlock()
		return nil, err
	}
	f := s.startFetch(r)
	s.mu.Unlock()
	return f.wait(ctx)
}

// mustHonorRetryAfter reports whether the entry's last fetch failed with a Retry-After that still applies. The caller
// holds s.mu.
func (s *Source) mustHonorRetryAfter(e *entry) bool {
	return e.failure != nil && s.config.Clock().Before(e.retryAt) && asError(e.failure).RetryAfter > 0
}

// wait returns the outcome of a fetch, or an error when ctx ends. The fetch then continues, for other callers and for the
// cache. On a nil flight, which startFetch returns at its limit, wait returns ErrBusy.
func (f *flight) wait(ctx context.Context) (*Set, error) {
	if f == nil {
		return nil, newError(fmt.Errorf("%w: %d are in progress", ErrBusy, maxFlights),
			"try again in a moment, and prefetch collateral that is often needed")
	}
	select {
	case <-f.done:
		if f.err != nil {
			return nil, f.err
		}
		return f.set.clone(), nil
	case <-ctx.Done():
		return nil, newError(fmt.Errorf("%w: %w", ErrTimeout, ctx.Err()), "allow more time, or check that the service is reachable")
	}
}

// startFetch returns the running fetch for r, or starts one. The caller holds s.mu.
//
// It returns nil if maxFlights fetches are running. The limit is needed because a quote cannot be verified before its
// collateral is fetched, so any client can cause any request. Renewals of cached sets are exempt from the limit, so that
// a flood of other requests cannot keep the Source from learning of a revocation.
func (s *Source) startFetch(r Request) *flight {
	if f := s.flights[r]; f != nil {
		return f
	}
	e := s.entries[r]
	isRenewal := e != nil && e.set != nil
	if len(s.flights) >= maxFlights && !isRenewal {
		return nil
	}
	f := &flight{done: make(chan struct{})}
	s.flights[r] = f
	s.wg.Go(func() {
		f.set, f.err = s.fetch(r)
		s.mu.Lock()
		delete(s.flights, r)
		s.mu.Unlock()
		close(f.done)
	})
	return f
}

// fetchVerified fetches a set and verifies it, because a Fetcher other than Client may not have done so.
func (s *Source) fetchVerified(r Request) (*Set, error) {
	set, err := s.config.Fetcher.Fetch(s.ctx, r)
	if err != nil {
		return nil, err
	}
	if set == nil || set.Request != r || set.Collateral == nil {
		return nil, newError(fmt.Errorf("%w: fetcher returned another set", ErrMismatch), "this is a bug; please report it")
	}
	set = set.clone()
	set.Report, err = verifySet(s.config.Verifier, set.Collateral, set.PCKIssuer, r, s.config.Clock())
	if err != nil {
		return nil, err
	}
	return set, nil
}

// fetch gets a set from the service and caches it, unless it is older than the cached one. It also caches a failure.
func (s *Source) fetch(r Request) (*Set, error) {
	set, err := s.fetchVerified(r)
	if err != nil && s.ctx.Err() != nil {
		err = newError(ErrClosed, "the program is stopping")
	}

	now := s.config.Clock()
	s.mu.Lock()
	if err != nil {
		s.recordFailure(r, err, now)
		s.mu.Unlock()
		return nil, err
	}
	if e := s.entries[r]; e != nil && e.set != nil {
		if err := checkNotOlder(&e.set.Report.Set, &set.Report.Set); err != nil {
			s.recordFailure(r, err, now)
			s.mu.Unlock()
			return nil, err
		}
	}
	s.putEntry(r, &entry{set: set, renewAt: s.renewalTime(set), lastUsed: now})
	s.mu.Unlock()

	if s.disk == nil {
		return set, nil
	}
	if err := s.disk.Save(set); err != nil {
		// This failure does not affect the caller. The cache on disk only matters after a restart.
		s.config.Logger.Warn("collateral: could not write to the disk cache", "request", r, "error", err)
		if errors.Is(err, ErrRollback) { // an import, or another process with a more current service, has saved a newer set
			return s.reloadFromDisk(r, set), nil
		}
	}
	return set, nil
}

// recordFailure caches a failure, and postpones the next attempt. The caller holds s.mu.
func (s *Source) recordFailure(r Request, err error, now time.Time) {
	if s.ctx.Err() != nil { // the Source is closing
		return
	}
	e := s.entries[r]
	if e == nil {
		e = &entry{lastUsed: now}
		s.putEntry(r, e)
	}
	// Callers get this failure for failureMemory, or for longer if the service asks for that, but at most for refreshRetry.
	wait := max(failureMemory, asError(err).RetryAfter)
	e.failure = err
	e.retryAt = now.Add(min(wait, refreshRetry))
	if e.set == nil {
		return
	}
	e.renewAt = now.Add(refreshRetry + rand.N(refreshRetry))
	s.config.Logger.Warn("collateral: not renewed; using the previous set until it expires", "request", r,
		"expiry", e.set.Report.Set.EarliestExpiry, "next", e.renewAt, "error", err)
}

// renewalTime chooses when to renew a set. It takes the earlier of two random times: one between a half and three quarters
// of the life that the set had left when it was fetched, and one in the last quarter of MaxAge. The randomness keeps the
// nodes of a cluster from fetching at the same moment.
func (s *Source) renewalTime(set *Set) time.Time {
	remaining := max(set.Report.Set.EarliestExpiry.Sub(set.Fetched), 0)
	// The +1 keeps the argument of rand.N positive, as it requires.
	byExpiry := remaining/2 + rand.N(remaining/4+1)
	byMaxAge := s.config.MaxAge - rand.N(s.config.MaxAge/4+1)
	return set.Fetched.Add(min(byExpiry, byMaxAge))
}

// putEntry stores an entry, and evicts another if that exceeds maxEntries. The caller holds s.mu.
func (s *Source) putEntry(r Request, e *entry) {
	s.entries[r] = e
	if len(s.entries) <= maxEntries {
		return
	}
	var victim Request
	var victimEntry *entry
	for other, candidate := range s.entries {
		if other == r {
			continue
		}
		if victimEntry == nil || candidate.evictBefore(victimEntry) {
			victim = other
			victimEntry = candidate
		}
	}
	delete(s.entries, victim)
}

// evictBefore reports whether e should be evicted before the other entry. Entries that hold only a failure go first. Among
// entries of the same kind, the least recently used goes first.
func (e *entry) evictBefore(other *entry) bool {
	if (e.set == nil) != (other.set == nil) {
		return e.set == nil
	}
	return e.lastUsed.Before(other.lastUsed)
}

// loadFromDisk loads the set for r from disk, unless a valid one is in memory. So a running Source finds an imported set
// as soon as it needs one. An expired set is loaded too, because the next set from the service must not be older.
func (s *Source) loadFromDisk(r Request) {
	if s.disk == nil {
		return
	}
	now := s.config.Clock()
	s.mu.Lock()
	cached := s.entries[r]
	s.mu.Unlock()
	if cached != nil && cached.isValid(now) {
		return
	}
	set, err := s.disk.load(r, nil)
	// load returns an expired set together with an error. An unusable file is logged only while the request has no entry,
	// so that the warning is not repeated on every call.
	if cached == nil && err != nil && !errors.Is(err, ErrNoBundle) {
		s.config.Logger.Warn("collateral: file not used, fetching again", "request", r, "error", err)
	}
	s.cacheLoadedSet(r, set, now)
}

// cacheLoadedSet puts a set from disk into memory. It replaces an existing entry only if the set is valid, and is not older
// than the entry's.
func (s *Source) cacheLoadedSet(r Request, set *Set, now time.Time) {
	if set == nil {
		return
	}
	loaded := &entry{set: set, renewAt: s.renewalTime(set), lastUsed: now}
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entries[r]
	if e != nil && !loaded.isValid(now) {
		return
	}
	if e != nil && e.set != nil && checkNotOlder(&e.set.Report.Set, &set.Report.Set) != nil {
		return
	}
	s.putEntry(r, loaded)
}

// reloadFromDisk caches and returns the set on disk, which is newer than the one that was just fetched. If the set on disk
// cannot be loaded, it returns the fetched one.
func (s *Source) reloadFromDisk(r Request, fetched *Set) *Set {
	set, err := s.disk.load(r, nil)
	if err != nil {
		return fetched
	}
	s.cacheLoadedSet(r, set, s.config.Clock())
	return set
}

// isValid reports whether the entry holds a set that has not expired.
func (e *entry) isValid(now time.Time) bool {
	return e.set != nil && !now.After(e.set.Report.Set.EarliestExpiry)
}

// clone returns a deep copy, so that a caller cannot modify the cached set.
func (s *Set) clone() *Set {
	out := *s
	out.PCKIssuer = bytes.Clone(s.PCKIssuer)
	if s.Report != nil {
		out.Report = new(*s.Report)
	}
	c := s.Collateral
	out.Collateral = &attest.Collateral{
		TCBInfo:         bytes.Clone(c.TCBInfo),
		QEIdentity:      bytes.Clone(c.QEIdentity),
		TCBSigningChain: bytes.Clone(c.TCBSigningChain),
		PCKCRL:          bytes.Clone(c.PCKCRL),
		RootCRL:         bytes.Clone(c.RootCRL),
		AMDCRL:          bytes.Clone(c.AMDCRL),
		Nitro:           bytes.Clone(c.Nitro),
	}
	return &out
}
