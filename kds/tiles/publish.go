package tiles

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/transparency-dev/formats/witness"
	"golang.org/x/mod/sumdb/tlog"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

var (
	// ErrLeaves means that no node supplies the leaves that a head commits to.
	ErrLeaves = errors.New("tiles: the leaves are unavailable")
	// ErrSilent means that no node has returned a valid head of the newest epoch.
	ErrSilent = errors.New("tiles: no node serves the log's checkpoint")
	// ErrWitnesses means that too few witnesses have signed a head.
	ErrWitnesses = errors.New("tiles: too few witnesses")
)

// ForkError means that the cluster has signed two heads that do not belong to one log. Somebody has run a copy of the cluster, or
// has rolled back a part of its history. The two notes prove that to everybody.
type ForkError struct {
	One, Other api.LogHead
}

// Error reports the fork, with advice.
func (e *ForkError) Error() string {
	return "tiles: THE LOG HAS FORKED: the cluster has signed two inconsistent checkpoints. Keep both, and find out who has cloned the cluster or rolled it back"
}

// Node is a node of the cluster. A client.Client implements it.
type Node interface {
	LogHead(ctx context.Context) (api.LogHead, error)
	// LogLeaves returns leaves, and the index of the first leaf. That index equals from, or is higher if the node does not have that
	// leaf.
	LogLeaves(ctx context.Context, from uint64) (first uint64, leaves [][32]byte, err error)
}

// Publisher publishes the log of a cluster below a directory. It is not safe for concurrent use, and only one process may publish
// to the directory.
type Publisher struct {
	ClusterID   api.ID
	IdentityKey ed25519.PublicKey
	Dir         string
	Witnesses   *witness.Group // nil: no witness is asked
	Web         *http.Client   // for witnesses; nil: http.DefaultClient

	lastCleanupSize map[string]int64 // by directory, the log size at the last removal of partial tiles
}

// Published describes the log after a call of Publish.
type Published struct {
	Epoch     uint64
	Size      int64
	Root      api.ID
	New       int64    // leaves that this call has added
	Witnessed int      // signatures of witnesses that this call has added to the head
	Silent    []string // an error text for each witness that did not sign
}

type verifiedHead struct {
	api.SignedHead
	note api.LogHead
}

// Publish extends the published log up to the newest head that the nodes show. All their heads must belong to the same log.
// Otherwise the error is a *ForkError.
func (p *Publisher) Publish(ctx context.Context, nodes []Node) (*Published, error) {
	heads, err := p.fetchHeads(ctx, nodes)
	if err != nil {
		return nil, err
	}
	epoch := heads[0].Epoch // all heads belong to the newest epoch
	place := &Place{name: p.Dir}
	dir := epochDir(epoch)
	latestEpoch, err := place.readLatestEpoch(ctx)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if latestEpoch > epoch { // servers of an earlier epoch may still run
		return nil, fmt.Errorf("%w of epoch %d, which is published: those that answer are of epoch %d, which has ended", ErrSilent, latestEpoch, epoch)
	}

	published, err := p.publishedHead(ctx, place, epoch)
	if err != nil {
		return nil, err
	}
	newest := heads[0]           // fetchHeads puts the longest first
	if published.N >= newest.N { // the nodes that answer may be behind
		newest = published
	} else if err := p.extendOrRebuild(ctx, place, published, newest, nodes); err != nil {
		return nil, p.saveForkProof(err)
	}
	log := place.hashReader(ctx, dir, newest.Tree)
	for _, h := range heads {
		if err := checkSameLog(log, newest, h); err != nil {
			return nil, p.saveForkProof(err)
		}
	}

	out := &Published{Epoch: newest.Epoch, Size: newest.N, Root: api.ID(newest.Hash), New: newest.N - published.N}
	// Even without new leaves, the file "latest" must be up to date. A publisher may have stopped after writing the head and before
	// writing that file, and watchers follow only that file.
	upToDate := out.New == 0 && latestEpoch == newest.Epoch
	if upToDate && (p.Witnesses == nil || p.Witnesses.Satisfied([]byte(newest.note.Note))) {
		return out, nil
	}
	if p.Witnesses != nil {
		if err := p.cosignHead(ctx, &newest, published.N, log, out); err != nil {
			return nil, err
		}
	}
	if err := place.writeFile(dir+"/"+checkpointFile, []byte(newest.note.Note)); err != nil {
		return nil, err
	}
	if err := place.writeFile(latestFile, []byte(dir+"\n")); err != nil {
		return nil, err
	}

	// Remove a partial tile only if its full tile already existed at the previous head. Readers of the previous head may still need
	// the other partial tiles.
	cleanedSize := p.lastCleanupSize[dir]
	p.lastCleanupSize = map[string]int64{dir: published.N}
	return out, place.removeOldPartials(dir, cleanedSize, published.N, newest.N)
}

