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
	// ErrBack means that a published log is shorter than it was.
	ErrBack = errors.New("tiles: THE LOG WAS ROLLED BACK")
	// ErrUnpublished means that a receipt is newer than the published log.
	ErrUnpublished = errors.New("tiles: not published yet")
	// ErrOtherLog means that a receipt does not belong to the published log.
	ErrOtherLog = errors.New("tiles: THE RECEIPT DOES NOT MATCH the published log")
)

// Watcher follows a published log. It trusts only the identity key, and the witnesses if it has a policy for them.
type Watcher struct {
	ClusterID   api.ID
	IdentityKey ed25519.PublicKey
	Place       *Place
	Witnesses   *witness.Group // nil: signatures of witnesses are not checked
}

// Sight is the result of Watcher.Look: the state of the log at one poll.
type Sight struct {
	Note      api.LogHead // pass it to the next Look
	Epoch     uint64
	Size      int64
	Root      api.ID
	New       int64 // leaves added since the last Look; all leaves at the first Look
	Recovered *Recovered
}

// Recovered reports that the log of a new epoch has replaced the log of the last Look.
type Recovered struct {
	From uint64 // the epoch of the last Look
	Kept int64  // leaves of the old log that the new log keeps
	Lost int64  // published leaves of the old log that are missing from the new log
	// LostBetween counts further leaves that are gone. They were published in epochs after From and before the new epoch. The
	// watcher has not seen those epochs.
	LostBetween int64
}

// Look reads the newest head, and checks that the log has only grown. Pass it the Sight.Note of the previous call, or zero
// for the first call. ErrBack, ErrWitnesses and a *ForkError are faults of the log. Other errors are faults of the server
// or directory that holds its files.
func (w *Watcher) Look(ctx context.Context, seen api.LogHead) (*Sight, error) {
	var last verifiedHead
	if seen.Note != "" {
		signed, err := seen.Open(w.IdentityKey, w.ClusterID)
		if err != nil {
			return nil, fmt.Errorf("the saved checkpoint: %w", err)
		}
		last = verifiedHead{signed, seen}
	}
	epoch, err := w.Place.readLatestEpoch(ctx)
	if err != nil {
		return nil, err
	}
	if epoch < last.Epoch {
		return nil, fmt.Errorf("%w: to epoch %d, after epoch %d", ErrBack, epoch, last.Epoch)
	}
	current, log, err := w.openWitnessedLog(ctx, epoch)
	if err != nil {
		return nil, err
	}
	out := &Sight{Note: current.note, Epoch: current.Epoch, Size: current.N, Root: api.ID(current.Hash), New: current.N}
	switch {
	case last.Epoch == 0: // the first Look has nothing to compare with
	case last.Epoch < epoch:
		out.Recovered, err = w.compareEpochs(ctx, last, epochLog{current, log})
		if err != nil {
			return nil, err
		}
		out.New = current.N - min(out.Recovered.Kept, last.N)
	default:
		if err := checkExtends(log, current, last); err != nil {
			return nil, err
		}
		out.New = current.N - last.N
	}
	return out, nil
}

// epochLog is the published log of one epoch.
type epochLog struct {
	verifiedHead
	hashes tlog.HashReader
}

// compareEpochs compares the log of a new epoch with all logs that were published since the last Look.
func (w *Watcher) compareEpochs(ctx context.Context, last verifiedHead, current epochLog) (*Recovered, error) {
	oldHead, oldHashes, err := w.openLog(ctx, last.Epoch) // it may have grown after the last Look
	if err != nil {
		return nil, err
	}
	if err := checkExtends(oldHashes, oldHead, last); err != nil {
		return nil, err
	}
	kept, err := commonPrefixLength(oldHashes, current.hashes, min(oldHead.N, current.N))
	if err != nil {
		return nil, err
	}
	r := &Recovered{From: last.Epoch, Kept: kept, Lost: oldHead.N - kept}

	// Count the lost leaves of the epochs in between. Their logs share prefixes, and each leaf must be counted only once.
	counted := []epochLog{current, {oldHead, oldHashes}}
	for epoch := last.Epoch + 1; epoch < current.Epoch && ctx.Err() == nil; epoch++ { // bounded, because the cluster has signed both epochs
		between, hashes, err := w.openLog(ctx, epoch)
		if errors.Is(err, fs.ErrNotExist) { // no publisher has seen that epoch
			continue
		}
		if err != nil {
			return nil, err
		}
		var shared int64 // leaves that are kept, or counted as lost already
		for _, other := range counted {
			n, err := commonPrefixLength(hashes, other.hashes, min(between.N, other.N))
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

// checkExtends refuses a head whose log does not extend the log of the last Look.
func checkExtends(log tlog.HashReader, current, last verifiedHead) error {
	if last.N > current.N {
		return fmt.Errorf("%w: to %d leaves, after %d", ErrBack, current.N, last.N)
	}
	return checkSameLog(log, current, last)
}

// openWitnessedLog is like openLog, and demands that enough witnesses have signed the head.
func (w *Watcher) openWitnessedLog(ctx context.Context, epoch uint64) (verifiedHead, tlog.HashReader, error) {
	head, log, err := w.openLog(ctx, epoch)
	if err != nil {
		return head, log, err
	}
	if w.Witnesses != nil && !w.Witnesses.Satisfied([]byte(head.note.Note)) {
		return head, log, fmt.Errorf("%w have signed the checkpoint of %d leaves", ErrWitnesses, head.N)
	}
	return head, log, nil
}

// openLog returns the published log of an epoch, under its verified head.
func (w *Watcher) openLog(ctx context.Context, epoch uint64) (verifiedHead, tlog.HashReader, error) {
	note, err := w.Place.readHead(ctx, epoch)
	if err != nil {
		return verifiedHead{}, nil, err
	}
	signed, err := note.Open(w.IdentityKey, w.ClusterID)
	if err != nil {
		return verifiedHead{}, nil, err
	}
	if signed.Epoch != epoch {
		return verifiedHead{}, nil, fmt.Errorf("%w: it belongs to epoch %d, not %d", api.ErrLogHead, signed.Epoch, epoch)
	}
	return verifiedHead{signed, note}, w.Place.hashReader(ctx, epochDir(epoch), signed.Tree), nil
}

// commonPrefixLength returns how many leading leaves two logs share, at most limit.
func commonPrefixLength(one, other tlog.HashReader, limit int64) (int64, error) {
	var failed error
	n := sort.Search(int(limit), func(n int) bool { // finds the first leaf that differs
		if failed != nil {
			return true
		}
		// The trees of the first n+1 leaves end with leaf n.
		a, errA := tlog.TreeHash(int64(n)+1, one)
		b, errB := tlog.TreeHash(int64(n)+1, other)
		failed = errors.Join(errA, errB)
		return a != b
	})
	return int64(n), failed
}

// Check returns nil if a verified receipt belongs to the published log. The receipt's head must be a head of that log.
// ErrUnpublished means that the published log does not reach the receipt yet. ErrWitnesses means that too few witnesses have signed
// the log.
func (w *Watcher) Check(ctx context.Context, r *api.Receipt) error {
	head, log, err := w.openWitnessedLog(ctx, r.Epoch)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: nothing of epoch %d", ErrUnpublished, r.Epoch)
	}
	if err != nil {
		return err
	}
	if r.TreeSize > uint64(head.N) {
		return fmt.Errorf("%w: its checkpoint has %d leaves, and the published log has %d", ErrUnpublished, r.TreeSize, head.N)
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
