package kds

import (
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// ErrVersion means that a request names a version which does not exist.
var ErrVersion = errors.New("kds: no such key version")

// resolveVersionAndRoot is like resolveVersion, but for a policy it also checks the root secret that would derive the key. That
// must be the root that the request names. If the request names none, it must be the root that programs have already used for
// this key name. If a recovery may have caused a refusal, wanted describes the needed version for the approvers.
func resolveVersionAndRoot(m *state.Machine, view state.View, c condition, req *api.KeyRequest) (_ api.Version, wanted *api.Wanted, _ error) {
	requested := req.Version
	if !req.Root.IsZero() {
		requested = api.Version{Counter: requested.Counter, GenerationID: req.Root}
	}
	v, err := resolveVersion(view, c, requested)
	if c.policy == nil {
		return v, nil, err
	}
	if err != nil {
		neverRecovered := view.Generation == api.FirstGeneration
		if neverRecovered || requested.Counter <= c.retired { // then no recovery is to blame
			return v, nil, err
		}
		wanted = &api.Wanted{Reason: api.WantedMissing, Generation: req.Version.Generation, Counter: requested.Counter, Root: req.Root}
		return v, wanted, fmt.Errorf("%w. If a recovery has lost it, the approvers run 'claviger repair %s'", err, c.policy.Name)
	}

	neededGeneration := v.Generation
	if req.Root.IsZero() {
		neededGeneration = m.HeldRoot(c.policy, req.Name, v) // 0 if no root is recorded for this name and version
	}
	actualGeneration := c.rootOf(v)
	if neededGeneration != 0 && neededGeneration != actualGeneration {
		wanted = &api.Wanted{Reason: api.WantedRoot, Generation: neededGeneration, Counter: v.Counter, Root: rootID(view, neededGeneration)}
		return api.Version{}, wanted, fmt.Errorf(
			"%w: the data needs key version %d from root %d (%.16s), but that key version now uses root %d. The approvers run 'claviger repair %s'",
			ErrVersion, v.Counter, neededGeneration, wanted.Root, actualGeneration, c.policy.Name)
	}
	return v, nil, nil
}

// resolveVersion completes a requested version. A version consists of a generation, which selects a root secret, and a counter,
// which grows with each key rotation. In the request, 0 means the newest. It fails if the version does not exist or is retired.
func resolveVersion(view state.View, c condition, v api.Version) (api.Version, error) {
	if v.Generation == 0 && !v.GenerationID.IsZero() {
		v.Generation = generationOf(view, v.GenerationID) // 0 if the root is unknown, which the comparison of ids below refuses
	} else if v.Generation == 0 {
		v.Generation = view.Generation
	}
	if v.Counter == 0 {
		v.Counter = c.counter
	}
	if v.Generation > view.Generation || v.Counter > c.counter {
		return api.Version{}, fmt.Errorf("%w: %d.%d; the newest is %d.%d", ErrVersion, v.Generation, v.Counter, view.Generation, c.counter)
	}
	if v.Counter <= c.retired {
		return api.Version{}, fmt.Errorf("%w: the approvers of the policy have retired key version %d and all before it", ErrVersion, c.retired)
	}
	id := rootID(view, v.Generation)
	if !v.GenerationID.IsZero() && v.GenerationID != id {
		return api.Version{}, fmt.Errorf(
			"%w: the cluster has no root of that generation with id %s; if it was created in an epoch that a recovery abandoned, it is lost",
			ErrVersion, v.GenerationID)
	}
	v.GenerationID = id
	return v, nil
}

// rootOf returns the generation of the root that derives a key version. A counter never uses a root that is older than the one
// at the time of the counter's rotation, because former operators may know the older root.
func (c *condition) rootOf(v api.Version) uint64 {
	if c.policy == nil {
		return v.Generation
	}
	return max(v.Generation, c.policy.RootOf(v.Counter))
}

// rootID returns the id of a generation's root. It is zero if the cluster's feature level is too low for root ids.
func rootID(view state.View, generation uint64) api.ID {
	if i := generation - 1; i < uint64(len(view.GenerationIDs)) { // generation 0 wraps around, and is out of range
		return view.GenerationIDs[i]
	}
	return api.ID{}
}

// generationOf returns the generation of a root, or 0 if the cluster does not have that root.
func generationOf(view state.View, root api.ID) uint64 {
	if root.IsZero() {
		return 0
	}
	return uint64(slices.Index(view.GenerationIDs, [32]byte(root)) + 1) // index 0 is generation 1, and "not found" (-1) becomes 0
}
