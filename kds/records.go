package kds

import (
	"context"
	"errors"
	"slices"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// releaseEntries is how many entries are under way while more releases gather. With a second one, entries are half as large: the first
// releases to come would share an entry with few others.
const releaseEntries = 1

// recording is a release on its way into the log.
type recording struct {
	entry     state.Entry // of the release alone
	release   state.Joining
	clusterID api.ID
	epoch     uint64
	rationed  bool // by quotas, which the state keeps from state.LevelQuotas on
}

// place is where a release is in the log, under a signed head. All releases of an entry share the head.
type place struct {
	state.Head
	signature []byte
	index     uint64
	proof     func(index uint64) [][32]byte
	void      error // why there is none
}

// settleRelease is settle for a key, a secret or a certificate. It also decides anew when a change of the leader leaves the record's fate
// unknown. That is safe here: at worst the log has the record of a release that reached nobody, as after a lost reply. Steps of registers,
// holds and statements are not repeated, because their second result could hide the first.
func settleRelease[T any](ctx context.Context, s *Service, decide func() (T, error)) (T, error) {
	return settle(ctx, s, func() (T, error) {
		for round := 1; ; round++ {
			if decision, err := decide(); !errors.Is(err, ErrOutcomeUnknown) || round == attempts {
				return decision, err
			}
		}
	})
}

// commit puts the record of a release into the log. From state.LevelBatches on it shares an entry with those that arrive together.
func (s *Service) commit(ctx context.Context, view state.View, e state.Entry) (place, error) {
	release, err := state.Join(e)
	if err != nil {
		return place{}, err
	}
	_, inline := e.(*state.Release)
	r := &recording{e, release, view.ClusterID, view.Epoch, inline && s.slot != "" && view.Level >= state.LevelQuotas}
	var done []place
	if view.Level < state.LevelBatches {
		done, err = s.commitReleases(ctx, []*recording{r})
	} else {
		done, err = s.records.Call(ctx, r)
	}
	if err != nil {
		return place{}, err
	}
	if done[0].void != nil {
		return place{}, &state.Rejected{Err: done[0].void}
	}
	return done[0], nil
}

// commitReleases makes one entry of releases, and one signature for those that counted.
func (s *Service) commitReleases(ctx context.Context, list []*recording) ([]place, error) {
	rationed := slices.ContainsFunc(list, func(r *recording) bool { return r.rationed })
	if len(list) == 1 && !rationed {
		done, err := state.Commit[state.Released](ctx, s.store.Submit, list[0].entry)
		if err != nil {
			return nil, err
		}
		out, err := s.signHead(list[0], state.Head{Size: done.Size, Root: done.Root})
		out.index, out.proof = done.Index, func(uint64) [][32]byte { return done.Proof }
		return []place{out}, err
	}
	joining := make([]state.Joining, len(list))
	for i := range list {
		joining[i] = list[i].release
	}
	var entry state.Entry = state.Together(joining)
	if rationed {
		entry = &state.Rationed{Slot: s.slot, Time: s.judge.Now().Unix(), Releases: *state.Together(joining)}
	}
	done, err := state.Commit[state.ReleasedTogether](ctx, s.store.Submit, entry)
	if err != nil {
		return nil, err
	}
	out := make([]place, len(list))
	var head place
	for i, r := range done.Results {
		if r.Err != nil {
			out[i].void = r.Err
			continue
		}
		if head.signature == nil { // what counts is of the epoch that the head is of
			if head, err = s.signHead(list[i], done.Head); err != nil {
				return nil, err
			}
			head.proof = done.Proofs()
		}
		out[i] = head
		out[i].index = r.Index
	}
	return out, nil
}

func (s *Service) signHead(r *recording, head state.Head) (place, error) {
	signature, err := api.SignCheckpoint(s.secrets.Identity(), r.clusterID, r.epoch, head.Size, head.Root)
	return place{Head: head, signature: signature}, err
}
