package persist

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/persist/internal/space"
	"github.com/claviger/claviger/enclave/persist/internal/tree"
)

// Group allows a consistent point-in-time copy of several stores in files, while transactions continue. A store joins
// through Options.Group.
type Group struct {
	mu     sync.Mutex // guards the Group and its Moment; take it before Map.mu
	open   map[*Map]struct{}
	moment *Moment // the copy in progress, or nil
}

// ErrCopying means that the stores of the Group are already being copied.
var ErrCopying = errors.New("persist: another copy of these stores is being made")

// Moment is a point-in-time snapshot of all stores of a Group. A store that was closed at that time is included when it
// is next opened, because it cannot have changed meanwhile. Call End after copying. Until then the snapshot's pages are
// not reused, so the files grow.
type Moment struct {
	Time time.Time

	group    *Group
	pinned   map[string]*pinnedState // by the name of the store
	excluded map[string]bool         // stores that were created after the Moment, or have already been copied
}

// pinnedState is the state of one store in a Moment.
type pinnedState struct {
	v    *version
	head []byte // the encrypted head of v
	err  error  // why the store cannot be copied

	owner        *Map         // the Map that pins the pages; nil while the store is closed
	closedDigest [32]byte     // digest of the newest version when the store was closed
	held         []space.Held // freed pages that must not be reused until the store is copied
}

// Moment pins the current states of the open stores. No commit begins while it runs. A commit that is already in progress
// may or may not be included. A commit that begins later is never included.
func (g *Group) Moment() (*Moment, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.moment != nil {
		return nil, ErrCopying
	}
	g.moment = &Moment{Time: time.Now(), group: g, pinned: map[string]*pinnedState{}, excluded: map[string]bool{}}
	for m := range g.open {
		g.moment.pinStore(m)
	}
	return g.moment, nil
}

// waitForMoment delays the start of a commit while Moment is pinning the stores.
func (g *Group) waitForMoment() {
	if g != nil {
		// Moment holds the mutex while it pins the stores, so acquiring it is all that is needed.
		g.mu.Lock()
		defer g.mu.Unlock()
	}
}

// addMap adds a Map that was just opened or created.
func (g *Group) addMap(m *Map, created bool) {
	if g == nil || m.files == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.open == nil {
		g.open = map[*Map]struct{}{}
	}
	g.open[m] = struct{}{}

	mo := g.moment
	if mo == nil {
		return
	}
	if created { // any store that had this name at the time of the Moment is gone
		mo.unpinStore(m.name)
	} else if !mo.excluded[m.name] && mo.pinned[m.name] == nil {
		mo.pinStore(m)
	}
}

// pinStore pins the newest state of an open store. The caller holds the Group's mu. A failed Map is treated as closed,
// because only reopening it decides which state is the newest.
func (mo *Moment) pinStore(m *Map) {
	m.mu.Lock()
	v := m.current
	stopped := m.stopErr != nil
	if !stopped {
		m.readers[v.version]++
	}
	m.mu.Unlock()
	if stopped {
		return
	}

	// The head of v is still in the file: a commit in progress writes the other head page, and no later one has begun.
	pinned := &pinnedState{v: v, head: make([]byte, pageSize), owner: m}
	if err := m.files.readAt(pinned.head, headPage(v.version)); err != nil {
		pinned.err = err
	} else if digestOf(pinned.head) != v.digest {
		pinned.err = fmt.Errorf("%w: the head of its newest version was modified", ErrCorrupt)
	}
	mo.pinned[m.name] = pinned
}

// removeMap removes a Map that is closing. The pages that the Moment has pinned stay pinned, even if the store is reopened.
// clean is false if the Map has failed. The caller holds the write lock.
func (g *Group) removeMap(m *Map, clean bool) {
	if g == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.open, m)
	if g.moment == nil {
		return
	}
	pinned := g.moment.pinned[m.name]
	if pinned == nil || pinned.owner != m {
		return
	}
	pinned.owner = nil
	m.mu.Lock()
	newest := m.current
	m.mu.Unlock()
	switch {
	case newest == nil: // the Map failed to open, and has written nothing
	case clean:
		pinned.closedDigest = newest.digest
		pinned.held = slices.Clone(m.files.space.Held())
	default:
		pinned.err = fmt.Errorf("%w: it failed while it was being copied; try again", ErrFailed)
	}
}

