package persist

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/persist/internal/space"
	"github.com/claviger/claviger/enclave/persist/internal/tree"
)

// createFile writes an empty store under a temporary name and renames it, so that a crash leaves either no store or a
// complete one.
func (m *Map) createFile(ctx context.Context, opts *Options) error {
	both, err := openFiles(opts)
	if err != nil {
		return err
	}
	used := both[0] != nil
	if n, serr := sizeOf(both[1]); serr != nil || n > 0 {
		used, err = true, serr
	}
	if err := errors.Join(err, closeAll(both)); err != nil {
		return err
	}
	if used {
		return ErrExists
	}
	first := head{version: 1}
	if m.register != nil {
		first.registered = 1
	}
	if first.seal, err = opts.freshSealer(ctx); err != nil {
		return err
	}
	v, err := m.writeNewFile(opts, first, func(*tree.Tree) error { return nil })
	if err != nil {
		return err
	}
	if err := advanceRegister(ctx, m.register, v.registered, v.digest); err != nil {
		return fmt.Errorf("persist: the store was created, but its register did not confirm it: %w", err)
	}
	m.publishVersion(v)
	return nil
}

// tempSuffix marks a file that is not complete yet.
const tempSuffix = ".new"

// writeNewFile atomically creates the store's file, with the entries that fill adds.
func (m *Map) writeNewFile(opts *Options, first head, fill func(*tree.Tree) error) (*version, error) {
	f, err := opts.Files.Create(opts.Name + tempSuffix)
	if err != nil {
		return nil, fmt.Errorf("persist: creating: %w", err)
	}
	m.files, m.keys = newFileBackend(opts, f, first.seal), keysOf(first.seal, opts.Keys)
	v, err := m.files.writeFirstVersion(first, fill)
	if err != nil {
		_ = f.Truncate(0) // the disk may be full
		return nil, fmt.Errorf("persist: creating: %w", err)
	}
	if err := opts.Files.Rename(opts.Name+tempSuffix, opts.fileName(0)); err != nil {
		return nil, fmt.Errorf("persist: creating: %w", err)
	}
	// Sync the file too. On a file layer that cannot sync directories, that makes the rename durable.
	if err := errors.Join(opts.Files.Sync(), m.files.sync()); err != nil {
		return nil, fmt.Errorf("persist: creating: %w", err)
	}
	return v, nil
}

// writeFirstVersion writes the first version of a file.
func (p *fileBackend) writeFirstVersion(first head, fill func(*tree.Tree) error) (*version, error) {
	if err := p.resetTo(new(version)); err != nil {
		return nil, err
	}
	if _, err := p.space.Take(reservedPages); err != nil {
		return nil, err
	}
	if err := p.writeAt(append(p.seal.header, make([]byte, reservedPages*pageSize-headerSize)...), 0); err != nil {
		return nil, err
	}
	t := tree.Open(p, p.cache, tree.Ref{})
	if err := fill(t); err != nil {
		return nil, err
	}
	before := new(version)
	before.alloc.used = reservedPages
	raw, v, err := p.writePages(context.Background(), before, first, t)
	if err != nil {
		return nil, err
	}
	return v, errors.Join(p.writeAt(raw, 1+v.version%2), p.sync())
}

// openFile opens a store in files, and converts it if it has the v1 format.
func (m *Map) openFile(ctx context.Context, opts *Options) error {
	both, err := openFiles(opts)
	if err != nil {
		return errors.Join(err, closeAll(both))
	}
	raw := make([]byte, headerSize)
	if both[0] != nil {
		if _, err := both[0].ReadAt(raw, 0); err != nil || string(raw[:len(magic)]) != magic {
			raw = nil
		}
	}
	if both[0] == nil || raw == nil {
		return errors.Join(m.openV1(ctx, opts, both), closeAll(both))
	}
	other := both[1]
	both[1] = nil
	err = m.openPages(ctx, opts, both[0], raw)
	if m.files == nil {
		err = errors.Join(err, both[0].Close())
	}
	if other == nil {
		return err
	}
	if err == nil && !opts.ReadOnly { // remove the remains of the v1 format
		err = truncateAndSync(other, 0)
	}
	return errors.Join(err, other.Close())
}

