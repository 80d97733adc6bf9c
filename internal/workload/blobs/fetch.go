package blobs

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/workload/blobkey"
	"github.com/claviger/claviger/internal/workload/keyroot"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// fetcher requests keys for a Ring. Its methods run only in the Ring's queue for key requests.
type fetcher struct {
	*Ring
	screen screen

	heldVersions workloadkeys.Span // for which RecordHold has last succeeded
	heldEpoch    uint64
}

// fetchForSealing stores the key of new blobs. The caller must read the state again, because the policy may have changed meanwhile.
func (f *fetcher) fetchForSealing(ctx context.Context, called time.Time) error {
	s, err := f.stateForSealing(ctx, called)
	if err != nil || s.sealing != nil {
		return err
	}
	if err := f.recordHold(ctx, s, s.epoch); err != nil {
		return err
	}
	key, reply, err := keyroot.ForNewData(ctx, heldKeys{f.cfg.Cluster}, f.requestFor(keyID{}, api.Version{}))
	if err != nil {
		return f.CheckRefusal(ctx, err)
	}
	const forSealing = true
	_, err = f.store(s, f.idOf(f.cfg.Keys.Constraint(), reply.Version), key, &reply, forSealing)
	return err
}

// fetchForBlob returns the key that a header names. Anybody may have written that header.
func (f *fetcher) fetchForBlob(ctx context.Context, id keyID, v api.Version, called time.Time) (*blobkey.Key, error) {
	if e := f.state.Load().keys[id]; e != nil { // an earlier caller has fetched it
		return e.use(), nil
	}
	s, err := f.recentState(ctx, called)
	if err != nil {
		return nil, err
	}
	if s.err != nil {
		return nil, s.err
	}

	// While few blobs are bad, the cluster decides about each. Its refusal is exact, and tells the approvers of a version that is
	// still needed. Inherited keys are always screened, because the cluster does not see which one is asked for.
	isScreened := id.inherited != "" || !f.screen.failures.hasRoom()
	if isScreened {
		if err := f.screen.check(ctx, s, id, called); err != nil {
			return nil, err
		}
		v = f.screen.versionOf(id)
	}
	e, err := f.fetchExact(ctx, s, id, v)
	if err != nil {
		if ctx.Err() == nil {
			f.screen.noteFailure(s, id, err, isScreened)
		}
		return nil, err
	}
	return e.use(), nil
}

func (f *fetcher) fetchExact(ctx context.Context, s *state, id keyID, v api.Version) (*entry, error) {
	const anyEpoch = 0 // unsealing does not wait for a repair that the versions do not show
	if err := f.recordHold(ctx, s, anyEpoch); err != nil {
		return nil, err
	}
	if id.inherited == "" {
		f.protectVersion(ctx, s, v.Counter)
	}
	return f.requestAndStore(ctx, s, id, v)
}

func (f *fetcher) requestAndStore(ctx context.Context, s *state, id keyID, v api.Version) (*entry, error) {
	var source seal.Keys = f.cfg.Cluster
	if id.inherited != "" {
		source = f.cfg.Inheritance
	}
	key, reply, err := heldKeys{source}.Key(ctx, f.requestFor(id, v))
	if err != nil {
		return nil, f.CheckRefusal(ctx, err)
	}
	const forSealing = false
	return f.store(s, id, key, &reply, forSealing)
}

func (f *fetcher) requestFor(id keyID, v api.Version) api.KeyRequest {
	req := api.KeyRequest{Constraint: id.inherited, Name: f.cfg.Name, Purpose: seal.Purpose, Version: v}
	if id.inherited == "" {
		req.Constraint = f.cfg.Keys.Constraint()
	}
	return req
}

// heldKeys completes the requests for the keys of blobs.
type heldKeys struct{ source seal.Keys }

func (h heldKeys) Key(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error) {
	req.Held = true                     // by Config.RecordHold
	req.Root = req.Version.GenerationID // a blob's header names the root that has derived its key
	return h.source.Key(ctx, req)
}

