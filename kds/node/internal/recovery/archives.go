package recovery

import (
	"context"
	"errors"
	"iter"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/history"
)

// An archive is an old server's encrypted Raft log on disk. Its key is derived from one of the roots (the cluster's root
// secrets). A survivor is an old server that still runs.

// maxEpochs bounds the search for the epoch of an archive. The name of an archive does not contain its epoch, and a record
// decrypts only with the right epoch.
const maxEpochs = api.MaxEpoch

var (
	// errNotOpenedYet marks archives while the roots are missing.
	errNotOpenedYet = errors.New("not opened yet: a survivor has the roots, so no shares were requested; it will be opened and compared before the new epoch begins")
	errDoesNotOpen  = errors.New("its first record cannot be decrypted: it belongs to another cluster or server, or was modified")
	errLaterRoot    = errors.New("it is encrypted under the root of its epoch, which is missing: provide its node's newest roots-*.wrapped, and shares")
	errShorterCopy  = errors.New("another archive of the same server has been read, and this one has no newer entries")
)

// openArchives decrypts the archives once this enclave has the roots. Until then, it asks a survivor to decrypt them.
func (r *recovery) openArchives(ctx context.Context) {
	if r.openedWithRoots {
		return
	}
	r.archives = nil
	r.previewedBy = nil
	r.openedWithRoots = len(r.roots) > 0
	if r.openedWithRoots {
		r.inspectAll(ctx, nil) // no survivor is needed
		return
	}
	if r.previewArchives(ctx) {
		return
	}
	for _, dir := range r.Archives {
		h := &History{Path: frame.Printable(dir), Kind: KindArchive}
		h.markUnusable(errNotOpenedYet)
		r.archives = append(r.archives, h)
	}
}

// openFunc decrypts an archive, and stores its log in h. It sets the epoch and server of h once a record has been decrypted.
type openFunc func(ctx context.Context, dir string, h *History, id raftstore.ServerID) error

// inspectAll reads every archive once. It decrypts them with openAtSurvivor, or with the roots if that function is nil.
func (r *recovery) inspectAll(ctx context.Context, openAtSurvivor openFunc) {
	i := &inspector{clusterID: r.ClusterID, self: r.Self, roots: r.roots, records: r.Records, openAtSurvivor: openAtSurvivor}
	for _, dir := range r.Archives {
		if ctx.Err() != nil {
			return
		}
		h := i.inspectArchive(ctx, dir)
		old := findHistory(r.archives, h.Server)
		if h.Problem == "" && old != nil {
			// A server belongs to one epoch. If two archives belong to the same server, the longer archive counts. The order
			// in which the host lists them does not matter.
			if h.Sequence > old.Sequence {
				*old, *h = *h, *old // now h is the shorter one
			}
			h.markUnusable(errShorterCopy)
		}
		r.archives = append(r.archives, h)
	}
}

// inspector reads archives with the recovered roots.
type inspector struct {
	clusterID      api.ID
	self           api.ID
	roots          rootSets
	records        func(dir string) iter.Seq2[[]byte, error]
	openAtSurvivor openFunc // if set, it is used instead of the roots
}

// inspectArchive reads one archive. Every record is attacker input until it has been authenticated with this cluster's key,
// at its own position. An unusable archive is only marked in the result, because one broken disk must not hide the others.
func (i *inspector) inspectArchive(ctx context.Context, dir string) *History {
	h := &History{Path: frame.Printable(dir), Kind: KindArchive}
	if err := i.openAndReplay(ctx, dir, h); err != nil {
		h.markUnusable(err)
	}
	return h
}

func (i *inspector) openAndReplay(ctx context.Context, dir string, h *History) error {
	id, err := raftstore.ParseServerID(filepath.Base(dir))
	if err != nil {
		return errors.New("the directory must be named after its server id, as the node made it: 64 hex digits")
	}
	if api.ID(id) == i.self {
		return errors.New("this is the recovering node's own archive")
	}
	open := i.openAtSurvivor
	if open == nil {
		open = i.openWithRoots
	}
	if err := open(ctx, dir, h, id); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return h.replayLog(i.clusterID)
}

