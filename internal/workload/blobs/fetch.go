package blobs

import (
	"context"
	"errors"
	"time"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/workload"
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

	// The last reply about the hold of the blobs. It is reused while it is recent, and until the Session's next question.
	hold       *workloadkeys.Name
	holdState  *workload.Standing
	holdReadAt time.Time
}

// fetchForSealing stores the key of new blobs. The caller must read the state again, because the policy may have changed meanwhile.
func (f *fetcher) fetchForSealing(ctx context.Context) error {
	s := f.state.Load()
	if s.sealing != nil || s.Verdict != nil {
		return nil
	}
	if !f.isHeld(s, s.Epoch) {
		name, err := f.readHoldWithKey(ctx, s)
		if err != nil {
			return f.CheckRefusal(ctx, err)
		}
		defer name.Close()
		if err := f.recordHold(ctx, s, name); err != nil {
			return err
		}
		if adopted, err := f.adoptKey(ctx, s, name); adopted || err != nil {
			return err
		}
	}
	key, reply, err := keyroot.ForNewData(ctx, heldKeys{f.cfg.Cluster}, f.requestFor(keyID{}, api.Version{}))
	if err != nil {
		return f.CheckRefusal(ctx, err)
	}
	const forSealing = true
	_, err = f.store(s, f.idOf(f.cfg.Keys.Constraint(), reply.Version), key, &reply, forSealing)
	return err
}

// adoptKey stores the key of new blobs, if a reply about their hold has carried it.
func (f *fetcher) adoptKey(ctx context.Context, s *state, name *workloadkeys.Name) (adopted bool, _ error) {
	key, reply, ok := name.TakeNewestKey()
	name.Close()
	if !ok {
		return false, nil
	}
	if !f.isHeld(s, s.Epoch) {
		if err := f.recordHold(ctx, s, name); err != nil {
			key.Destroy()
			return false, err
		}
	}
	const forSealing = true
	_, err := f.store(s, f.idOf(f.cfg.Keys.Constraint(), reply.Version), key, &reply, forSealing)
	return err == nil, err
}

// fetchForBlob returns the key that a header names. Anybody may have written that header.
func (f *fetcher) fetchForBlob(ctx context.Context, id keyID, v api.Version, called time.Time) (*blobkey.Key, error) {
	if e := f.state.Load().keys[id]; e != nil { // an earlier caller has fetched it
		return e.use(), nil
	}
	if _, err := f.cfg.Session.Recent(ctx, called.Add(-VersionLease)); err != nil {
		return nil, err
	}
	s := f.state.Load()
	if s.Err != nil {
		return nil, s.Err
	}

	// While few blobs are bad, the cluster decides about each. Its refusal is exact, and tells the approvers of a version that is
	// still needed. Inherited keys are always screened, because the cluster does not see which one is asked for.
	isScreened := id.inherited != "" || !f.screen.failures.HasRoom()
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
	if !f.isHeld(s, anyEpoch) {
		name, err := f.readHold(ctx, s)
		if err != nil {
			return nil, f.CheckRefusal(ctx, err)
		}
		if err := f.recordHold(ctx, s, name); err != nil {
			return nil, err
		}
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
	e := &entry{key: key, epoch: before.Epoch, oldestEnabled: before.OldestEnabled(), fetchedAt: time.Now()}
	_, after := f.update(func(s *state) {
		if s.Verdict != nil { // the host has delayed the key until after the revocation
			return
		}
		replacesSealing := s.sealing != nil && s.sealing == s.keys[id]
		isNewest := reply.Epoch == s.Epoch && reply.Version.Counter >= s.Live.Counter
		if replacesSealing || (forSealing && isNewest) {
			s.sealing = e
		}
		s.keys[id] = e
	})
	if after.Verdict != nil {
		key.Destroy()
		return nil, after.Verdict
	}
	return e, nil
}

// isHeld reports whether Config.RecordHold has succeeded for the versions of s, in minEpoch or later.
func (f *fetcher) isHeld(s *state, minEpoch uint64) bool {
	return f.heldVersions == workloadkeys.SpanOf(s.Live) && f.heldEpoch >= minEpoch
}

func (f *fetcher) recordHold(ctx context.Context, s *state, name *workloadkeys.Name) error {
	err := f.cfg.RecordHold(ctx, name)
	if errors.Is(err, workloadkeys.ErrRetired) { // the reply about the hold may be from before the retirement
		name, err = f.cfg.Keys.Name(ctx, f.cfg.Name)
		if err == nil {
			f.noteHold(name, s)
			err = f.cfg.RecordHold(ctx, name)
		}
	}
	if err != nil {
		return f.CheckRefusal(ctx, err)
	}
	f.heldVersions = workloadkeys.SpanOf(s.Live)
	f.heldEpoch = s.Epoch
	return nil
}

func (f *fetcher) hasRecentHold(s *state) bool {
	return f.holdState == s.Standing && time.Since(f.holdReadAt) < VersionLease
}

func (f *fetcher) readHold(ctx context.Context, s *state) (*workloadkeys.Name, error) {
	if f.hasRecentHold(s) {
		return f.hold, nil
	}
	name, err := f.cfg.Keys.Name(ctx, f.cfg.Name)
	if err != nil {
		return nil, err
	}
	f.noteHold(name, s)
	return name, nil
}

// readHoldWithKey is like readHold, but its reply or a write of the hold can carry the key of new blobs. The caller closes the Name.
func (f *fetcher) readHoldWithKey(ctx context.Context, s *state) (*workloadkeys.Name, error) {
	if f.hasRecentHold(s) {
		f.hold.WantNewestKey(seal.Purpose)
		return f.hold, nil
	}
	name, err := f.cfg.Keys.NameAndNewestKey(ctx, f.cfg.Name, seal.Purpose)
	if err != nil {
		return nil, err
	}
	f.noteHold(name, s)
	return name, nil
}

// noteHold keeps a reply about the hold, which was requested in the state s.
func (f *fetcher) noteHold(name *workloadkeys.Name, s *state) {
	f.hold = name
	f.holdState = s.Standing
	f.holdReadAt = time.Now()
	if hold := name.View(); !hold.Unconfirmed && hold.Epoch != s.confirmedIn {
		f.update(func(s *state) { s.confirmedIn = hold.Epoch })
	}
}

// protectVersion adds a hold for a blob whose version is older than the common hold of all blobs. That happens if a recovery has lost an
// earlier hold. The blob opens even if this fails.
func (f *fetcher) protectVersion(ctx context.Context, s *state, counter uint64) {
	isOldButEnabled := s.OldestEnabled() <= counter && counter < s.Live.Counter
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
func (r *Ring) renewKeys(ctx context.Context) {
	for pause.For(ctx, time.Minute) == nil {
		s := r.state.Load()
		for id, e := range s.keys {
			isDue := time.Since(e.fetchedAt) >= renewalAge || e.epoch < s.Epoch
			if s.Err == nil && isDue && e.used.Load() {
				_, _ = workload.InTurn(ctx, r.fetching, func(ctx context.Context) (struct{}, error) {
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
	return workloadkeys.RefusesVersion(err) || errors.Is(err, blobkey.ErrOtherConstraint)
}
