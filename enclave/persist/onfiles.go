package persist

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"sync"
	"sync/atomic"

	"github.com/claviger/claviger/enclave/persist/internal/space"
	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/internal/framing"
)

// A head is the root record of a version. It also records which pages are in use: as a base bitmap, which is stored in
// pages of its own, and the allocation changes since that bitmap was written. To rebase means to rewrite the bitmap with
// those changes. A run is a range of consecutive pages.

const (
	pageSize      = tree.PageSize
	reservedPages = 4 // the header, two alternating heads, and the close marker

	maxChanges         = 1500     // bytes of allocation changes in a head before the bitmap is rewritten
	maxUnsyncedRuns    = 32       // runs of new pages that a head can list; with more, the pages are synced first
	maxWriteBytes      = 1 << 20  // buffered pages are written once they reach this size
	maxKeptBufferBytes = 64 << 10 // a larger write buffer is not kept for the next commit
	maxRebases         = 4        // how often one commit may rewrite the bitmap

	// A file is sparse if its size exceeds twice the pages in use, plus slackPages. Each commit then moves up to
	// sparseStepPages pages away from its end.
	slackPages      = 1024
	sparseStepPages = 16
)

// fileBackend keeps a store in one file, of which it is the only writer.
type fileBackend struct {
	file       File
	fileMu     sync.Mutex // serialises calls of file, unless concurrent is set
	concurrent bool
	closed     atomic.Bool

	cache    *tree.Cache
	register Register
	// confirming is the last version that was offered to the register. See Map.compareFilesWithRegister.
	confirming atomic.Pointer[version]

	// Only the writer uses these fields.
	seal        *sealer
	space       *space.Space
	bitmap      *tree.Tree // the base bitmap of space
	bitmapRoot  tree.Ref   // its root
	bitmapMoved bool       // some pages of the bitmap must be rewritten
	compactFrom []byte     // the key at which compaction of a sparse file continues
	size        uint64     // upper bound on the file's size, in pages
	allocated   uint64     // pages that are known to have disk space
	buf         []byte     // write buffer that the next commit reuses
}

// ConcurrentFile is a File that may be read while other calls are running. Any other File is called by one goroutine at a
// time.
type ConcurrentFile interface {
	File
	// ReadsAtAnyTime reports whether concurrent reads are safe.
	ReadsAtAnyTime() bool
}

func newFileBackend(o *Options, f File, seal *sealer) *fileBackend {
	p := &fileBackend{file: f, seal: seal, cache: o.Cache.pages, register: o.Register}
	if c, ok := f.(ConcurrentFile); ok {
		p.concurrent = c.ReadsAtAnyTime()
	}
	return p
}

// lockIfSerial locks the file unless it allows concurrent calls, and returns the function that unlocks it.
func (p *fileBackend) lockIfSerial() (unlock func()) {
	if p.concurrent {
		return func() {}
	}
	p.fileMu.Lock()
	return p.fileMu.Unlock
}

// Read implements tree.Pages for the writer.
func (p *fileBackend) Read(ctx context.Context, r *tree.Ref) ([]byte, error) {
	return filePages{p, p.seal}.Read(ctx, r)
}

// filePages reads the pages of one version from the file.
type filePages struct {
	*fileBackend
	seal *sealer
}

// Read implements tree.Pages.
func (p filePages) Read(_ context.Context, r *tree.Ref) ([]byte, error) {
	size := int(r.Pages) * pageSize
	if size > MaxPage {
		return nil, fmt.Errorf("%w: a page of %d bytes is too large", ErrCorrupt, size)
	}
	buf := make([]byte, size, size+tagSize)
	if err := p.readAt(buf, r.At); err != nil {
		return nil, err
	}
	return p.seal.openPage(r, buf)
}

func (p *fileBackend) readAt(buf []byte, page uint64) error {
	defer p.lockIfSerial()()
	if p.closed.Load() {
		return ErrClosed
	}
	n, err := p.file.ReadAt(buf, int64(page)*pageSize)
	switch {
	case n == len(buf): // an io.ReaderAt may add io.EOF
		return nil
	case errors.Is(err, io.EOF):
		return fmt.Errorf("%w: the file is truncated", ErrCorrupt)
	case errors.Is(err, fs.ErrClosed):
		return ErrClosed
	}
	if err != nil {
		return fmt.Errorf("persist: reading: %w", err)
	}
	return nil
}