func (i *inspector) openWithRoots(ctx context.Context, dir string, h *History, id raftstore.ServerID) error {
	key, err := i.findArchiveKey(ctx, dir, h, id)
	if err != nil {
		return err
	}
	defer key.Destroy()
	h.Server = api.ID(id)
	if err := i.roots.checkArchiveRoot(h.encryptedUnder, h.Epoch); err != nil {
		return err
	}
	chain := raftstore.Chain{ClusterID: i.clusterID, Epoch: h.Epoch, Server: id}
	h.log, err = history.Inspect(untilCancelled(ctx, i.records(dir)), key, chain)
	return err
}

func untilCancelled(ctx context.Context, records iter.Seq2[[]byte, error]) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		for r, err := range records {
			if ctx.Err() != nil {
				yield(nil, ctx.Err())
				return
			}
			if !yield(r, err) {
				return
			}
		}
	}
}

// archiveRoot is a root, with the range of epochs whose archives it may encrypt.
type archiveRoot struct {
	root        api.ID
	first, last uint64
}

// findArchiveKey returns the key of an archive, and sets the epoch and root of h. A root that was made for an epoch encrypts
// the archives of that epoch. The first root encrypts the archives of all other epochs.
func (i *inspector) findArchiveKey(ctx context.Context, dir string, h *History, id raftstore.ServerID) (secret.Key, error) {
	var tried []archiveRoot // several sets may contain the same root
	failed := errDoesNotOpen
	var markedEpoch uint64 // the epoch in the first record's mark, if the root of that epoch is missing
	for _, set := range i.roots {
		ids := set.GenerationIDs()
		for index, epoch := range slices.Backward(set.RootEpochs()) {
			candidate := archiveRoot{root: ids[index], first: epoch, last: epoch}
			if index == 0 { // the first root
				candidate.first, candidate.last = 1, maxEpochs
			}
			if candidate.first == 0 || slices.Contains(tried, candidate) { // with epoch 0, the root encrypts no archive
				continue
			}
			tried = append(tried, candidate)
			generation := uint64(index + 1) // generations count from 1
			key, err := set.ArchiveKeyOf(generation, id)
			if err != nil {
				return secret.Key{}, err
			}
			h.Epoch, err = i.findEpoch(ctx, dir, key, id, candidate)
			if err == nil {
				h.encryptedUnder = candidate.root
				return key, nil
			}
			key.Destroy()
			switch {
			case errors.Is(err, errLaterRoot): // another set may have that root
				failed = err
				markedEpoch = h.Epoch
			case !errors.Is(err, errDoesNotOpen):
				return secret.Key{}, err
			}
		}
	}
	h.Epoch = markedEpoch
	if markedEpoch != 0 {
		h.Server = api.ID(id)
	}
	return secret.Key{}, failed
}

// findEpoch returns the epoch with which the first record decrypts. A record that is encrypted under a later root carries a
// mark, which lets the holder of only the first root recognize the epoch; see MarkKey. For such a record, findEpoch returns
// the marked epoch together with errLaterRoot.
func (i *inspector) findEpoch(ctx context.Context, dir string, key secret.Key, id raftstore.ServerID, candidate archiveRoot) (uint64, error) {
	for first, err := range i.records(dir) { // only the first record is read
		if err != nil {
			return 0, err
		}
		for epoch := candidate.first; epoch <= candidate.last; epoch++ {
			if ctx.Err() != nil { // a record that the host has forged makes this loop try every epoch
				return 0, ctx.Err()
			}
			chain := raftstore.Chain{ClusterID: i.clusterID, Epoch: epoch, Server: id}
			if raftstore.MarkedFor(key, chain, first) {
				return epoch, errLaterRoot
			}
			o, err := raftstore.NewOpener(key, chain)
			if err != nil {
				return 0, err
			}
			if _, err := o.Open(first); err == nil {
				return epoch, nil
			}
		}
		return 0, errDoesNotOpen
	}
	return 0, errors.New("it is empty")
}