// store adds a released key to the state, and destroys the original. before is the state in which the key was requested.
func (f *fetcher) store(before *state, id keyID, released secret.Key, reply *api.KeyReply, forSealing bool) (*entry, error) {
	defer released.Destroy()
	key, err := blobkey.New(released, reply)
	if err != nil {
		return nil, err
	}
	f.lastFailure.Store(nil)
	e := &entry{key: key, epoch: before.epoch, oldestEnabled: before.oldestEnabled(), fetchedAt: time.Now()}
	_, after := f.update(func(s *state) {
		if s.verdict != nil { // the host has delayed the key until after the revocation
			return
		}
		replacesSealing := s.sealing != nil && s.sealing == s.keys[id]
		isNewest := reply.Epoch == s.epoch && reply.Version.Counter >= s.live.Counter
		if replacesSealing || (forSealing && isNewest) {
			s.sealing = e
		}
		s.keys[id] = e
	})
	if after.verdict != nil {
		key.Destroy()
		return nil, after.verdict
	}
	return e, nil
}

// recordHold runs Config.RecordHold, unless that has succeeded for the versions of s, in minEpoch or later.
func (f *fetcher) recordHold(ctx context.Context, s *state, minEpoch uint64) error {
	versions := workloadkeys.SpanOf(s.live)
	if f.heldVersions == versions && f.heldEpoch >= minEpoch {
		return nil
	}
	name, err := f.readHold(ctx, s)
	if err != nil {
		return f.CheckRefusal(ctx, err)
	}
	if err := f.cfg.RecordHold(ctx, name); err != nil {
		return f.CheckRefusal(ctx, err)
	}
	f.heldVersions = versions
	f.heldEpoch = s.epoch
	return nil
}

// readHold reuses the answer in s, if that was about the hold and is recent.
func (f *fetcher) readHold(ctx context.Context, s *state) (*workloadkeys.Name, error) {
	if s.name != nil && time.Since(s.answeredAt) < VersionLease {
		return s.name, nil
	}
	return f.cfg.Keys.Name(ctx, f.cfg.Name)
}

// protectVersion adds a hold for a blob whose version is older than the common hold of all blobs. That happens if a recovery has lost an
// earlier hold. The blob opens even if this fails.
func (f *fetcher) protectVersion(ctx context.Context, s *state, counter uint64) {
	isOldButEnabled := s.oldestEnabled() <= counter && counter < s.live.Counter
	if !isOldButEnabled {
		return
	}
	name, err := f.readHold(ctx, s)
	if err != nil {
		return
	}
	v := api.Version{Generation: api.FirstGeneration, Counter: counter}
	if counter < name.Version().Counter && !name.MovedPast(v) {
		_ = name.Need(ctx, v) // adds the hold
	}
}

// renewKeys requests the keys that are in use again, until the Ring is closed. So the audit trail shows who still uses them, and the
// Ring learns of refusals that a poll does not reveal, such as that of a key name.
func (r *Ring) renewKeys() {
	for pause.For(r.lifetime, time.Minute) == nil {
		s := r.state.Load()
		for id, e := range s.keys {
			isDue := time.Since(e.fetchedAt) >= renewalAge || e.epoch < s.epoch
			if s.err == nil && isDue && e.used.Load() {
				_, _ = runInTurn(r.lifetime, r, r.fetching, func(ctx context.Context) (struct{}, error) {
					r.fetcher.renew(ctx, id, e)
					return struct{}{}, nil
				})
			}
		}
	}
}

// renew drops a key only if the cluster refuses it. After any other failure, the key stays and remains due.
func (f *fetcher) renew(ctx context.Context, id keyID, old *entry) {
	s := f.state.Load()
	if s.keys[id] != old {
		return
	}
	_, err := f.requestAndStore(ctx, s, id, old.key.Version)
	if refusesVersion(err) || refusal.KindOf(err).IsVerdict() {
		f.cfg.Log.Warn("claviger: the cluster no longer releases a key that was in use", "version", id.version.Counter, "reason", err)
		f.update(func(s *state) { s.dropKeys(func(other keyID) bool { return other == id }) })
	}
}

// refusesVersion reports whether err concerns the requested version, and not the build, the key's name or the cluster.
func refusesVersion(err error) bool {
	refusals := []error{
		&api.Problem{Code: api.CodeNotFound}, workloadkeys.ErrDisabled, workloadkeys.ErrRetired, workloadkeys.ErrNoVersion,
		blobkey.ErrOtherConstraint,
	}
	return slices.ContainsFunc(refusals, func(target error) bool { return errors.Is(err, target) })
}
