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

const (
	pageSize   = tree.PageSize
	firstPages = 4 // header, two heads in turn, the note of the last closing

	maxChanges = 1500 // bytes of a head about the use of the file, before the bitmap is written anew
	maxFresh   = 32   // runs of new pages that a head names; more become durable before it
	flushAt    = 1 << 20
	keptBuffer = 64 << 10 // bytes

	// A file with more than twice the pages that are in use, and slackPages, is sparse: each commit moves up to moveStep pages
	// from its end.
	slackPages = 1024
	moveStep   = 16
)

// onFiles keeps a store in one file, of which it is the only writer.
type onFiles struct {
	file  File
	once  sync.Mutex // held by each call of file, where the file layer asks for it
	many  bool
	ended atomic.Bool

	cache    *tree.Cache
	register Register

	// The writer's own.
	seal   *sealer
	space  *space.Space
	bitmap *tree.Tree // base of space
	base   tree.Ref   // its root
	moved  bool       // pages of it have to move
	moving []byte     // key from which on pages are moved next, in a sparse file
	size   uint64     // pages that the file has on the disk, at most
	solid  uint64     // and that are known to have room there
	buf    []byte     // for the pages of the next commit
}

// ConcurrentFile is a File that may be read while other calls run. Others are called by one goroutine at a time.
type ConcurrentFile interface {
	File
	// ReadsAtAnyTime reports whether it is so.
	ReadsAtAnyTime() bool
}

func newOnFiles(o *Options, f File, seal *sealer) *onFiles {
	p := &onFiles{file: f, seal: seal, cache: o.Cache.pages, register: o.Register}
	if c, ok := f.(ConcurrentFile); ok {
		p.many = c.ReadsAtAnyTime()
	}
	return p
}

func (p *onFiles) exclusively() func() {
	if p.many {
		return func() {}
	}
	p.once.Lock()
	return p.once.Unlock
}

// Read implements tree.Pages for the writer.
func (p *onFiles) Read(ctx context.Context, r *tree.Ref) ([]byte, error) {
	return filePages{p, p.seal}.Read(ctx, r)
}

// filePages are the pages of one version.
type filePages struct {
	*onFiles
	seal *sealer
}

// Read implements tree.Pages.
func (p filePages) Read(_ context.Context, r *tree.Ref) ([]byte, error) {
	size := int(r.Pages) * pageSize
	if size > MaxPage {
		return nil, fmt.Errorf("%w: a page of %d bytes", ErrCorrupt, size)
	}
	buf := make([]byte, size, size+tagSize)
	if err := p.readAt(buf, r.At); err != nil {
		return nil, err
	}
	return p.seal.openPage(r, buf)
}

func (p *onFiles) readAt(buf []byte, page uint64) error {
	defer p.exclusively()()
	if p.ended.Load() {
		return ErrClosed
	}
	n, err := p.file.ReadAt(buf, int64(page)*pageSize)
	switch {
	case n == len(buf): // an io.ReaderAt may add io.EOF
		return nil
	case errors.Is(err, io.EOF):
		return fmt.Errorf("%w: the file ends too early", ErrCorrupt)
	case errors.Is(err, fs.ErrClosed):
		return ErrClosed
	}
	if err != nil {
		return fmt.Errorf("persist: reading: %w", err)
	}
	return nil
}

func (p *onFiles) writeAt(buf []byte, page uint64) error {
	defer p.exclusively()()
	_, err := p.file.WriteAt(buf, int64(page)*pageSize)
	end := page + uint64(len(buf)+pageSize-1)/pageSize
	p.size = max(p.size, end)
	if err == nil {
		p.solid = max(p.solid, end)
	}
	return err
}

func (p *onFiles) sync() error {
	defer p.exclusively()()
	return p.file.Sync()
}

// at makes p ready to write what follows v.
func (p *onFiles) at(v *version) (err error) {
	p.seal = cmp.Or(v.seal, p.seal) // a new file has no version yet
	p.bitmap, p.base, p.moved = tree.Open(p, p.cache, v.room.bitmap), v.room.bitmap, false
	p.space, err = space.New(func(chunk uint64) ([]byte, error) { return chunksOf(p.bitmap)(chunk) }, v.room.end, v.room.changes)
	return err
}