// repinOnReopen makes a reopened store preserve the pages of the current Moment. It must be called before anything is
// written.
func (g *Group) repinOnReopen(m *Map, v *version) {
	if g == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.moment == nil {
		return
	}
	pinned := g.moment.pinned[m.name]
	if pinned == nil || pinned.owner != nil || pinned.err != nil {
		return
	}
	if pinned.closedDigest != v.digest {
		pinned.err = fmt.Errorf("%w: its files were replaced while it was being copied", ErrCorrupt)
		return
	}
	pinned.owner = m
	m.files.space.Hold(pinned.held)
	m.readers[pinned.v.version]++ // m.mu is not needed, because no other goroutine has the Map yet
}

// Has reports whether a store can be copied, because it was open at the Moment or has been opened since.
func (mo *Moment) Has(name string) bool {
	mo.group.mu.Lock()
	defer mo.group.mu.Unlock()
	return mo.pinned[name] != nil
}

// End releases all states that have not been copied.
func (mo *Moment) End() {
	mo.group.mu.Lock()
	defer mo.group.mu.Unlock()
	for name := range maps.Clone(mo.pinned) {
		mo.unpinStore(name)
	}
	if mo.group.moment == mo {
		mo.group.moment = nil
	}
}

// unpinStore releases the state of one store. The caller holds the Group's mu.
func (mo *Moment) unpinStore(name string) {
	pinned := mo.pinned[name]
	delete(mo.pinned, name)
	mo.excluded[name] = true
	if pinned == nil || pinned.owner == nil {
		return
	}
	pinned.owner.mu.Lock()
	defer pinned.owner.mu.Unlock()
	readers := pinned.owner.readers
	readers[pinned.v.version]--
	if readers[pinned.v.version] == 0 {
		delete(readers, pinned.v.version)
	}
}

// Copied identifies the state of a store that a copy contains. Registered and Digest are the version number and the digest
// that the store's rollback register held for that state.
type Copied struct {
	Registered uint64 // 0 for a store without a register
	Digest     [32]byte
	KeyVersion uint64 // the key version that opens the copy, as in Stats
}

