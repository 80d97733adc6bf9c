package blobs

import (
	"errors"
	"log/slog"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/internal/workload/blobkey"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// These tests check single rules without a cluster. The generated sequences in enclave/app/apptest check the whole Ring.

func newOfflineRing() *Ring {
	keys := workloadkeys.New(nil, "POLICY:5e")
	session := workload.NewSession(workload.Config{Cluster: keys})
	cfg := Config{Keys: keys, Session: session, Log: slog.New(slog.DiscardHandler), Offline: OfflineLimit}
	r := &Ring{cfg: cfg, fetching: session.NewQueue(nil)}
	r.state.Store(&state{Standing: session.Current()})
	r.fetcher = fetcher{Ring: r, screen: screen{Ring: r, refusals: map[keyID]remembered[error]{}}}
	return r
}

// fail plays a question that has failed.
func (r *Ring) fail(err, verdict error) *state {
	now := *r.state.Load().Standing
	now.Err = err
	now.Verdict = verdict
	r.observe(&now)
	return r.state.Load()
}

func (r *Ring) applyVersions(newest, disabled uint64) *state {
	policy := workload.Policy{Epoch: 1, Live: api.LiveVersions{Generation: 2, Counter: newest, Disabled: disabled}}
	r.observe(&workload.Standing{AskedAt: time.Now(), AnsweredAt: time.Now(), Policy: policy})
	return r.state.Load()
}

func idOfVersion(inherited string, counter uint64) keyID {
	return keyID{inherited: inherited, version: api.Version{Generation: 1, Counter: counter}}
}

// storeKey completes a request that was sent in the state before.
func (r *Ring) storeKey(before *state, id keyID) (*entry, error) {
	released, err := secret.Random(blobkey.Size)
	if err != nil {
		return nil, err
	}
	const forSealing = false
	return r.fetcher.store(before, id, released, &api.KeyReply{ClusterID: api.ID{1}, Epoch: 1, Version: id.version}, forSealing)
}

func TestAnswerDropsOnlyEndedKeys(t *testing.T) {
	first, second, third, inherited := idOfVersion("", 1), idOfVersion("", 2), idOfVersion("", 3), idOfVersion("C:5e", 1)
	for name, c := range map[string]struct {
		newest, disabled uint64
		kept             []keyID
	}{
		"a rotation":         {4, 0, []keyID{first, second, third, inherited}},
		"a disabled version": {3, 1, []keyID{second, third}},
		"a lost rotation":    {2, 0, []keyID{first, second, inherited}},
	} {
		for _, keysAreLate := range []bool{false, true} {
			r := newOfflineRing()
			before := r.applyVersions(3, 0)
			if keysAreLate {
				r.applyVersions(c.newest, c.disabled)
			}
			entries := map[keyID]*entry{}
			for _, id := range []keyID{first, second, third, inherited} {
				e, err := r.storeKey(before, id)
				if err != nil {
					t.Fatal(err)
				}
				entries[id] = e
			}
			after := r.applyVersions(c.newest, c.disabled)
			for id, e := range entries {
				isKept := after.keys[id] != nil
				isUsable := e.key.Derive(new([blobkey.Size]byte), nil, nil)
				if want := slices.Contains(c.kept, id); isKept != want || isUsable != want {
					t.Errorf("%s (late keys: %t): %+v is kept: %t, usable: %t; want %t", name, keysAreLate, id, isKept, isUsable, want)
				}
			}
		}
	}
}

func TestKeyThatArrivesAfterAVerdictIsDiscarded(t *testing.T) {
	r := newOfflineRing()
	before := r.applyVersions(1, 0)
	verdict := api.NewProblem(api.CodePolicyDenied, "the build was revoked")
	r.fail(verdict, verdict)
	if _, err := r.storeKey(before, idOfVersion("", 1)); !errors.Is(err, verdict) {
		t.Errorf("storing the key: got %v, want the verdict", err)
	}
	if keys := r.state.Load().keys; len(keys) > 0 {
		t.Errorf("the ring has the keys %v, want none", slices.Collect(maps.Keys(keys)))
	}
}

func TestVerdictDestroysTheKeys(t *testing.T) {
	r := newOfflineRing()
	e, err := r.storeKey(r.applyVersions(1, 0), idOfVersion("", 1))
	if err != nil {
		t.Fatal(err)
	}
	verdict := api.NewProblem(api.CodePolicyDenied, "the build was revoked")
	after := r.fail(verdict, verdict)
	if len(after.keys) > 0 {
		t.Errorf("the ring has %d keys, want none", len(after.keys))
	}
	if e.key.Derive(new([blobkey.Size]byte), nil, nil) {
		t.Error("the key is still usable")
	}
}

func TestKeysEndAtTheOfflineLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newOfflineRing()
		if _, err := r.storeKey(r.applyVersions(1, 0), idOfVersion("", 1)); err != nil {
			t.Fatal(err)
		}
		keysAfterFailure := func() int { return len(r.fail(workload.ErrNoAnswer, nil).keys) }
		time.Sleep(OfflineLimit - time.Second)
		if got := keysAfterFailure(); got != 1 {
			t.Errorf("keys just before the limit = %d, want 1", got)
		}
		time.Sleep(time.Second)
		if got := keysAfterFailure(); got != 0 {
			t.Errorf("keys at the limit = %d, want 0", got)
		}
	})
}

// A version and a root can both exist, and yet not belong together.
func TestScreenRemembersARefusedVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newOfflineRing()
		s := r.applyVersions(2, 0)
		screen := &r.fetcher.screen
		id := idOfVersion("", 2)
		refused := noSuchVersion("that version uses another root")
		const wasScreened = true
		for range workload.AllowanceSize {
			screen.noteFailure(s, id, refused, wasScreened)
		}
		time.Sleep(workload.AllowancePeriod / 2)
		if err := screen.check(t.Context(), s, id, time.Now()); err != refused {
			t.Errorf("the same version: got %v, want the earlier refusal", err)
		}
		if err := screen.check(t.Context(), s, idOfVersion("", 1), time.Now()); err != nil {
			t.Errorf("another version: got %v, want it to pass", err)
		}
		if err := screen.check(t.Context(), r.applyVersions(3, 0), id, time.Now()); err != nil {
			t.Errorf("after a change of the versions: got %v, want it to pass", err)
		}
	})
}

func TestScreenedRequestIgnoresTheHeadersGeneration(t *testing.T) {
	r := newOfflineRing()
	r.fetcher.screen.roots.value = []api.ID{{1}, {2}}
	id := r.idOf("POLICY:5e", api.Version{Generation: 7, Counter: 1, GenerationID: api.ID{2}})
	if got := r.fetcher.screen.versionOf(id); got.Generation != 2 {
		t.Errorf("the request names generation %d, want that of its root, 2", got.Generation)
	}
}