// cosignHead replaces the witnesses' signatures on a head with new ones, and fills in result.Witnessed and result.Silent. It
// fails unless the new signatures satisfy the witness policy. lastSize is the size of the log that was published before.
func (p *Publisher) cosignHead(ctx context.Context, head *verifiedHead, lastSize int64, log tlog.HashReader, result *Published) error {
	head.note = withoutCosignatures(head.note)
	signatureLines, failures := p.collectCosignatures(ctx, *head, lastSize, log)
	result.Silent = failures
	for _, line := range signatureLines {
		if len(head.note.Note)+len(line) <= api.MaxCosignedNote { // a longer head could not be read, not even by this publisher
			head.note.Note += line
			result.Witnessed++
		}
	}
	if !p.Witnesses.Satisfied([]byte(head.note.Note)) {
		return fmt.Errorf("%w: %d have signed the new checkpoint, which does not satisfy the witness policy; the published log is unchanged: %q",
			ErrWitnesses, result.Witnessed, result.Silent)
	}
	return nil
}

// withoutCosignatures keeps only the first signature, which is the cluster's.
func withoutCosignatures(h api.LogHead) api.LogHead {
	text, signatures, _ := strings.Cut(h.Note, "\n\n")
	first, _, _ := strings.Cut(signatures, "\n")
	return api.LogHead{Note: text + "\n\n" + first + "\n"}
}

// fetchHeads returns the nodes' verified heads of the newest epoch, the longest first.
func (p *Publisher) fetchHeads(ctx context.Context, nodes []Node) ([]verifiedHead, error) {
	var heads []verifiedHead
	var failed error
	for _, n := range nodes {
		note, err := n.LogHead(ctx)
		if err != nil {
			failed = errors.Join(failed, err)
			continue
		}
		signed, err := note.Open(p.IdentityKey, p.ClusterID)
		if err != nil {
			failed = errors.Join(failed, err)
			continue
		}
		heads = append(heads, verifiedHead{signed, note})
	}
	if len(heads) == 0 {
		return nil, fmt.Errorf("%w: %w", ErrSilent, failed)
	}
	slices.SortStableFunc(heads, func(a, b verifiedHead) int {
		if a.Epoch != b.Epoch {
			return int(b.Epoch) - int(a.Epoch)
		}
		return int(b.N - a.N)
	})
	return slices.DeleteFunc(heads, func(h verifiedHead) bool { return h.Epoch != heads[0].Epoch }), nil
}

// publishedHead returns the verified head of an epoch, or zero if none is published.
func (p *Publisher) publishedHead(ctx context.Context, place *Place, epoch uint64) (verifiedHead, error) {
	note, err := place.readHead(ctx, epoch)
	if errors.Is(err, fs.ErrNotExist) {
		return verifiedHead{}, nil
	}
	if err != nil {
		return verifiedHead{}, err
	}
	signed, err := note.Open(p.IdentityKey, p.ClusterID)
	if err == nil && signed.Epoch != epoch {
		err = fmt.Errorf("it belongs to epoch %d", signed.Epoch)
	}
	if err != nil {
		return verifiedHead{}, fmt.Errorf("%s/%s/%s is not what was published: %w. Restore it from a backup, or move that directory away to rebuild it. "+
			"Do not delete it, because the nodes may have dropped its leaves", p.Dir, epochDir(epoch), checkpointFile, err)
	}
	return verifiedHead{signed, note}, nil
}

