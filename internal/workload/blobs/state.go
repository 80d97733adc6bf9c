package blobs

import (
	"context"
	"maps"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/internal/workload/blobkey"
	"github.com/claviger/claviger/kds/api"
)

// state is what a Ring knows at one moment. A published state never changes, so calls read it without a lock.
type state struct {
	*workload.Standing
	confirmedIn uint64 // the last epoch in which the hold of the blobs was found confirmed

	keys    map[keyID]*entry
	sealing *entry // the key of new blobs, or nil; it is one of keys

	pairs map[PairID]remembered[pair] // private keys; a call may still use one that was dropped, so they are not overwritten
}

// awaitsRepair reports whether a restore may have lost something that the blobs need. Their hold can be confirmed before the policy.
func (s *state) awaitsRepair() bool { return s.Unconfirmed && s.confirmedIn != s.Epoch }

// keyID identifies a key.
type keyID struct {
	inherited string // the constraint, unless it is that of new blobs
	version   api.Version
}

// idOf ignores the generation's number if the version names its root, as the cluster does. Otherwise each of its 2^64 values would
// be another key.
func (r *Ring) idOf(constraint string, v api.Version) keyID {
	if constraint != r.cfg.Keys.Constraint() {
		return keyID{inherited: constraint, version: v}
	}
	if !v.GenerationID.IsZero() {
		v.Generation = 0
	}
	return keyID{version: v}
}

// entry is a key in the Ring.
type entry struct {
	key           *blobkey.Key
	epoch         uint64 // in which it was released
	oldestEnabled uint64 // the policy's, when the key was requested
	fetchedAt     time.Time
	used          atomic.Bool // since it was fetched
}

func (e *entry) use() *blobkey.Key {
	if !e.used.Load() { // a write would take the cache line from the other processors
		e.used.Store(true)
	}
	return e.key
}

// update publishes a changed copy of the state, and destroys the keys that it no longer has.
func (r *Ring) update(change func(*state)) (before, after *state) {
	r.mu.Lock()
	defer r.mu.Unlock()
	before = r.state.Load()
	after = new(*before)
	after.keys = make(map[keyID]*entry, len(before.keys)+1)
	maps.Copy(after.keys, before.keys)
	change(after)
	r.state.Store(after)
	for id, e := range before.keys {
		if after.keys[id] != e {
			e.key.Destroy()
		}
	}
	return before, after
}

func (s *state) dropAllKeys() {
	s.dropKeys(func(keyID) bool { return true })
	s.pairs = nil
}

func (s *state) dropKeys(selects func(keyID) bool) {
	for id, e := range s.keys {
		if !selects(id) {
			continue
		}
		delete(s.keys, id)
		if s.sealing == e {
			s.sealing = nil
		}
	}
}

// follow drops the keys that a new standing ends.
func (s *state) follow(now *workload.Standing) {
	before := s.Standing
	s.Standing = now
	if now.Verdict != nil {
		s.dropAllKeys()
	}
	if now.Err != nil {
		return
	}

	// After a restore, the versions can look the same as before and yet have other keys.
	if s.sealing != nil && (now.Epoch != before.Epoch || now.Live.Counter != s.sealing.key.Version.Counter) {
		s.sealing = nil
	}
	if s.pairs != nil && now.Policy != before.Policy {
		s.pairs = nil
	}
	s.dropKeys(func(id keyID) bool {
		if id.inherited != "" { // it ends with a version of the policy that the header does not name
			return s.keys[id].oldestEnabled != now.OldestEnabled()
		}
		return id.version.Counter < now.OldestEnabled() || id.version.Counter > now.Live.Counter
	})
}

// observe is the Ring's observer of its Session.
func (r *Ring) observe(now *workload.Standing) {
	isOffline := false
	_, after := r.update(func(s *state) {
		s.follow(now)
		isOffline = len(s.keys)+len(s.pairs) > 0 && time.Since(s.AnsweredAt) >= r.cfg.Offline
		if isOffline {
			s.dropAllKeys()
		}
	})
	if isOffline {
		r.cfg.Log.Error("claviger: the cluster has not answered for too long, so unsealing has stopped too", "limit", r.cfg.Offline)
	}
	if now.Err != nil {
		return
	}
	r.prefetchNewVersion(after)
	if after.awaitsRepair() && r.checksHold.CompareAndSwap(false, true) {
		r.fetching.Go(func(ctx context.Context) {
			defer r.checksHold.Store(false)
			_ = r.checkHold(ctx) // for Ready; a call would report the error
		})
	}
}
