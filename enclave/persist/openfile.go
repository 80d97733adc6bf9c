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

// createFile writes an empty store beside its final name and renames it into place,
// so that a crash leaves either no store or a whole one.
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
	v, err := m.found(opts, first, func(*tree.Tree) error { return nil })
	if err != nil {
		return err
	}
	if err := confirm(ctx, m.register, v.registered, v.digest); err != nil {
		return fmt.Errorf("persist: the store was made but not confirmed: %w", err)
	}
	m.publish(v)
	return nil
}

// fresh ends the name of a file that is not whole yet.
const fresh = ".new"

// found writes a whole new file with what fill puts into it.
func (m *Map) found(opts *Options, first head, fill func(*tree.Tree) error) (*version, error) {
	f, err := opts.Files.Create(opts.Name + fresh)
	if err != nil {
		return nil, fmt.Errorf("persist: creating: %w", err)
	}
	m.files, m.keys = newOnFiles(opts, f, first.seal), keysOf(first.seal, opts.Keys)
	v, err := m.files.found(first, fill)
	if err != nil {
		_ = f.Truncate(0) // the disk may be full
		return nil, fmt.Errorf("persist: creating: %w", err)
	}
	if err := opts.Files.Rename(opts.Name+fresh, opts.fileName(0)); err != nil {
		return nil, fmt.Errorf("persist: creating: %w", err)
	}
	// A file layer that cannot sync names makes the rename durable with the file.
	if err := errors.Join(opts.Files.Sync(), m.files.sync()); err != nil {
		return nil, fmt.Errorf("persist: creating: %w", err)
	}
	return v, nil
}

// found writes the first version of a file.
func (p *onFiles) found(first head, fill func(*tree.Tree) error) (*version, error) {
	if err := p.at(new(version)); err != nil {
		return nil, err
	}
	if _, err := p.space.Take(firstPages); err != nil {
		return nil, err
	}
	if err := p.writeAt(append(p.seal.header, make([]byte, firstPages*pageSize-headerSize)...), 0); err != nil {
		return nil, err
	}
	t := tree.Open(p, p.cache, tree.Ref{})
	if err := fill(t); err != nil {
		return nil, err
	}
	before := new(version)
	before.room.used = firstPages
	raw, v, err := p.writePages(context.Background(), before, first, t)
	if err != nil {
		return nil, err
	}
	return v, errors.Join(p.writeAt(raw, 1+v.version%2), p.sync())
}

// openFile opens what the files hold, and moves a store of the first format into the present one.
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
	if err == nil && !opts.ReadOnly { // what is left of the first format
		err = truncate(other, 0)
	}
	return errors.Join(err, other.Close())
}

func (m *Map) openPages(ctx context.Context, opts *Options, f File, header []byte) error {
	keys, err := readHeader(header, opts)
	if err != nil {
		return err
	}
	m.files, m.keys = newOnFiles(opts, f, nil), keys
	size, err := f.Size()
	if err != nil {
		return err
	}
	m.files.size = uint64(size) / pageSize
	m.files.solid = m.files.size
	v, lost, err := m.files.newest(ctx, keys)
	if err != nil {
		return err
	}
	closed := m.files.readNote(cmp.Or(lost, v).seal)
	if closed.version > v.version {
		return fmt.Errorf("%w: its newest version does not authenticate", ErrCorrupt)
	}
	if err := m.files.at(v); err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	m.group.returns(m, v)
	return m.accept(ctx, opts, v, lost, &closed)
}