func (p *fileBackend) writeAt(buf []byte, page uint64) error {
	defer p.lockIfSerial()()
	_, err := p.file.WriteAt(buf, int64(page)*pageSize)
	end := page + uint64(len(buf)+pageSize-1)/pageSize
	p.size = max(p.size, end)
	if err == nil {
		p.allocated = max(p.allocated, end)
	}
	return err
}

func (p *fileBackend) sync() error {
	defer p.lockIfSerial()()
	return p.file.Sync()
}

// resetTo prepares p to write the version after v.
func (p *fileBackend) resetTo(v *version) (err error) {
	p.seal = cmp.Or(v.seal, p.seal) // a new file has no version yet
	p.bitmap = tree.Open(p, p.cache, v.alloc.bitmap)
	p.bitmapRoot = v.alloc.bitmap
	p.bitmapMoved = false
	// rebaseBitmap replaces p.bitmap, so each load must look it up again.
	load := func(chunk uint64) ([]byte, error) { return chunkLoader(p.bitmap)(chunk) }
	p.space, err = space.New(load, v.alloc.end, v.alloc.changes)
	return err
}

// chunkLoader returns a function that loads chunks of the base bitmap.
func chunkLoader(bitmap *tree.Tree) space.Load {
	return func(chunk uint64) ([]byte, error) {
		value, found, err := bitmap.Get(context.Background(), binary.BigEndian.AppendUint64(nil, chunk))
		if err != nil || !found {
			return nil, err
		}
		return value.Bytes(context.Background())
	}
}

// undoFailedCommit restores p's state after a commit that failed without leaving a head on disk.
func (p *fileBackend) undoFailedCommit(v *version) error {
	// Pages that earlier commits freed must stay unavailable for reuse ("held"), because readers may need them. The pages that
	// the failed commit freed are still in use by v, so drop them from the end of the list.
	held := p.space.Held()
	for len(held) > 0 && held[len(held)-1].Version > v.version {
		held = held[:len(held)-1]
	}
	if err := p.resetTo(v); err != nil {
		return err
	}
	p.space.Hold(held)
	return nil
}

// pageWriter allocates and writes the pages of one commit.
type pageWriter struct {
	p        *fileBackend
	buf      []byte      // consecutive pages that are not written yet
	at       uint64      // page number of the start of buf
	runs     []space.Run // all pages that were allocated for content
	pages    uint64      // total number of pages in runs
	reserved space.Run   // allocated in advance for the next node
}

// allocatePages returns the location for content. An inner node is usually written together with its parent, and the
// next commit frees both. They are therefore allocated next to each other, so that one write covers them.
func (w *pageWriter) allocatePages(content []byte) (at, pages uint64, err error) {
	pages = uint64(len(content)+pageSize-1) / pageSize
	if w.reserved.Pages < pages {
		w.releaseReserved()
		toReserve := pages
		if tree.IsInner(content) {
			toReserve += tree.MaxNodePages
		}
		w.reserved.At, err = w.p.space.Take(toReserve)
		if err != nil {
			return 0, 0, err
		}
		w.reserved.Pages = toReserve
	}
	at = w.reserved.At
	w.reserved = space.Run{At: at + pages, Pages: w.reserved.Pages - pages}
	return at, pages, nil
}

func (w *pageWriter) releaseReserved() {
	w.p.space.GiveBack(w.reserved)
	w.reserved.Pages = 0
}

// Write implements tree.Writer.
func (w *pageWriter) Write(content []byte) (tree.Ref, error) {
	at, pages, err := w.allocatePages(content)
	if err != nil {
		return tree.Ref{}, err
	}
	followsBuffer := at == w.at+uint64(len(w.buf)/pageSize)
	if !followsBuffer || len(w.buf) >= maxWriteBytes {
		if err := w.flush(); err != nil {
			return tree.Ref{}, err
		}
		w.at = at
	}
	if last := len(w.runs) - 1; last >= 0 && w.runs[last].At+w.runs[last].Pages == at {
		w.runs[last].Pages += pages
	} else {
		w.runs = append(w.runs, space.Run{At: at, Pages: pages})
	}
	w.pages += pages

	// Pad the content to whole pages, and encrypt it in the buffer. sealPage needs temporary space for the tag.
	start := len(w.buf)
	w.buf = append(w.buf, content...)
	w.buf = append(w.buf, make([]byte, int(pages)*pageSize-len(content)+tagSize)...)
	page := w.buf[start : len(w.buf)-tagSize]
	ref, err := w.p.seal.sealPage(page)
	w.buf = w.buf[:start+len(page)]
	ref.At = at
	ref.Pages = uint16(pages)
	return ref, err
}

