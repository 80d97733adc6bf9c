package workloadkeys

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// Shared is a key that several hosts must agree on although they share no store, such as that of a project without data. Each host
// either derives the key at the version of its hold, or has a copy of it.
type Shared struct {
	Source        Source
	Name, Purpose string
	First         uint64 // the counter that this host proposes if the name has no hold
	Record        Record // from this host's store; the methods update it
}

// Derive returns the name's counter and its key. Without withKey, it requests the key only if it has to compare it with a copy.
// The caller destroys the key.
func (s *Shared) Derive(ctx context.Context, withKey bool) (counter uint64, key secret.Key, err error) {
	k, ofCluster := s.Source.(*Keys)
	if !ofCluster {
		if counter, err = s.Source.Pin(ctx, s.Name, s.First); err == nil && withKey {
			key, err = s.Source.At(ctx, s.Name, s.Purpose, counter)
		}
		return counter, key, err
	}
	counter, err = k.withName(ctx, s.Name, func(n *Name) (uint64, error) {
		w := &Workload{Record: s.Record, Authentic: true, First: s.First, InStore: true}
		v, err := w.Select(ctx, n)
		published := n.lastReply.Stamp.KeyCheck
		if err == nil && (withKey || published != "") {
			key, err = w.Key(ctx, n, s.Purpose, v)
		}
		if err == nil && published != "" && published != CheckValue(key) {
			key.Destroy()
			return 0, ErrOnlyInCopy
		}
		s.Record = w.Record
		return v.Counter, err
	})
	return counter, key, err
}

// ErrOnlyInCopy refuses a shared key that differs from the copy which another host has published.
var ErrOnlyInCopy = fmt.Errorf("%w: another host has the key in its store, from before a handover, a migration or a rotation", ErrOtherKey)

// Publish makes sure that no other host derives a key that differs from this host's copy. The argument counter is the version of the
// copy, or 0 if it is not known to be one of the policy's keys. If another host has published another copy, the error is ErrOtherKey.
func (s *Shared) Publish(ctx context.Context, own secret.Key, counter uint64) error {
	k, ofCluster := s.Source.(*Keys)
	if !ofCluster {
		_, err := s.Source.Pin(ctx, s.Name, s.First)
		return err
	}
	_, err := k.withName(ctx, s.Name, func(n *Name) (uint64, error) {
		check := CheckValue(own)
		for _, had := range s.Record.Keys {
			if had.Value == check {
				counter = had.Version.Counter
			}
		}
		for range maxHoldWrites {
			hold, published := n.lastReply.Hold, n.lastReply.Stamp.KeyCheck
			switch {
			case published == check, published == "" && counter > 0 && hold.Counter == counter:
				return 0, nil
			case published != "":
				return 0, ErrOnlyInCopy
			// Under an earlier release, another host may have derived another key. Its data needs that key, so both keys stay.
			case hold.Counter > 0 && n.lastReply.Stamp.Revision.Epoch == 0:
				return 0, nil
			case hold.Counter == 0:
				hold = *holdOf(FirstOfApp(n.Live(), cmp.Or(counter, s.First)))
			}
			// A repetition is no move, and also works while the holds are unconfirmed.
			req := api.HoldRequest{Set: &hold, KeyCheck: check, Repeats: true}
			if !n.lastReply.Unconfirmed {
				req.If = new(n.lastReply.Hold)
			}
			if err := n.requestHold(ctx, req); err != nil || (n.lastReply.Outcome == api.HoldDone && n.lastReply.Stamp == (api.HoldStamp{})) { // below feature level 17
				return 0, err
			}
		}
		return 0, errContended
	})
	if errors.Is(err, ErrNoHolds) || errors.Is(err, ErrRetired) { // nobody can derive a retired version
		return nil
	}
	return err
}
