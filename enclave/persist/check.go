package persist

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/enclave/persist/internal/space"
	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/enclave/persist/internal/v1"
	"github.com/claviger/claviger/internal/register"
)

// Stats says how large a store is. It describes the newest confirmed state: the last one that was committed and, if the
// store has a rollback register, recorded there.
type Stats struct {
	Version    uint64 `json:"version"`    // counts the commits
	Registered uint64 `json:"registered"` // version number in the rollback register; 0 for a store without one
	Entries    int64  `json:"entries"`
	Bytes      int64  `json:"bytes"`      // accounted size, as returned by Map.Bytes
	FileBytes  int64  `json:"file_bytes"` // on the disk; 0 in a Table
	UsedBytes  int64  `json:"used_bytes"` // the part of FileBytes that is in use
	Digest     string `json:"digest"`     // in hexadecimal; identifies this state, for example to approve a rollback to it

	// AcceptedFrom is 0 unless the register's signers have approved a rollback to this state, for example after a restore.
	// It is then the version that the register had when the state was written. The next commit resets it to 0.
	AcceptedFrom uint64 `json:"-"`

	// Versions of the key; see KeyVersions. They are 0 for a store that was never rotated and was opened with Options.Key.
	KeyVersion      uint64 `json:"key_version,omitempty"`       // the version that opens the store
	FirstKeyVersion uint64 `json:"first_key_version,omitempty"` // the version that the store was created with
	OlderPages      bool   `json:"older_pages,omitempty"`       // some pages may use an older key, because Map.Rekey has not finished
}

// Stats returns the size of the newest confirmed state.
func (m *Map) Stats() (Stats, error) {
	v, err := m.currentVersion()
	if err != nil {
		return Stats{}, err
	}
	return Stats{
		Version:      v.version,
		Registered:   v.registered,
		Entries:      int64(v.entries),
		Bytes:        int64(v.bytes),
		FileBytes:    int64(v.alloc.end) * pageSize,
		UsedBytes:    int64(v.alloc.used) * pageSize,
		Digest:       hex.EncodeToString(v.digest[:]),
		AcceptedFrom: v.writtenAs,

		KeyVersion:      v.seal.keyVersion,
		FirstKeyVersion: v.seal.firstKeyVersion,
		OlderPages:      len(v.seal.older) > 0,
	}, nil
}

// Check reads every page of the newest confirmed state. It returns ErrCorrupt if a page was modified, or if it is
// marked free, so that a later transaction could overwrite it. Check may run concurrently with transactions.
func (m *Map) Check(ctx context.Context) error {
	v, done, err := m.refreshAndPin(register.Deferred(ctx)) // the result reveals no data
	if err != nil {
		return err
	}
	defer done()
	var seen space.Census
	found, err := m.treeAt(v).Walk(ctx, func(r *tree.Ref) bool {
		seen.Add(runOf(r))
		return ctx.Err() == nil
	})
	if err := errors.Join(err, ctx.Err()); err != nil {
		if errors.Is(err, tree.ErrNode) {
			err = fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
		return err
	}
	if uint64(found.Entries) != v.entries || uint64(found.Bytes)+v.entries*entryCost != v.bytes {
		return fmt.Errorf("%w: found %d entries with %d bytes, but its head records %d with %d", ErrCorrupt,
			found.Entries, found.Bytes, v.entries, v.bytes-v.entries*entryCost)
	}
	if !v.inFile() {
		return nil
	}
	return m.files.checkAllocation(ctx, v, &seen)
}

func runOf(r *tree.Ref) space.Run { return space.Run{At: r.At, Pages: uint64(r.Pages)} }

// checkAllocation returns ErrCorrupt if a later version could overwrite pages that v needs. The argument seen must hold
// the pages of v's entries.
func (p *fileBackend) checkAllocation(ctx context.Context, v *version, seen *space.Census) error {
	free, _, err := p.compareWithBitmap(ctx, v, seen)
	if err != nil {
		return err
	}
	if free > 0 || seen.Twice > 0 {
		return fmt.Errorf("%w: %d pages in use are marked free, and %d are referenced twice", ErrCorrupt, free, seen.Twice)
	}
	return nil
}

// compareWithBitmap adds the reserved pages and the bitmap's own pages to the census, and compares it with v's
// allocation bitmap. It returns how many referenced pages are marked free, and how many unreferenced (idle) pages are
// marked used.
func (p *fileBackend) compareWithBitmap(ctx context.Context, v *version, seen *space.Census) (free, idle uint64, err error) {
	seen.Add(space.Run{Pages: reservedPages})
	bitmap := tree.Open(filePages{p, v.seal}, p.cache, v.alloc.bitmap)
	_, err = bitmap.Walk(ctx, func(r *tree.Ref) bool {
		seen.Add(runOf(r))
		return true
	})
	if err != nil {
		return 0, 0, err
	}
	s, err := space.New(chunkLoader(bitmap), v.alloc.end, v.alloc.changes)
	if err != nil {
		return 0, 0, fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return seen.Compare(s)
}

// memoryFile is an in-memory File. A store in the v1 format that is opened read-only is converted into one.
type memoryFile struct{ data []byte }

func (f *memoryFile) ReadAt(p []byte, at int64) (int, error) {
	if at >= int64(len(f.data)) {
		return 0, io.EOF
	}
	n := copy(p, f.data[at:])
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (f *memoryFile) WriteAt(p []byte, at int64) (int, error) {
	if more := at + int64(len(p)) - int64(len(f.data)); more > 0 {
		f.data = append(f.data, make([]byte, more)...)
	}
	return copy(f.data[at:], p), nil
}

func (f *memoryFile) Truncate(size int64) error {
	f.data = f.data[:size]
	return nil
}

func (f *memoryFile) Sync() error          { return nil }
func (f *memoryFile) Size() (int64, error) { return int64(len(f.data)), nil }
func (f *memoryFile) Close() error         { return nil }

// openV1ReadOnly opens a store in the v1 format without changing its files.
func (m *Map) openV1ReadOnly(ctx context.Context, opts *Options, first head, old *v1.State) error {
	m.files = newFileBackend(opts, new(memoryFile), first.seal)
	v, err := m.files.writeFirstVersion(withV1Totals(first, old), fillFromV1(ctx, old))
	if err != nil {
		return err
	}
	v.digest = first.prev // report the digest of the v1 files, not that of the converted copy
	m.publishVersion(v)
	return nil
}