func (m *Map) openPages(ctx context.Context, opts *Options, f File, header []byte) error {
	keys, err := readHeader(header, opts)
	if err != nil {
		return err
	}
	m.files, m.keys = newFileBackend(opts, f, nil), keys
	size, err := f.Size()
	if err != nil {
		return err
	}
	m.files.size = uint64(size) / pageSize
	m.files.allocated = m.files.size
	v, lost, err := m.files.newestIntactVersion(ctx, keys)
	if err != nil {
		return err
	}
	closed := m.files.readCloseMarker(cmp.Or(lost, v).seal)
	if closed.version > v.version {
		return fmt.Errorf("%w: its newest version does not authenticate", ErrCorrupt)
	}
	if err := m.files.resetTo(v); err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	m.group.repinOnReopen(m, v)
	return m.reconcileWithRegister(ctx, opts, v, lost, &closed)
}

// newestIntactVersion returns the newest complete version in the file. A later version that a crash left incomplete, and that was
// therefore never acknowledged, is returned as lost.
func (p *fileBackend) newestIntactVersion(ctx context.Context, keys *storeKeys) (v, lost *version, err error) {
	heads, err := p.sealedHeads()
	if err != nil {
		return nil, nil, err
	}
	var refused error
	for _, raw := range heads { // request the older head's key only if needed, because it may be retired
		h, err := keys.openHead(ctx, raw)
		if err == nil {
			if err = p.checkIntact(ctx, h); err == nil {
				return h, lost, nil
			}
			lost = cmp.Or(lost, h)
		}
		_, labelled := labelOf(raw)
		switch {
		case errors.Is(err, ErrWrongKey) && !labelled: // a torn head has no label either
			refused = err
		case !errors.Is(err, ErrCorrupt):
			return nil, nil, err
		case refused == nil:
			refused = fmt.Errorf("it has no intact version: %w", err)
		}
	}
	return nil, nil, cmp.Or(refused, fmt.Errorf("%w: it has no intact version", ErrCorrupt))
}

// sealedHeads reads the candidate heads without authenticating them, and puts the one that claims to be newer first.
func (p *fileBackend) sealedHeads() (heads [][]byte, err error) {
	claims := func(raw []byte) uint64 {
		_, rest := splitLabel(raw)
		return binary.BigEndian.Uint64(rest)
	}
	for page := uint64(1); page <= 2; page++ {
		raw := make([]byte, pageSize)
		switch err := p.readAt(raw, page); {
		case errors.Is(err, ErrCorrupt): // the file is truncated
		case err != nil:
			return nil, err
		case claims(raw) > 0 && 1+claims(raw)%2 == page:
			heads = append(heads, raw)
		}
	}
	// A head without a key label never follows one with a label, so it sorts last. It may be torn, and would then request
	// a key that the store no longer uses.
	labelLength := func(raw []byte) int {
		label, _ := splitLabel(raw)
		return len(label)
	}
	slices.SortFunc(heads, func(a, b []byte) int {
		return cmp.Or(cmp.Compare(labelLength(b), labelLength(a)), cmp.Compare(claims(b), claims(a)))
	})
	return heads, nil
}

// checkIntact checks that all new pages of a version reached the disk before a crash. Pages of earlier versions are already durable.
func (p *fileBackend) checkIntact(ctx context.Context, v *version) error {
	if v.alloc.pagesSynced {
		return nil
	}
	runs, err := space.Runs(v.alloc.unsyncedRuns)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	fresh := func(r *tree.Ref) bool {
		for _, run := range runs {
			if r.At >= run.At && r.At < run.At+run.Pages {
				return true
			}
		}
		return false
	}
	for _, root := range []tree.Ref{v.root, v.alloc.bitmap} {
		if _, err := tree.Open(filePages{p, v.seal}, p.cache, root).Walk(ctx, fresh); err != nil {
			if errors.Is(err, tree.ErrNode) {
				err = fmt.Errorf("%w: %w", ErrCorrupt, err)
			}
			return err
		}
	}
	return nil
}

