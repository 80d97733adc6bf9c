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

// ErrCopying: the stores of the Group are being copied already.
var ErrCopying = errors.New("persist: another copy of these stores is being made")

// Moment is a point-in-time snapshot of all stores of a Group. A store that was closed at that time is included when it
// is next opened, because it cannot have changed meanwhile. Call End after copying. Until then the snapshot's pages are
// not reused, so the files grow.
type Moment struct {
	Time time.Time

	group    *Group
	pinned   map[string]*pinnedState // by the name of the store
	excluded map[string]bool         // stores that were made later, or have been copied
}

// pinnedState is the state of one store in a Moment.
type pinnedState struct {
	v    *version
	head []byte // sealed
	err  error  // why the store cannot be copied

	owner *Map         // the Map that pins the pages; nil while the store is closed
	last  [32]byte     // digest of the newest version when the store was closed
	held  []space.Held // freed pages that must not be reused until the store is copied
}

// Moment pins the current states of the open stores. No commit begins while it runs. A commit in progress may or may
// not be included, but a commit that waited for that one to finish is not.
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
		g.mu.Lock()
		defer g.mu.Unlock()
	}
}

// addMap adds a Map that was just opened, or created if fresh is set.
func (g *Group) addMap(m *Map, fresh bool) {
	if g == nil || m.files == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.open == nil {
		g.open = map[*Map]struct{}{}
	}
	g.open[m] = struct{}{}
	switch mo := g.moment; {
	case mo == nil:
	case fresh: // any store that had this name at the time of the Moment is gone
		mo.unpinStore(m.name)
	case !mo.excluded[m.name] && mo.pinned[m.name] == nil:
		mo.pinStore(m)
	}
}

// pinStore pins the newest state of an open store. The caller holds the Group's mu. A failed Map is treated as closed,
// because only reopening it decides which state is the newest.
func (mo *Moment) pinStore(m *Map) {
	m.mu.Lock()
	v, down := m.current, m.stopErr
	if down == nil {
		m.readers[v.version]++
	}
	m.mu.Unlock()
	if down != nil {
		return
	}
	// The next commit writes the other head, and the one after it has not begun.
	k := &pinnedState{v: v, head: make([]byte, pageSize), owner: m}
	if k.err = m.files.readAt(k.head, 1+v.version%2); k.err == nil && digestOf(k.head) != v.digest {
		k.err = fmt.Errorf("%w: the head of its newest version was modified", ErrCorrupt)
	}
	mo.pinned[m.name] = k
}

// removeMap removes a Map that is closing. Its pinned pages stay pinned, even if the store is reopened. The caller holds
// the write lock.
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
	k := g.moment.pinned[m.name]
	if k == nil || k.owner != m {
		return
	}
	k.owner = nil
	m.mu.Lock()
	now := m.current
	m.mu.Unlock()
	switch {
	case now == nil: // it did not open, and has written nothing
	case clean:
		k.last, k.held = now.digest, slices.Clone(m.files.space.Held())
	default:
		k.err = fmt.Errorf("%w: it failed while it was being copied; try again", ErrFailed)
	}
}

// repinOnReopen makes a reopened store preserve the pages of the current Moment. It must be called before anything is written.
func (g *Group) repinOnReopen(m *Map, v *version) {
	if g == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.moment == nil {
		return
	}
	k := g.moment.pinned[m.name]
	if k == nil || k.owner != nil || k.err != nil {
		return
	}
	if k.last != v.digest {
		k.err = fmt.Errorf("%w: its files were replaced while it was being copied", ErrCorrupt)
		return
	}
	k.owner = m
	m.files.space.Hold(k.held)
	m.readers[k.v.version]++ // nobody else has the Map yet
}

// Has reports whether a store can be copied: it was open at the moment, or since then.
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
	k := mo.pinned[name]
	delete(mo.pinned, name)
	mo.excluded[name] = true
	if k == nil || k.owner == nil {
		return
	}
	k.owner.mu.Lock()
	defer k.owner.mu.Unlock()
	if k.owner.readers[k.v.version]--; k.owner.readers[k.v.version] == 0 {
		delete(k.owner.readers, k.v.version)
	}
}

// Copied says which state of a store a copy has, as its register knew it at the moment.
type Copied struct {
	Registered uint64 // 0 for a store without a register
	Digest     [32]byte
	KeyVersion uint64 // the key version that opens the copy, as in Stats
}