func (w *pageWriter) flush() error {
	if len(w.buf) == 0 {
		return nil
	}
	err := w.p.writeAt(w.buf, w.at)
	w.at += uint64(len(w.buf) / pageSize)
	w.buf = w.buf[:0]
	return err
}

// commitTree commits the changes in t as the version after v. After ErrFailed or ErrConflict, the Map must stop.
func (p *fileBackend) commitTree(ctx context.Context, v *version, next head, t *tree.Tree) (*version, error) {
	written, err := p.writeVersion(ctx, v, next, t)
	if errors.Is(err, ErrFailed) {
		return nil, err
	}
	if err != nil {
		if undoErr := p.undoFailedCommit(v); undoErr != nil {
			return nil, fmt.Errorf("%w: %w", ErrFailed, errors.Join(err, undoErr))
		}
		return nil, fmt.Errorf("persist: the transaction was not written: %w", err)
	}
	p.confirming.Store(written)
	if err := advanceRegister(ctx, p.register, written.registered, written.digest); err != nil {
		if errors.Is(err, ErrConflict) {
			return nil, p.classifyConflict(ctx, written)
		}
		return nil, fmt.Errorf("%w: confirming version %d: %w", ErrFailed, written.registered, err)
	}
	p.cache.Forget(t.Freed())
	return written, nil
}

// writeVersion durably writes the pages and then the head of the version after v.
func (p *fileBackend) writeVersion(ctx context.Context, v *version, next head, t *tree.Tree) (*version, error) {
	raw, written, err := p.writePages(ctx, v, next, t)
	if err != nil {
		return nil, err
	}
	if err := p.writeHead(written, raw); err != nil {
		return nil, err
	}
	return written, nil
}

// classifyConflict returns the error for a version that the register refused. If the register holds another digest for
// the same number, this version was definitely not committed. Otherwise another writer has continued, possibly from
// this version.
func (p *fileBackend) classifyConflict(ctx context.Context, v *version) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), registerTimeout)
	defer cancel()
	n, digest, err := readRegister(ctx, p.register)
	switch {
	case err != nil:
	case n == v.registered && digest != v.digest:
		return fmt.Errorf("%w: the register holds a different state for version %d", ErrConflict, n)
	case n+1 < v.registered: // a recovery has set the register back
		return fmt.Errorf("%w: %w", ErrFailed, withAcceptAdvice(p.register, newRollbackError(v, n)))
	}
	return versionTakenError(v.registered)
}

// writePages writes everything of the version after v except its head. It returns the encrypted head and the version.
func (p *fileBackend) writePages(ctx context.Context, v *version, next head, t *tree.Tree) (raw []byte, written *version, err error) {
	next.seal = cmp.Or(next.seal, p.seal)
	p.seal = next.seal
	w := &pageWriter{p: p, buf: p.buf[:0]}

	// 1. Write the changed pages of the tree, and free the pages that they replace.
	p.compactIfSparse(ctx, v, t)
	next.root, err = t.Flush(w)
	if err != nil {
		return nil, nil, err
	}
	w.releaseReserved()
	freed, err := p.freePages(next.version, t)
	if err != nil {
		return nil, nil, err
	}

	// 2. Rewrite the bitmap until the remaining allocation changes fit into the head.
	for rebases := 0; ; rebases++ {
		next.alloc.changes = p.space.State()
		if len(next.alloc.changes) <= maxChanges && !p.bitmapMoved {
			break
		}
		if rebases >= maxRebases {
			return nil, nil, fmt.Errorf("%w: the file is too fragmented", ErrTooLarge)
		}
		n, err := p.rebaseBitmap(ctx, next.version, w)
		if err != nil {
			return nil, nil, err
		}
		freed += n
	}
	if err := w.flush(); err != nil {
		return nil, nil, err
	}
	if cap(w.buf) <= maxKeptBufferBytes {
		p.buf = w.buf
	}

	// 3. Complete the head.
	if err := p.syncOrListRuns(&next.alloc, w.runs); err != nil {
		return nil, nil, err
	}
	next.alloc.bitmap = p.bitmapRoot
	next.alloc.used = v.alloc.used + w.pages - freed
	next.alloc.end = p.space.End()
	if next.bytes > v.bytes {
		if err := p.ensureReserve(next.alloc.used); err != nil {
			return nil, nil, err
		}
	}
	written, raw, err = next.sealVersion(pageSize)
	return raw, written, err
}

