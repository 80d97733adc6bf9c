package tiles

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io/fs"
	"sort"

	"github.com/transparency-dev/formats/witness"
	"golang.org/x/mod/sumdb/tlog"

	"github.com/claviger/claviger/kds/api"
)

var (
	// ErrBack says that a published log is shorter than it was.
	ErrBack = errors.New("tiles: THE LOG WENT BACK")
	// ErrUnpublished says that a receipt is newer than what is published.
	ErrUnpublished = errors.New("tiles: not published yet")
	// ErrOtherLog says that a receipt is not of the log that is published.
	ErrOtherLog = errors.New("tiles: THE RECEIPT IS OF ANOTHER LOG than the one that everybody sees")
)

// Watcher follows a published log. It believes nobody but the identity key and, where it has a policy for them, witnesses.
type Watcher struct {
	ClusterID   api.ID
	IdentityKey ed25519.PublicKey
	Place       *Place
	Witnesses   *witness.Group // nil: their signatures are not looked at
}

// Sight is what a Watcher has seen.
type Sight struct {
	Note      api.LogHead // what Look is to be given next time
	Epoch     uint64
	Size      int64
	Root      api.ID
	New       int64 // leaves since the last time; all, the first time
	Recovered *Recovered
}

// Recovered says that the log of a new epoch has taken the place of the one that was seen.
type Recovered struct {
	From uint64 // the epoch before
	Kept int64  // leaves of its log with which the new one begins
	Lost int64  // leaves of it that are gone, of all that were published
	// LostBetween counts further leaves that are gone: epochs between the two have published them, and the watcher has not seen those.
	LostBetween int64
}

// Look reads the newest head and checks that its log goes on from what was seen last; the zero head: nothing was. An error that matches
// ErrBack or ErrWitnesses, or is a *ForkError, is about the log; others are about the place.
func (w *Watcher) Look(ctx context.Context, seen api.LogHead) (*Sight, error) {
	var last head
	if seen.Note != "" {
		signed, err := seen.Open(w.IdentityKey, w.ClusterID)
		if err != nil {
			return nil, fmt.Errorf("what was remembered: %w", err)
		}
		last = head{signed, seen}
	}
	epoch, err := w.Place.latest(ctx)
	if err != nil {
		return nil, err
	}
	if epoch < last.Epoch {
		return nil, fmt.Errorf("%w: to epoch %d, after epoch %d", ErrBack, epoch, last.Epoch)
	}
	now, log, err := w.witnessed(ctx, epoch)
	if err != nil {
		return nil, err
	}
	out := &Sight{Note: now.note, Epoch: now.Epoch, Size: now.N, Root: api.ID(now.Hash), New: now.N}
	switch {
	case last.Epoch == 0:
	case last.Epoch < epoch:
		if out.Recovered, err = w.recovered(ctx, last, epochLog{now, log}); err != nil {
			return nil, err
		}
		out.New = now.N - min(out.Recovered.Kept, last.N)
	default:
		if err := follows(log, now, last); err != nil {
			return nil, err
		}
		out.New = now.N - last.N
	}
	return out, nil
}

// epochLog is the published log of one epoch.
type epochLog struct {
	head
	hashes tlog.HashReader
}

// recovered compares the log of a new epoch with all that were published since the last look.
func (w *Watcher) recovered(ctx context.Context, last head, now epochLog) (*Recovered, error) {
	before, old, err := w.open(ctx, last.Epoch) // it may have grown after the last look
	if err == nil {
		err = follows(old, before, last)
	}
	if err != nil {
		return nil, err
	}
	kept, err := common(old, now.hashes, min(before.N, now.N))
	if err != nil {
		return nil, err
	}
	r := &Recovered{From: last.Epoch, Kept: kept, Lost: before.N - kept}
	counted := []epochLog{now, {before, old}}
	for epoch := last.Epoch + 1; epoch < now.Epoch && ctx.Err() == nil; epoch++ { // the cluster has signed both ends
		between, hashes, err := w.open(ctx, epoch)
		if errors.Is(err, fs.ErrNotExist) { // no publisher has seen that epoch
			continue
		}
		if err != nil {
			return nil, err
		}
		var shared int64 // leaves that are kept, or counted as lost already
		for _, other := range counted {
			n, err := common(hashes, other.hashes, min(between.N, other.N))
			if err != nil {
				return nil, err
			}
			shared = max(shared, n)
		}
		r.LostBetween += between.N - shared
		counted = append(counted, epochLog{between, hashes})
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return r, nil
}

// follows refuses a head whose log does not go on from the one that was seen.
func follows(log tlog.HashReader, now, last head) error {
	if last.N > now.N {
		return fmt.Errorf("%w: to %d leaves, after %d", ErrBack, now.N, last.N)
	}
	return belongs(log, now, last)
}

// witnessed returns the published log of an epoch, under a head that enough witnesses have signed.
func (w *Watcher) witnessed(ctx context.Context, epoch uint64) (head, tlog.HashReader, error) {
	now, log, err := w.open(ctx, epoch)
	if err == nil && w.Witnesses != nil && !w.Witnesses.Satisfied([]byte(now.note.Note)) {
		err = fmt.Errorf("%w have signed the head of %d leaves", ErrWitnesses, now.N)
	}
	return now, log, err
}

// open returns the published log of an epoch.
func (w *Watcher) open(ctx context.Context, epoch uint64) (head, tlog.HashReader, error) {
	note, err := w.Place.head(ctx, epoch)
	if err != nil {
		return head{}, nil, err
	}
	signed, err := note.Open(w.IdentityKey, w.ClusterID)
	if err == nil && signed.Epoch != epoch {
		err = fmt.Errorf("%w: it is of epoch %d, not %d", api.ErrLogHead, signed.Epoch, epoch)
	}
	return head{signed, note}, w.Place.tree(ctx, epochDir(epoch), signed.Tree), err
}

// common returns how many leaves two logs begin with in common, of limit.
func common(one, other tlog.HashReader, limit int64) (int64, error) {
	var failed error
	n := sort.Search(int(limit), func(n int) bool { // the first that differs
		if failed != nil {
			return true
		}
		a, errA := tlog.TreeHash(int64(n)+1, one)
		b, errB := tlog.TreeHash(int64(n)+1, other)
		failed = errors.Join(errA, errB)
		return a != b
	})
	return int64(n), failed
}

// Check reports whether a receipt, which has been verified, is of the published log: the head that it proves its release under must be
// one of that log. An error that matches ErrUnpublished says that it is too early to tell, and one that matches ErrWitnesses that too few
// witnesses have signed the log.
func (w *Watcher) Check(ctx context.Context, r *api.Receipt) error {
	now, log, err := w.witnessed(ctx, r.Epoch)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: nothing of epoch %d", ErrUnpublished, r.Epoch)
	}
	if err != nil {
		return err
	}
	if r.TreeSize > uint64(now.N) {
		return fmt.Errorf("%w: its head has %d leaves, what is published %d", ErrUnpublished, r.TreeSize, now.N)
	}
	root, err := tlog.TreeHash(int64(r.TreeSize), log)
	if err != nil {
		return err
	}
	if root != tlog.Hash(r.RootHash) {
		return fmt.Errorf("%w: at %d leaves", ErrOtherLog, r.TreeSize)
	}
	return nil
}