// Copy writes a store's state at the Moment in the format that [Restore] reads, and releases that state. It reads the pages
// through the given file layer. The store may be closed by now, but it must have been open at the Moment or since.
// Otherwise the error is ErrNotFound. Copy succeeds only if every page is authentic.
func (mo *Moment) Copy(ctx context.Context, files Files, name string, to io.Writer) (Copied, error) {
	g := mo.group
	g.mu.Lock()
	pinned := mo.pinned[name]
	if pinned == nil {
		g.mu.Unlock()
		return Copied{}, fmt.Errorf("%w: %q was not open", ErrNotFound, name)
	}
	err := pinned.err
	g.mu.Unlock()

	if err == nil {
		err = pinned.writeCopy(ctx, files, name, to)
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	// If the store failed or was replaced during the copy, report that cause instead of its consequence.
	if err != nil && pinned.err != nil {
		err = pinned.err
	}
	mo.unpinStore(name)
	return Copied{Registered: pinned.v.registered, Digest: pinned.v.digest, KeyVersion: pinned.v.seal.keyVersion}, err
}

// writeCopy writes the size of the file in pages, then each page of the pinned state as a run, and finally an empty run.
func (pinned *pinnedState) writeCopy(ctx context.Context, files Files, name string, to io.Writer) error {
	opts := Options{Name: name}
	f, err := files.Open(opts.fileName(0))
	if err != nil {
		return err
	}
	defer f.Close()
	c := &copier{fileBackend: fileBackend{file: f, seal: pinned.v.seal}, to: to}
	if _, err := to.Write(binary.BigEndian.AppendUint64(nil, pinned.v.alloc.end)); err != nil {
		return err
	}
	headerPage := append(pinned.v.seal.header, make([]byte, pageSize-headerSize)...)
	if err := errors.Join(c.writeRun(0, headerPage), c.writeRun(headPage(pinned.v.version), pinned.head)); err != nil {
		return err
	}
	// Walking the trees copies them, because c writes every page that it reads.
	for _, root := range []tree.Ref{pinned.v.root, pinned.v.alloc.bitmap} {
		_, err := tree.Open(c, nil, root).Walk(ctx, func(*tree.Ref) bool { return true })
		if errors.Is(err, tree.ErrNode) {
			err = fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
		if err != nil {
			return err
		}
	}
	return c.writeRun(0, nil) // the empty run that ends the copy
}

// copier reads the pages of a store, and writes each page that it reads to the copy.
type copier struct {
	fileBackend
	to io.Writer
}

// Read implements tree.Pages.
func (c *copier) Read(ctx context.Context, r *tree.Ref) ([]byte, error) {
	size := int(r.Pages) * pageSize
	if size > MaxPage {
		return nil, fmt.Errorf("%w: a page of %d bytes is too large", ErrCorrupt, size)
	}
	sealed := make([]byte, size, size+tagSize)
	if err := errors.Join(ctx.Err(), c.readAt(sealed, r.At)); err != nil {
		return nil, err
	}
	if err := c.writeRun(r.At, sealed); err != nil {
		return nil, err
	}
	return c.seal.openPage(r, sealed)
}

// runHeaderSize is the size of the header before each run of consecutive pages in a copy: the first page number and the
// count.
const runHeaderSize = 8 + 2

func (c *copier) writeRun(at uint64, pages []byte) error {
	header := binary.BigEndian.AppendUint64(nil, at)
	header = binary.BigEndian.AppendUint16(header, uint16(len(pages)/pageSize))
	if _, err := c.to.Write(header); err != nil {
		return err
	}
	_, err := c.to.Write(pages)
	return err
}

// Restore creates a store's files from the output of Copy. It needs no key, so it does not authenticate the data. The
// store must not exist.
func Restore(files Files, name string, from io.Reader) (err error) {
	if err := checkName(name); err != nil {
		return err
	}
	_, found, err := Size(files, name)
	if err != nil {
		return err
	}
	if found {
		return ErrExists
	}
	f, err := files.Create(name + tempSuffix)
	if err != nil {
		return err
	}
	if err := errors.Join(restoreFile(from, f), f.Close()); err != nil {
		return err
	}
	opts := Options{Name: name}
	return errors.Join(files.Rename(name+tempSuffix, opts.fileName(0)), files.Sync())
}

// restoreFile reads the output of writeCopy, and writes each page to its original position in f.
func restoreFile(from io.Reader, f File) error {
	malformed := func(err error) error {
		return fmt.Errorf("%w: the copy is incomplete or malformed: %w", ErrCorrupt, err)
	}
	header := make([]byte, runHeaderSize)
	if _, err := io.ReadFull(from, header[:8]); err != nil {
		return malformed(err)
	}
	end := binary.BigEndian.Uint64(header) // the size of the file in pages
	if end < reservedPages || end > space.MaxPages {
		return malformed(space.ErrState)
	}

	written := make([]uint64, end/64+1) // one bit for each page
	var used uint64
	buf := make([]byte, MaxPage)
	for {
		if _, err := io.ReadFull(from, header); err != nil {
			return malformed(err)
		}
		at := binary.BigEndian.Uint64(header)
		pages := uint64(binary.BigEndian.Uint16(header[8:]))
		if pages == 0 { // the empty run that ends the copy
			break
		}
		if pages > MaxPage/pageSize || at >= end || pages > end-at {
			return malformed(space.ErrState)
		}
		if _, err := io.ReadFull(from, buf[:pages*pageSize]); err != nil {
			return malformed(err)
		}
		if _, err := f.WriteAt(buf[:pages*pageSize], int64(at)*pageSize); err != nil {
			return err
		}
		for i := at; i < at+pages; i++ {
			written[i/64] |= 1 << (i % 64)
		}
		used += pages
	}

	if err := allocateReserve(f, written, end, reserveSize(used)); err != nil {
		return err
	}
	return errors.Join(f.Truncate(int64(end)*pageSize), f.Sync())
}

// allocateReserve writes zeros to unused pages, so that entries can be deleted on a full disk. It fills at most count
// pages, all with numbers below end. usedBitmap marks the used pages. All other unused pages stay holes in the file.
func allocateReserve(f File, usedBitmap []uint64, end, count uint64) error {
	for at := uint64(0); at < end && count > 0; at++ {
		if usedBitmap[at/64]&(1<<(at%64)) != 0 {
			continue
		}
		if _, err := f.WriteAt(make([]byte, pageSize), int64(at)*pageSize); err != nil {
			return err
		}
		count--
	}
	return nil
}