// syncOrListRuns lists the runs of new pages in alloc, so that Open can check them after a crash. If there are too many
// for a head, it syncs the pages instead.
func (p *fileBackend) syncOrListRuns(alloc *allocation, runs []space.Run) error {
	alloc.pagesSynced = len(runs) > maxUnsyncedRuns
	if alloc.pagesSynced {
		if err := p.sync(); err != nil {
			return fmt.Errorf("%w: %w", ErrFailed, err)
		}
		return nil
	}
	for _, r := range runs {
		alloc.unsyncedRuns = binary.AppendUvarint(alloc.unsyncedRuns, r.At)
		alloc.unsyncedRuns = binary.AppendUvarint(alloc.unsyncedRuns, r.Pages)
	}
	return nil
}

// reserveSize returns how many free pages a file keeps, so that entries can be deleted on a full disk. A deletion
// writes pages too.
func reserveSize(used uint64) uint64 { return min(4+used/16, 1024) }

// ensureReserve allocates disk space for the reserve, so that a store grows only while later deletions remain possible.
func (p *fileBackend) ensureReserve(used uint64) error {
	need := used + reserveSize(used)
	if p.allocated >= need {
		return nil
	}
	n := min(need-p.allocated, reserveSize(used)) // the missing pages, but no more than the reserve
	// Writing zeros to the last n of the needed pages makes the file system allocate them.
	return p.writeAt(make([]byte, n*pageSize), need-n)
}

// freePages frees the pages that t no longer uses.
func (p *fileBackend) freePages(version uint64, t *tree.Tree) (pages uint64, err error) {
	for _, r := range t.Freed() {
		pages += uint64(r.Pages)
		if err := p.space.Free(version, space.Run{At: r.At, Pages: uint64(r.Pages)}); err != nil {
			return 0, err
		}
	}
	return pages, nil
}

// rebaseBitmap rewrites the changed chunks of the base bitmap. The pages that this itself allocates and frees become
// changes to the new base.
func (p *fileBackend) rebaseBitmap(ctx context.Context, version uint64, w *pageWriter) (freed uint64, err error) {
	err = p.space.Rebase(func(chunk uint64, raw []byte) error {
		return p.bitmap.Put(ctx, binary.BigEndian.AppendUint64(nil, chunk), raw)
	})
	if err != nil {
		return 0, err
	}
	p.bitmapRoot, err = p.bitmap.Flush(w)
	if err != nil {
		return 0, err
	}
	w.releaseReserved()
	freed, err = p.freePages(version, p.bitmap)
	p.bitmap = tree.Open(p, p.cache, p.bitmapRoot)
	p.bitmapMoved = false
	return freed, err
}

// writeHead overwrites the older of the two heads. A failed write is undone, so that a full disk fails the transaction
// without stopping the Map. A failed fsync is fatal, because the kernel may have dropped the data and cleared the
// error.
func (p *fileBackend) writeHead(v *version, raw []byte) error {
	page := headPage(v.version)
	if err := p.writeAt(raw, page); err != nil {
		eraseErr := p.writeAt(make([]byte, pageSize), page)
		if undoErr := errors.Join(eraseErr, p.sync()); undoErr != nil {
			return fmt.Errorf("%w: %w", ErrFailed, errors.Join(err, undoErr))
		}
		return err
	}
	if err := p.sync(); err != nil {
		return fmt.Errorf("%w: %w", ErrFailed, err)
	}
	return nil
}

// makeDurable rewrites and syncs the newest version after an unclean shutdown. The process may have ended before its fsync,
// or after a failed one. In the second case the kernel treats unwritten pages as clean, so a new fsync alone would not
// be enough.
func (p *fileBackend) makeDurable(v *version) error {
	runs, err := space.Runs(v.alloc.unsyncedRuns)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	runs = append(runs, space.Run{At: headPage(v.version), Pages: 1})
	for _, r := range runs {
		for r.Pages > 0 {
			n := min(r.Pages, maxWriteBytes/pageSize)
			buf := make([]byte, n*pageSize)
			if err := p.readAt(buf, r.At); err != nil {
				return err
			}
			if err := p.writeAt(buf, r.At); err != nil {
				return fmt.Errorf("persist: making the newest version durable: %w", err)
			}
			r.At += n
			r.Pages -= n
		}
	}
	if err := p.sync(); err != nil {
		return fmt.Errorf("persist: making the newest version durable: %w", err)
	}
	return nil
}