// chunksOf reads the base of a space.
func chunksOf(bitmap *tree.Tree) space.Load {
	return func(chunk uint64) ([]byte, error) {
		value, found, err := bitmap.Get(context.Background(), binary.BigEndian.AppendUint64(nil, chunk))
		if err != nil || !found {
			return nil, err
		}
		return value.Bytes(context.Background())
	}
}

// again makes p as it was before a commit that failed without a trace.
func (p *onFiles) again(v *version) error {
	held := p.space.Held()
	for len(held) > 0 && held[len(held)-1].Version > v.version {
		held = held[:len(held)-1]
	}
	if err := p.at(v); err != nil {
		return err
	}
	p.space.Hold(held)
	return nil
}

// pageWriter gives pages of one commit their places.
type pageWriter struct {
	p     *onFiles
	buf   []byte // pages that follow each other, not written yet
	at    uint64 // of the first of them
	runs  []space.Run
	pages uint64
	room  space.Run // taken for what comes next
}

// take returns where the next pages go. Inner nodes are mostly written with the one above them, and both are free again after the next
// commit. So they have their place together, which takes one write.
func (w *pageWriter) take(content []byte) (at, pages uint64, err error) {
	pages = uint64(len(content)+pageSize-1) / pageSize
	if w.room.Pages < pages {
		w.giveBack()
		more := pages
		if tree.IsInner(content) {
			more += tree.MaxNodePages
		}
		if w.room.At, err = w.p.space.Take(more); err != nil {
			return 0, 0, err
		}
		w.room.Pages = more
	}
	at = w.room.At
	w.room = space.Run{At: at + pages, Pages: w.room.Pages - pages}
	return at, pages, nil
}

func (w *pageWriter) giveBack() {
	w.p.space.GiveBack(w.room)
	w.room.Pages = 0
}

// Write implements tree.Writer.
func (w *pageWriter) Write(content []byte) (tree.Ref, error) {
	at, pages, err := w.take(content)
	if err != nil {
		return tree.Ref{}, err
	}
	if at != w.at+uint64(len(w.buf)/pageSize) || len(w.buf) >= flushAt {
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
	start := len(w.buf)
	w.buf = append(w.buf, content...)
	w.buf = append(w.buf, make([]byte, int(pages)*pageSize-len(content)+tagSize)...)
	page := w.buf[start : len(w.buf)-tagSize]
	ref, err := w.p.seal.sealPage(page)
	w.buf = w.buf[:start+len(page)]
	ref.At, ref.Pages = at, uint16(pages)
	return ref, err
}

func (w *pageWriter) flush() error {
	if len(w.buf) == 0 {
		return nil
	}
	err := w.p.writeAt(w.buf, w.at)
	w.at, w.buf = w.at+uint64(len(w.buf)/pageSize), w.buf[:0]
	return err
}

// commit makes the changes of t the version next after v. Errors that are ErrFailed or ErrConflict are final.
func (p *onFiles) commit(ctx context.Context, v *version, next head, t *tree.Tree) (*version, error) {
	raw, made, err := p.writePages(ctx, v, next, t)
	if err == nil {
		err = p.writeHead(made, raw)
	}
	if errors.Is(err, ErrFailed) {
		return nil, err
	}
	if err != nil {
		if aerr := p.again(v); aerr != nil {
			return nil, fmt.Errorf("%w: %w", ErrFailed, errors.Join(err, aerr))
		}
		return nil, fmt.Errorf("persist: the transaction was not written: %w", err)
	}
	if err := confirm(ctx, p.register, made.registered, made.digest); err != nil {
		if errors.Is(err, ErrConflict) {
			return nil, p.conflict(ctx, made)
		}
		return nil, fmt.Errorf("%w: confirming version %d: %w", ErrFailed, made.registered, err)
	}
	p.cache.Forget(t.Freed())
	return made, nil
}

// conflict says what has become of a version that the register refuses. If it holds another one in its place, this one did not happen. Else
// others went on, maybe from this one.
func (p *onFiles) conflict(ctx context.Context, v *version) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), registerTimeout)
	defer cancel()
	if n, digest, err := read(ctx, p.register); err == nil && n == v.registered && digest != v.digest {
		return fmt.Errorf("%w: version %d is another one", ErrConflict, n)
	}
	return taken(v.registered)
}