// reconcileWithRegister compares the file's newest version with the register, and refuses a rollback. The file may be exactly one
// version ahead. That version was written but never confirmed or acknowledged, so it is confirmed now.
func (m *Map) reconcileWithRegister(ctx context.Context, opts *Options, v, lost *version, closed *closeMarker) error {
	found, n, err := m.checkFreshness(ctx, v, lost, closed)
	if err != nil {
		return err
	}
	switch {
	case found == versionCurrent, found == versionPending:
	case found == versionUnregistered && !opts.ReadOnly && (opts.AdoptRegister || v.version == 1):
	default:
		return newRollbackError(v, n)
	}
	if opts.ReadOnly {
		m.publishVersion(v)
		return nil
	}
	// The close marker and the register are both written after an fsync, so either proves that v is durable.
	if closed.digest != v.digest && (m.register == nil || found != versionCurrent) {
		if err := m.files.makeDurable(v); err != nil {
			return err
		}
	}
	if found == versionPending {
		if err := advanceRegister(ctx, m.register, v.registered, v.digest); errors.Is(err, ErrConflict) {
			return fmt.Errorf("%w: another writer committed version %d", ErrRolledBack, v.registered)
		} else if err != nil {
			return err
		}
	}
	m.publishVersion(v)
	if found == versionUnregistered {
		return m.commitVersion(ctx, v, v.nextHead(true), m.treeAt(v))
	}
	return nil
}

// checkFreshness compares v with the register, if there is one. It also returns the register's version n.
func (m *Map) checkFreshness(ctx context.Context, v, lost *version, closed *closeMarker) (f freshness, n uint64, err error) {
	if m.register == nil {
		return versionCurrent, 0, nil
	}
	receipts := [][]byte{v.receipt}
	if closed.digest == v.digest {
		receipts = [][]byte{closed.receipt, v.receipt}
	}
	if m.readOnly { // presenting a receipt could change the register
		receipts = nil
	}
	n, digest, err := readRegister(ctx, m.register, receipts...)
	if err != nil {
		return versionStale, n, noteIfUnchanged(err, v, n, digest)
	}
	if lost != nil && lost.compareToRegister(n, digest) == versionCurrent { // a confirmed version was complete, so no crash caused this
		return versionStale, n, fmt.Errorf("%w: pages of its newest version do not authenticate", ErrCorrupt)
	}
	if f = v.compareToRegister(n, digest); f != versionPending {
		return f, n, nil
	}
	before := make([]byte, pageSize)
	if err := m.files.readAt(before, 1+(v.version+1)%2); err != nil && !errors.Is(err, ErrCorrupt) {
		return versionStale, n, err
	}
	if ok, err := m.keys.mayFollow(ctx, v, before); !ok {
		return versionStale, n, err
	}
	return versionPending, n, nil
}

func openFiles(opts *Options) (both [2]File, err error) {
	for i := range both {
		if both[i], err = openOrNil(opts.Files, opts.fileName(i)); err != nil {
			return both, fmt.Errorf("persist: opening %s: %w", opts.fileName(i), err)
		}
	}
	return both, nil
}

func closeAll(both [2]File) error {
	var errs []error
	for _, f := range both {
		if f != nil {
			errs = append(errs, f.Close())
		}
	}
	return errors.Join(errs...)
}

func sizeOf(f File) (int64, error) {
	if f == nil {
		return 0, nil
	}
	return f.Size()
}

// truncateAndSync cuts a file durably, if it needs cutting.
func truncateAndSync(f File, size int64) error {
	n, err := sizeOf(f)
	if err != nil || n <= size {
		return err
	}
	return errors.Join(f.Truncate(size), f.Sync())
}
