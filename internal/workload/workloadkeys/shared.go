package workloadkeys

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// Shared is a key that several hosts must agree on although they share no store, such as the key of a project without data. They
// agree through the name's hold, which is the cluster's entry that pins the name to a version. Each host either derives the key at
// that version, or has a copy of the key in its own store.
type Shared struct {
	Source        Source
	Name, Purpose string
	First         uint64 // the counter that this host proposes if the name has no hold
	Record        Record // from this host's store; the methods update it
}

// Derive returns the name's counter and its key. withKey says whether the caller needs the key. If it does not, Derive requests the
// key only if another host has published a check value to compare it with; see Publish. The caller destroys the key.
func (s *Shared) Derive(ctx context.Context, withKey bool) (counter uint64, key secret.Key, err error) {
	k, ofCluster := s.Source.(*Keys)
	if !ofCluster { // other sources have no holds
		counter, err = s.Source.Pin(ctx, s.Name, s.First)
		if err != nil || !withKey {
			return counter, secret.Key{}, err
		}
		key, err = s.Source.At(ctx, s.Name, s.Purpose, counter)
		return counter, key, err
	}

	counter, err = k.withName(ctx, s.Name, func(n *Name) (uint64, error) {
		w := &Workload{Record: s.Record, Authentic: true, First: s.First, InStore: true}
		v, err := w.Select(ctx, n)
		published := n.lastReply.Stamp.KeyCheck
		if err != nil || (!withKey && published == "") {
			s.Record = w.Record
			return v.Counter, err
		}

		key, err = w.Key(ctx, n, s.Purpose, v)
		if err == nil && published != "" && published != CheckValue(key) {
			key.Destroy()
			return 0, ErrOnlyInCopy
		}
		s.Record = w.Record
		return v.Counter, err
	})
	return counter, key, err
}

// ErrOnlyInCopy means that a shared key differs from the copy whose check value another host has published.
var ErrOnlyInCopy = fmt.Errorf("%w: another host has the key in its store, from before a handover, a migration or a rotation", ErrOtherKey)

// Publish stores the check value of this host's copy of the key in the hold, so that no other host derives a different key. The
// counter is the version of the copy, or 0 if the copy is not known to be one of the policy's keys. If another host has published
// a different check value, the error matches ErrOtherKey.
func (s *Shared) Publish(ctx context.Context, storedKey secret.Key, counter uint64) error {
	k, ofCluster := s.Source.(*Keys)
	if !ofCluster {
		_, err := s.Source.Pin(ctx, s.Name, s.First)
		return err
	}
	_, err := k.withName(ctx, s.Name, func(n *Name) (uint64, error) {
		return 0, s.publishCheckValue(ctx, n, CheckValue(storedKey), counter)
	})
	if errors.Is(err, ErrRetired) { // no host can derive a retired version
		return nil
	}
	return err
}

// publishCheckValue writes a check value to the name's hold, unless the other hosts derive the same key anyway.
func (s *Shared) publishCheckValue(ctx context.Context, n *Name, check string, counter uint64) error {
	// If this host once received the key from the cluster, its record knows the counter.
	for _, received := range s.Record.Keys {
		if received.Value == check {
			counter = received.Version.Counter
		}
	}

	for range maxHoldWrites {
		hold := n.lastReply.Hold
		published := n.lastReply.Stamp.KeyCheck
		switch {
		case published == check:
			return nil
		case published != "":
			return ErrOnlyInCopy
		case counter > 0 && hold.Counter == counter:
			// The other hosts derive this very key.
			return nil
		case hold.Counter > 0 && n.lastReply.Stamp.Revision.Epoch == 0:
			// The hold is from an earlier release, under which another host may have derived a different key. That host's
			// data needs its key, so both keys stay in use.
			return nil
		case hold.Counter == 0:
			hold = *holdOf(FirstOfApp(n.Live(), cmp.Or(counter, s.First)))
		}

		// Repeats marks the write as no deliberate change of the version. Such a write also works while the holds are unconfirmed.
		req := api.HoldRequest{Set: &hold, KeyCheck: check, Repeats: true}
		if !n.lastReply.Unconfirmed {
			req.If = new(n.lastReply.Hold) // write only if the hold has not changed
		}
		if err := n.requestHold(ctx, req); err != nil {
			return err
		}
		// Below feature level 17, the cluster stores no stamp, so the check value would never appear in a reply.
		if n.lastReply.Outcome == api.HoldDone && n.lastReply.Stamp == (api.HoldStamp{}) {
			return nil
		}
	}
	return errContended
}