// checkSameLog checks that h is the head of a prefix of the log. If not, it returns a *ForkError. newest is the log's own
// head. If h is longer than the log, h is accepted without a check.
func checkSameLog(log tlog.HashReader, newest, h verifiedHead) error {
	if h.N > newest.N {
		return nil
	}
	root, err := tlog.TreeHash(h.N, log)
	if err != nil {
		return err
	}
	if root != h.Hash {
		return &ForkError{newest.note, h.note}
	}
	return nil
}

// saveForkProof writes the two heads of a *ForkError into the directory. It returns other errors unchanged.
func (p *Publisher) saveForkProof(err error) error {
	fork, ok := errors.AsType[*ForkError](err)
	if !ok {
		return err
	}
	one, _ := fork.One.Open(p.IdentityKey, p.ClusterID)
	other, _ := fork.Other.Open(p.IdentityKey, p.ClusterID)
	name := fmt.Sprintf("fork-%d-%.8s-%.8s.txt", one.Epoch, api.ID(one.Hash), api.ID(other.Hash))
	place := &Place{name: p.Dir}
	writeErr := place.writeFile(name, []byte(fork.One.Note+"\n"+fork.Other.Note))
	return errors.Join(fmt.Errorf("%w; they are in %s", err, filepath.Join(p.Dir, name)), writeErr)
}

// extendOrRebuild adds the leaves between the published head and target. If the published files are damaged, it replaces them.
func (p *Publisher) extendOrRebuild(ctx context.Context, place *Place, published, target verifiedHead, nodes []Node) error {
	dir := epochDir(target.Epoch)
	extendErr := p.appendFromAnyNode(ctx, place, dir, published.Tree, target.SignedHead, nodes)
	if extendErr == nil {
		return nil
	}
	// A rebuild is useless if nothing was published yet, or if the nodes lack a leaf.
	rebuildCanHelp := ctx.Err() == nil && published.N != 0 && !errors.Is(extendErr, errNoLeaf)
	if !rebuildCanHelp {
		return extendErr
	}

	// Either the files are damaged, or the new head does not follow them. To find out which, build the log again in another
	// directory.
	rebuiltDir := fmt.Sprintf("%s.%d", dir, target.N)
	defer os.RemoveAll(filepath.Join(p.Dir, rebuiltDir))
	if err := p.appendFromAnyNode(ctx, place, rebuiltDir, tlog.Tree{}, target.SignedHead, nodes); err != nil {
		if errors.Is(extendErr, errRootMismatch) && errors.Is(err, errRootMismatch) {
			// This may be a fork, but only the other history's leaves could prove that.
			name := fmt.Sprintf("unproven-fork-%d-%d.txt", target.Epoch, published.N)
			suspected := fmt.Errorf(
				"%w. The log may have forked before the nodes' oldest leaf, or their leaves are damaged. Nothing was published; both checkpoints are in %s",
				extendErr, filepath.Join(p.Dir, name))
			writeErr := place.writeFile(name, []byte(published.note.Note+"\n"+target.note.Note))
			return errors.Join(suspected, writeErr)
		}
		return fmt.Errorf("%w. The published log is unchanged: restore any damaged files from a backup", extendErr)
	}
	if err := checkSameLog(place.hashReader(ctx, rebuiltDir, target.Tree), target, published); err != nil {
		return err
	}

	// The rebuilt log continues the published head, so the published files were damaged.
	current := filepath.Join(p.Dir, dir)
	moveAsideErr := durable.Rename(current, fmt.Sprintf("%s.damaged-%d", current, time.Now().Unix()))
	replaceErr := durable.Rename(filepath.Join(p.Dir, rebuiltDir), current)
	return errors.Join(moveAsideErr, replaceErr)
}