// writePages writes all of a version but its head.
func (p *onFiles) writePages(ctx context.Context, v *version, next head, t *tree.Tree) (raw []byte, made *version, err error) {
	next.seal = cmp.Or(next.seal, p.seal)
	p.seal = next.seal
	w := &pageWriter{p: p, buf: p.buf[:0]}
	p.moveSome(ctx, v, t)
	if next.root, err = t.Flush(w); err != nil {
		return nil, nil, err
	}
	w.giveBack()
	freed, err := p.free(next.version, t)
	if err != nil {
		return nil, nil, err
	}
	for round := 0; ; round++ {
		if next.room.changes = p.space.State(); len(next.room.changes) <= maxChanges && !p.moved {
			break
		}
		if round > 3 {
			return nil, nil, fmt.Errorf("%w: the file is in too many pieces", ErrTooLarge)
		}
		n, err := p.rebase(ctx, next.version, w)
		if err != nil {
			return nil, nil, err
		}
		freed += n
	}
	if err := w.flush(); err != nil {
		return nil, nil, err
	}
	if cap(w.buf) <= keptBuffer {
		p.buf = w.buf
	}
	if next.room.settled = len(w.runs) > maxFresh; next.room.settled {
		if err := p.sync(); err != nil {
			return nil, nil, fmt.Errorf("%w: %w", ErrFailed, err)
		}
	} else {
		for _, r := range w.runs {
			next.room.fresh = binary.AppendUvarint(binary.AppendUvarint(next.room.fresh, r.At), r.Pages)
		}
	}
	next.room.bitmap, next.room.used, next.room.end = p.base, v.room.used+w.pages-freed, p.space.End()
	if next.bytes > v.bytes {
		if err := p.keepRoom(next.room.used); err != nil {
			return nil, nil, err
		}
	}
	made, raw, err = next.sealed(pageSize)
	return raw, made, err
}

// spare is how many pages of a file are kept free, for who has to delete something while the disk is full: that writes, too.
func spare(used uint64) uint64 { return min(4+used/16, 1024) }

// keepRoom lets a store grow only as long as there is room for later deletions.
func (p *onFiles) keepRoom(used uint64) error {
	need := used + spare(used)
	if p.solid >= need {
		return nil
	}
	n := min(need-p.solid, spare(used))
	return p.writeAt(make([]byte, n*pageSize), need-n)
}

// free gives up what t no longer needs.
func (p *onFiles) free(version uint64, t *tree.Tree) (pages uint64, err error) {
	for _, r := range t.Freed() {
		pages += uint64(r.Pages)
		if err := p.space.Free(version, space.Run{At: r.At, Pages: uint64(r.Pages)}); err != nil {
			return 0, err
		}
	}
	return pages, nil
}

// rebase writes the bitmap anew where it has changed. Pages that the bitmap itself takes and frees are changes since.
func (p *onFiles) rebase(ctx context.Context, version uint64, w *pageWriter) (freed uint64, err error) {
	err = p.space.Rebase(func(chunk uint64, raw []byte) error {
		return p.bitmap.Put(ctx, binary.BigEndian.AppendUint64(nil, chunk), raw)
	})
	if err != nil {
		return 0, err
	}
	if p.base, err = p.bitmap.Flush(w); err != nil {
		return 0, err
	}
	w.giveBack()
	freed, err = p.free(version, p.bitmap)
	p.bitmap, p.moved = tree.Open(p, p.cache, p.base), false
	return freed, err
}

// writeHead writes a head in place of the one before the newest. A write that failed is undone, so that a full disk refuses a
// transaction without ending the Map. A failed fsync is final: the kernel may have dropped the data and forgotten that it did.
func (p *onFiles) writeHead(v *version, raw []byte) error {
	page := 1 + v.version%2
	if err := p.writeAt(raw, page); err != nil {
		if undo := errors.Join(p.writeAt(make([]byte, pageSize), page), p.sync()); undo != nil {
			return fmt.Errorf("%w: %w", ErrFailed, errors.Join(err, undo))
		}
		return err
	}
	if err := p.sync(); err != nil {
		return fmt.Errorf("%w: %w", ErrFailed, err)
	}
	return nil
}