// reclaimPages allows the reuse of the pages that only versions before the given one use, and may shrink the file. Those
// earlier versions must have no readers.
func (p *fileBackend) reclaimPages(version uint64) {
	p.space.Release(version)
	end := p.space.Trim()

	// Truncate the file only if that saves many pages, both in absolute terms and relative to its size.
	savesFewPages := p.size <= end+slackPages/4
	savesSmallShare := p.size <= end+end/8
	if savesFewPages || savesSmallShare {
		return
	}
	defer p.lockIfSerial()()
	end += reserveSize(end)
	if err := p.file.Truncate(int64(end) * pageSize); err != nil {
		return // a later commit tries again
	}
	p.size = end
	p.allocated = min(p.allocated, end)
}

// compactIfSparse moves a few pages from the end of a sparse file towards its start. Errors are ignored: an unreadable page
// stays in place, and the transaction that needs it gets the error.
func (p *fileBackend) compactIfSparse(ctx context.Context, v *version, t *tree.Tree) {
	if v.alloc.end <= 2*v.alloc.used+slackPages { // the file is not sparse; see slackPages
		p.compactFrom = nil
		return
	}
	p.compactFrom, _ = p.compactPages(ctx, v, t, p.compactFrom, sparseStepPages)
}

// compactPages looks for pages that lie well beyond the size that the file needs, and marks them for rewriting. It starts
// at the given key, visits about budget pages, and returns the key at which to continue, or nil at the end.
func (p *fileBackend) compactPages(ctx context.Context, v *version, t *tree.Tree, from []byte, budget int) (next []byte, err error) {
	limit := v.alloc.used + v.alloc.used/8 + slackPages/8 // the pages in use, plus a relative and a fixed margin
	return p.rewritePages(ctx, t, from, budget, func(r *tree.Ref) bool { return r.At+uint64(r.Pages) > limit })
}

// rewritePages marks the pages of t that shouldMove selects for rewriting, as tree.Tree.Move does. Once the walk over t has
// reached the last key, it also marks the selected pages of the whole bitmap.
func (p *fileBackend) rewritePages(
	ctx context.Context, t *tree.Tree, from []byte, budget int, shouldMove func(*tree.Ref) bool,
) (next []byte, err error) {
	next, err = t.Move(ctx, from, budget, shouldMove)
	if next != nil {
		return next, err
	}
	const unlimitedBudget = 1 << 30
	_, bitmapErr := p.bitmap.Move(ctx, nil, unlimitedBudget, shouldMove)
	p.bitmapMoved = p.bitmap.Held() > 0 // the bitmap has unwritten changes
	return nil, errors.Join(err, bitmapErr)
}

// closeMarker is written by a clean Close. It says that the version is completely on disk, and holds the register's
// receipt for it.
type closeMarker struct {
	version uint64
	digest  [32]byte
	receipt []byte
}

const (
	closeMarkerLabel = "claviger/persist/closed/v2"
	closeMarkerPage  = 3
)

// writeCloseMarker ignores errors, because a store can be opened without the marker.
func (p *fileBackend) writeCloseMarker(v *version) {
	plain := append(v.digest[:], framing.Fields("", receiptOf(p.register))...)
	raw, err := v.seal.sealRecord(closeMarkerLabel, v.version, plain, pageSize)
	if err != nil {
		return
	}
	_ = p.writeAt(raw, closeMarkerPage)
}

// readCloseMarker returns the file's close marker, or the zero value if it is missing or not authentic. A failed read is
// an error, because the marker may prove that the file has lost an acknowledged version.
func (p *fileBackend) readCloseMarker(seal *sealer) (closeMarker, error) {
	raw := make([]byte, pageSize)
	err := p.readAt(raw, closeMarkerPage)
	if errors.Is(err, ErrCorrupt) { // the file ends before the marker
		return closeMarker{}, nil
	}
	if err != nil {
		return closeMarker{}, err
	}
	version, plain, err := seal.openRecord(closeMarkerLabel, raw)
	const receiptOffset = 32 + 4 + 4 // digest, size of the empty framing label, size of the receipt
	if err != nil || len(plain) < receiptOffset {
		return closeMarker{}, nil
	}
	rest := plain[receiptOffset:]
	// The size of the receipt is in the four bytes before it. rest also includes the record's padding.
	receiptSize := min(int(binary.BigEndian.Uint32(plain[receiptOffset-4:])), len(rest))
	return closeMarker{version: version, digest: [32]byte(plain), receipt: rest[:receiptSize]}, nil
}

func (p *fileBackend) close() error {
	p.closed.Store(true)
	defer p.lockIfSerial()()
	return p.file.Close()
}
