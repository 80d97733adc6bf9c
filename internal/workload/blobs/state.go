package blobs

import (
	"maps"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/workload/blobkey"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
)

// state is what a Ring knows at one moment. A published state never changes, so calls read it without a lock.
type state struct {
	askedAt time.Time // when the last question began; not when it ended, because the host can delay a reply
	err     error     // why that question has failed
	verdict error     // the refusal of this build, until the cluster allows it again

	policyView           // from the last answer
	answeredAt time.Time // when the question of that answer began

	keys    map[keyID]*entry
	sealing *entry // the key of new blobs, or nil; it is one of keys
}

// policyView is what an answer says about the policy.
type policyView struct {
	policyState
	// These are set only if the question was about the hold of the program's blobs. Only key requests may use name.
	name        *workloadkeys.Name
	hasReadHold bool   // a poll does not
	oldestHeld  uint64 // the oldest version that the blobs may have; 0 if there are none
}

type policyState struct {
	epoch       uint64
	live        api.LiveVersions
	unconfirmed bool
}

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

func everyKey(keyID) bool { return true }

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

// answer is the result of one question.
type answer struct {
	policyView
	askedAt time.Time
	err     error
}

// apply brings the state up to date with an answer.
func (s *state) apply(a answer) {
	s.askedAt = a.askedAt
	s.err = a.err
	if refusal.KindOf(a.err).IsVerdict() {
		s.verdict = a.err
		s.dropKeys(everyKey)
	}
	if a.err != nil {
		return
	}

	// After a restore, the versions can look the same as before and yet have other keys.
	if s.sealing != nil && (a.epoch != s.epoch || a.live.Counter != s.sealing.key.Version.Counter) {
		s.sealing = nil
	}
	s.dropKeys(func(id keyID) bool {
		if id.inherited != "" { // it ends with a version of the policy that the header does not name
			return s.keys[id].oldestEnabled != a.oldestEnabled()
		}
		return id.version.Counter < a.oldestEnabled() || id.version.Counter > a.live.Counter
	})
	s.policyView = a.policyView
	s.answeredAt = a.askedAt
	s.verdict = nil
}

func (p *policyState) oldestEnabled() uint64 { return workloadkeys.SpanOf(p.live).OldestEnabled() }

// condition summarizes a state for Ready and for the log.
type condition int

const (
	ready condition = iota
	away
	denied
	unconfirmed
)

// condition also returns the reason, unless the condition is ready.
func (s *state) condition() (condition, error) {
	switch {
	case s.verdict != nil:
		return denied, s.verdict
	case s.err != nil:
		return away, s.err
	case s.unconfirmed:
		return unconfirmed, workloadkeys.ErrUnconfirmed
	}
	return ready, nil
}