// Copy writes a store's state at the Moment in the format of [Restore], and releases that state. The store is read from
// files. It must have been open at the Moment or since, or the error is ErrNotFound, but it may be closed by now. Copy
// succeeds only if every page is authentic.
func (mo *Moment) Copy(ctx context.Context, files Files, name string, to io.Writer) (Copied, error) {
	g := mo.group
	g.mu.Lock()
	k, err := mo.pinned[name], ErrNotFound
	if k != nil {
		err = k.err
	}
	g.mu.Unlock()
	if k == nil {
		return Copied{}, fmt.Errorf("%w: %q was not open", err, name)
	}
	if err == nil {
		err = k.writeCopy(ctx, files, name, to)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if err != nil && k.err != nil {
		err = k.err
	}
	mo.unpinStore(name)
	return Copied{k.v.registered, k.v.digest, k.v.seal.version}, err
}

func (k *pinnedState) writeCopy(ctx context.Context, files Files, name string, to io.Writer) error {
	f, err := files.Open((&Options{Name: name}).fileName(0))
	if err != nil {
		return err
	}
	defer f.Close()
	c := &copier{fileBackend: fileBackend{file: f, seal: k.v.seal}, to: to}
	if _, err := to.Write(binary.BigEndian.AppendUint64(nil, k.v.alloc.end)); err != nil {
		return err
	}
	first := append(k.v.seal.header, make([]byte, pageSize-headerSize)...)
	if err := errors.Join(c.writeRun(0, first), c.writeRun(1+k.v.version%2, k.head)); err != nil {
		return err
	}
	for _, root := range []tree.Ref{k.v.root, k.v.alloc.bitmap} {
		_, err := tree.Open(c, nil, root).Walk(ctx, func(*tree.Ref) bool { return true })
		if errors.Is(err, tree.ErrNode) {
			err = fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
		if err != nil {
			return err
		}
	}
	return c.writeRun(0, nil)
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

// runHeaderSize is the size of the header before each run of consecutive pages in a copy: the first page number and the count.
const runHeaderSize = 8 + 2

func (c *copier) writeRun(at uint64, pages []byte) error {
	head := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint64(nil, at), uint16(len(pages)/pageSize))
	if _, err := c.to.Write(head); err != nil {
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
	if _, found, err := Size(files, name); err != nil || found {
		return errors.Join(ErrExists, err)
	}
	f, err := files.Create(name + tempSuffix)
	if err != nil {
		return err
	}
	if err := errors.Join(fillFrom(from, f), f.Close()); err != nil {
		return err
	}
	return errors.Join(files.Rename(name+tempSuffix, (&Options{Name: name}).fileName(0)), files.Sync())
}

func fillFrom(from io.Reader, f File) error {
	cut := func(err error) error {
		return fmt.Errorf("%w: the copy is incomplete or malformed: %w", ErrCorrupt, err)
	}
	head := make([]byte, runHeaderSize)
	if _, err := io.ReadFull(from, head[:8]); err != nil {
		return cut(err)
	}
	end := binary.BigEndian.Uint64(head)
	if end < reservedPages || end > space.MaxPages {
		return cut(space.ErrState)
	}
	taken, used := make([]uint64, end/64+1), uint64(0) // a bit for each page
	buf := make([]byte, MaxPage)
	for {
		if _, err := io.ReadFull(from, head); err != nil {
			return cut(err)
		}
		at, pages := binary.BigEndian.Uint64(head), uint64(binary.BigEndian.Uint16(head[8:]))
		if pages == 0 {
			break
		}
		if pages > MaxPage/pageSize || at >= end || pages > end-at {
			return cut(space.ErrState)
		}
		if _, err := io.ReadFull(from, buf[:pages*pageSize]); err != nil {
			return cut(err)
		}
		if _, err := f.WriteAt(buf[:pages*pageSize], int64(at)*pageSize); err != nil {
			return err
		}
		for i := at; i < at+pages; i++ {
			taken[i/64] |= 1 << (i % 64)
		}
		used += pages
	}
	// Unused pages stay holes in the file, except for the reserve that allows deletions on a full disk.
	for at, room := uint64(0), reserveSize(used); at < end && room > 0; at++ {
		if taken[at/64]&(1<<(at%64)) != 0 {
			continue
		}
		if _, err := f.WriteAt(make([]byte, pageSize), int64(at)*pageSize); err != nil {
			return err
		}
		room--
	}
	return errors.Join(f.Truncate(int64(end)*pageSize), f.Sync())
}