// newest returns the newest whole version of a file. A later one that a crash cut short is lost: nobody was told of it.
func (p *onFiles) newest(ctx context.Context, keys *storeKeys) (v, lost *version, err error) {
	heads, err := p.sealedHeads()
	if err != nil {
		return nil, nil, err
	}
	var refused error
	for _, raw := range heads { // the key of the older one is asked for only if it is needed: it may be retired
		h, err := keys.openHead(ctx, raw)
		if err == nil {
			if err = p.whole(ctx, h); err == nil {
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
			refused = fmt.Errorf("no version of it is whole: %w", err)
		}
	}
	return nil, nil, cmp.Or(refused, fmt.Errorf("%w: no version of it is whole", ErrCorrupt))
}

// sealedHeads reads what looks like heads, the one that claims to be newer first.
func (p *onFiles) sealedHeads() (heads [][]byte, err error) {
	claims := func(raw []byte) uint64 {
		_, rest := splitLabel(raw)
		return binary.BigEndian.Uint64(rest)
	}
	for page := uint64(1); page <= 2; page++ {
		raw := make([]byte, pageSize)
		switch err := p.readAt(raw, page); {
		case errors.Is(err, ErrCorrupt): // cut
		case err != nil:
			return nil, err
		case claims(raw) > 0 && 1+claims(raw)%2 == page:
			heads = append(heads, raw)
		}
	}
	// A head without a label never follows one with a label. It may be torn, and then it would ask for a key that the store has left.
	labelLength := func(raw []byte) int {
		label, _ := splitLabel(raw)
		return len(label)
	}
	slices.SortFunc(heads, func(a, b []byte) int {
		return cmp.Or(cmp.Compare(labelLength(b), labelLength(a)), cmp.Compare(claims(b), claims(a)))
	})
	return heads, nil
}

// whole finds out whether all pages of a version reached the disk before a crash. Those of earlier versions did.
func (p *onFiles) whole(ctx context.Context, v *version) error {
	if v.room.settled {
		return nil
	}
	runs, err := space.Runs(v.room.fresh)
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
	for _, root := range []tree.Ref{v.root, v.room.bitmap} {
		if _, err := tree.Open(filePages{p, v.seal}, p.cache, root).Walk(ctx, fresh); err != nil {
			if errors.Is(err, tree.ErrNode) {
				err = fmt.Errorf("%w: %w", ErrCorrupt, err)
			}
			return err
		}
	}
	return nil
}

// accept compares the newest version of a file with the register. The one permitted difference is a version that was written
// and never confirmed: nobody was told that it happened, so it is confirmed now.
func (m *Map) accept(ctx context.Context, opts *Options, v, lost *version, closed *note) error {
	found, n, err := m.freshness(ctx, v, lost, closed)
	if err != nil {
		return err
	}
	switch {
	case found == newest, found == pending:
	case found == unknown && !opts.ReadOnly && (opts.AdoptRegister || v.version == 1):
	default:
		return rolledBack(v, n)
	}
	if opts.ReadOnly {
		m.publish(v)
		return nil
	}
	// A note is written after an fsync, and so is a register.
	if closed.digest != v.digest && (m.register == nil || found != newest) {
		if err := m.files.secure(v); err != nil {
			return err
		}
	}
	if found == pending {
		if err := confirm(ctx, m.register, v.registered, v.digest); errors.Is(err, ErrConflict) {
			return fmt.Errorf("%w: another writer took version %d", ErrRolledBack, v.registered)
		} else if err != nil {
			return err
		}
	}
	m.publish(v)
	if found == unknown {
		return m.commit(ctx, v, v.next(true), m.at(v))
	}
	return nil
}

// freshness asks the register, if there is one, which holds version n.
func (m *Map) freshness(ctx context.Context, v, lost *version, closed *note) (f freshness, n uint64, err error) {
	if m.register == nil {
		return newest, 0, nil
	}
	receipts := [][]byte{v.receipt}
	if closed.digest == v.digest {
		receipts = [][]byte{closed.receipt, v.receipt}
	}
	if m.readOnly { // a register that believes a receipt has changed
		receipts = nil
	}
	n, digest, err := read(ctx, m.register, receipts...)
	if err != nil {
		return stale, n, err
	}
	if lost != nil && lost.against(n, digest) == newest { // no crash: it was confirmed, and so it was whole
		return stale, n, fmt.Errorf("%w: pages of its newest version do not authenticate", ErrCorrupt)
	}
	if f = v.against(n, digest); f != pending {
		return f, n, nil
	}
	before := make([]byte, pageSize)
	if err := m.files.readAt(before, 1+(v.version+1)%2); err != nil && !errors.Is(err, ErrCorrupt) {
		return stale, n, err
	}
	if ok, err := m.keys.mayFollow(ctx, v, before); !ok {
		return stale, n, err
	}
	return pending, n, nil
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

// truncate cuts a file durably, if it needs cutting.
func truncate(f File, size int64) error {
	n, err := sizeOf(f)
	if err != nil || n <= size {
		return err
	}
	return errors.Join(f.Truncate(size), f.Sync())
}
