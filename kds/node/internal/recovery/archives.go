package recovery

import (
	"cmp"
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

// maxEpochs bounds the search for the epoch of an archive, which no directory
// names: a record opens under the right one only.
const maxEpochs = api.MaxEpoch

var (
	// errClosed is about archives while nobody has given back the roots.
	errClosed      = errors.New("not opened yet: no shares were asked for, and a survivor has the roots; it is opened, and compared, before the epoch opens")
	errSealed      = errors.New("its first record does not open: it is of another cluster or server, or it has been changed")
	errLaterRoot   = errors.New("it is sealed under the root of its epoch, which is missing: bring the newest roots-*.wrapped of its node, and shares")
	errShorterCopy = errors.New("another archive of the same server has been read, and this one does not go beyond it")
)

// openArchives opens the disks once the roots are here. Until then a survivor may open them.
func (r *recovery) openArchives(ctx context.Context) {
	if r.looked {
		return
	}
	r.disks, r.opener = nil, nil
	if r.looked = len(r.roots) > 0; r.looked {
		r.inspectAll(ctx, nil)
		return
	}
	if r.preview(ctx) {
		return
	}
	for _, dir := range r.Archives {
		h := &History{Path: frame.Printable(dir), Kind: KindArchive}
		h.unusable(errClosed)
		r.disks = append(r.disks, h)
	}
}

// openFunc sets the log of an archive, and its epoch and server once a record has opened.
type openFunc func(ctx context.Context, dir string, h *History, id raftstore.ServerID) error

// inspectAll reads every archive once. A nil open uses the roots.
func (r *recovery) inspectAll(ctx context.Context, open openFunc) {
	i := &inspector{clusterID: r.ClusterID, self: r.Self, roots: r.roots, records: r.Records, elsewhere: open}
	for _, dir := range r.Archives {
		if ctx.Err() != nil {
			return
		}
		h := i.inspect(ctx, dir)
		if old := find(r.disks, h.Server); h.Problem == "" && old != nil {
			// A server is of one epoch. Of two copies the longer one, whichever the host has named first.
			if h.Sequence > old.Sequence {
				*old, *h = *h, *old
			}
			h.unusable(errShorterCopy)
		}
		r.disks = append(r.disks, h)
	}
}

// inspector reads archives with the roots that were given back.
type inspector struct {
	clusterID api.ID
	self      api.ID
	roots     roots
	records   func(dir string) iter.Seq2[[]byte, error]
	elsewhere openFunc // takes the place of the roots; may be nil
}

// inspect reads one archive: everything in it is attacker input until it opened
// under this cluster's key at its own place. What cannot be used is reported and
// is no error: one broken disk must not stop the others from being looked at.
func (i *inspector) inspect(ctx context.Context, dir string) *History {
	h := &History{Path: frame.Printable(dir), Kind: KindArchive}
	if err := i.read(ctx, dir, h); err != nil {
		h.unusable(err)
	}
	return h
}

func (i *inspector) read(ctx context.Context, dir string, h *History) error {
	id, err := raftstore.ParseServerID(filepath.Base(dir))
	if err != nil {
		return errors.New("the directory must be named after its server id, as the node made it: 64 hex digits")
	}
	if api.ID(id) == i.self {
		return errors.New("this is the recovering boot's own")
	}
	open := i.elsewhere
	if open == nil {
		open = i.open
	}
	if err := cmp.Or(open(ctx, dir, h, id), ctx.Err()); err != nil {
		return err
	}
	return h.replay(i.clusterID)
}

func (i *inspector) open(ctx context.Context, dir string, h *History, id raftstore.ServerID) error {
	key, err := i.keyOf(ctx, dir, h, id)
	if err != nil {
		return err
	}
	defer key.Destroy()
	h.Server = api.ID(id)
	if err := i.roots.checkSeal(h.root, h.Epoch); err != nil {
		return err
	}
	chain := raftstore.Chain{ClusterID: i.clusterID, Epoch: h.Epoch, Server: id}
	h.log, err = history.Inspect(stopping(ctx, i.records(dir)), key, chain)
	return err
}

// stopping ends a sequence with the context.
func stopping(ctx context.Context, records iter.Seq2[[]byte, error]) iter.Seq2[[]byte, error] {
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

// sealing is a root that may seal archives, and their epochs.
type sealing struct {
	root        api.ID
	first, last uint64
}

// keyOf finds the key of an archive, and sets its epoch and root. A root seals the epoch that it was made for, and the first root all others.
func (i *inspector) keyOf(ctx context.Context, dir string, h *History, id raftstore.ServerID) (secret.Key, error) {
	var tried []sealing
	failed, marked := errSealed, uint64(0)
	for _, s := range i.roots {
		ids := s.GenerationIDs()
		for at, epoch := range slices.Backward(s.RootEpochs()) {
			try := sealing{ids[at], epoch, epoch}
			if at == 0 {
				try.first, try.last = 1, maxEpochs
			}
			if try.first == 0 || slices.Contains(tried, try) {
				continue
			}
			tried = append(tried, try)
			key, err := s.ArchiveKeyOf(uint64(at+1), id)
			if err != nil {
				return secret.Key{}, err
			}
			if h.Epoch, err = i.epochOf(ctx, dir, key, id, try); err == nil {
				h.root = try.root
				return key, nil
			}
			key.Destroy()
			switch {
			case errors.Is(err, errLaterRoot): // another set may have that root
				failed, marked = err, h.Epoch
			case !errors.Is(err, errSealed):
				return secret.Key{}, err
			}
		}
	}
	if h.Epoch = marked; marked != 0 {
		h.Server = api.ID(id)
	}
	return secret.Key{}, failed
}

// epochOf finds the epoch under which the first record opens. With errLaterRoot it returns the epoch that the record is marked for.
func (i *inspector) epochOf(ctx context.Context, dir string, key secret.Key, id raftstore.ServerID, in sealing) (uint64, error) {
	for first, err := range i.records(dir) {
		if err != nil {
			return 0, err
		}
		for epoch := in.first; epoch <= in.last; epoch++ {
			if ctx.Err() != nil { // a record of a host's making costs the whole search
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
		return 0, errSealed
	}
	return 0, errors.New("it is empty")
}