// secure makes the newest version durable after a process ended without closing the store. It may have ended before its fsync, or
// after one that failed, and then the kernel takes for written what is not. So what the version has written is written once more.
func (p *onFiles) secure(v *version) error {
	runs, err := space.Runs(v.room.fresh)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	for _, r := range append(runs, space.Run{At: 1 + v.version%2, Pages: 1}) {
		for r.Pages > 0 {
			n := min(r.Pages, flushAt/pageSize)
			buf := make([]byte, n*pageSize)
			if err := p.readAt(buf, r.At); err != nil {
				return err
			}
			if err := p.writeAt(buf, r.At); err != nil {
				return fmt.Errorf("persist: making the newest version durable: %w", err)
			}
			r.At, r.Pages = r.At+n, r.Pages-n
		}
	}
	if err := p.sync(); err != nil {
		return fmt.Errorf("persist: making the newest version durable: %w", err)
	}
	return nil
}

// release says that nobody reads a version before this one any more.
func (p *onFiles) release(version uint64) {
	p.space.Release(version)
	end := p.space.Trim()
	if p.size > end+slackPages/4 && p.size > end+end/8 {
		defer p.exclusively()()
		end += spare(end)
		if p.file.Truncate(int64(end)*pageSize) == nil { // or another time
			p.size, p.solid = end, min(p.solid, end)
		}
	}
}

// moveSome moves pages from the end of a sparse file towards its beginning, some with each commit. It is housekeeping: a page that
// cannot be read stays, and whoever needs it is told.
func (p *onFiles) moveSome(ctx context.Context, v *version, t *tree.Tree) {
	if v.room.end <= 2*v.room.used+slackPages {
		p.moving = nil
		return
	}
	p.moving, _ = p.move(ctx, v, t, p.moving, moveStep)
}

func (p *onFiles) move(ctx context.Context, v *version, t *tree.Tree, from []byte, budget int) (next []byte, err error) {
	limit := v.room.used + v.room.used/8 + slackPages/8
	return p.rewrite(ctx, t, from, budget, func(r *tree.Ref) bool { return r.At+uint64(r.Pages) > limit })
}

// rewrite is tree.Move. The bitmap's turn comes after the last key.
func (p *onFiles) rewrite(ctx context.Context, t *tree.Tree, from []byte, budget int, away func(*tree.Ref) bool) (next []byte, err error) {
	if next, err = t.Move(ctx, from, budget, away); next != nil {
		return next, err
	}
	_, berr := p.bitmap.Move(ctx, nil, 1<<30, away)
	p.moved = p.bitmap.Held() > 0
	return nil, errors.Join(err, berr)
}

// note is what a closed store leaves in its file: all of this version is on the disk, and what the register has signed of it.
type note struct {
	version uint64
	digest  [32]byte
	receipt []byte
}

const (
	noteLabel = "claviger/persist/closed/v2"
	notePage  = 3
)

// leaveNote may fail, and the note may be lost: it only helps.
func (p *onFiles) leaveNote(v *version) {
	raw, err := v.seal.sealed(noteLabel, v.version, append(v.digest[:], framing.Fields("", receiptOf(p.register))...), pageSize)
	if err == nil {
		_ = p.writeAt(raw, notePage)
	}
}

func (p *onFiles) readNote(seal *sealer) (n note) {
	raw := make([]byte, pageSize)
	if p.readAt(raw, notePage) != nil {
		return note{}
	}
	version, plain, err := seal.unsealed(noteLabel, raw)
	const head = 32 + 4 + 4 // digest, empty label, size
	if err != nil || len(plain) < head {
		return note{}
	}
	size := min(int(binary.BigEndian.Uint32(plain[head-4:])), len(plain)-head)
	return note{version, [32]byte(plain), plain[head:][:size]}
}

func (p *onFiles) close() error {
	p.ended.Store(true)
	defer p.exclusively()()
	return p.file.Close()
}
