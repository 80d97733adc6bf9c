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

// Group lets stores in files be copied as they are at one moment, while transactions go on. All stores belong to it that name it in
// Options.Group.
type Group struct {
	mu     sync.Mutex // guards all, and the Moment; a Map's own lock comes after it
	open   map[*Map]struct{}
	moment *Moment // that is being copied; nil without
}

// ErrCopying: the stores of the Group are being copied already.
var ErrCopying = errors.New("persist: another copy of these stores is being made")

// Moment has the states of all stores of a Group at one moment. Stores that were closed then take part, too: they are kept as they are when they
// are opened next, because nobody can have changed them. End it when all that is needed has been copied: until then no pages of these states are
// used again, and the files grow.
type Moment struct {
	Time time.Time

	group *Group
	kept  map[string]*kept // by the name of the store
	past  map[string]bool  // stores that were made later, or have been copied
}

// kept is the state of a store at the moment.
type kept struct {
	v    *version
	head []byte // sealed
	lost error  // why there is no copy

	in   *Map         // that keeps the pages; nil while the store is closed
	last [32]byte     // newest version when it was closed
	held []space.Held // and what nobody may use until the store is copied
}

// Moment remembers the states that the open stores have now. No commit begins meanwhile. One that is under way may be part of the moment or not,
// but whoever has waited for its end begins the next one after the moment.
func (g *Group) Moment() (*Moment, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.moment != nil {
		return nil, ErrCopying
	}
	g.moment = &Moment{Time: time.Now(), group: g, kept: map[string]*kept{}, past: map[string]bool{}}
	for m := range g.open {
		g.moment.keep(m)
	}
	return g.moment, nil
}

// begin lets a commit begin.
func (g *Group) begin() {
	if g != nil {
		g.mu.Lock()
		defer g.mu.Unlock()
	}
}

// join adds a Map that was opened, or made.
func (g *Group) join(m *Map, fresh bool) {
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
	case fresh: // one that had its name at the moment is gone
		mo.forget(m.name)
	case !mo.past[m.name] && mo.kept[m.name] == nil:
		mo.keep(m)
	}
}

// keep keeps the newest state of an open store. The caller holds g.mu. A Map that has failed is like a closed one: opening it again decides what
// its newest state is.
func (mo *Moment) keep(m *Map) {
	m.mu.Lock()
	v, down := m.now, m.down
	if down == nil {
		m.readers[v.version]++
	}
	m.mu.Unlock()
	if down != nil {
		return
	}
	// The next commit writes the other head, and the one after it has not begun.
	k := &kept{v: v, head: make([]byte, pageSize), in: m}
	if k.lost = m.files.readAt(k.head, 1+v.version%2); k.lost == nil && digestOf(k.head) != v.digest {
		k.lost = fmt.Errorf("%w: the head of its newest version is not as it was written", ErrCorrupt)
	}
	mo.kept[m.name] = k
}

// leave takes away a Map that ends. Its pages stay as they are, also if the store is opened again. The caller is the writer.
func (g *Group) leave(m *Map, clean bool) {
	if g == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.open, m)
	if g.moment == nil {
		return
	}
	k := g.moment.kept[m.name]
	if k == nil || k.in != m {
		return
	}
	k.in = nil
	m.mu.Lock()
	now := m.now
	m.mu.Unlock()
	switch {
	case now == nil: // it did not open, and has written nothing
	case clean:
		k.last, k.held = now.digest, slices.Clone(m.files.space.Held())
	default:
		k.lost = fmt.Errorf("%w: that was while it was copied; try again", ErrFailed)
	}
}

// returns makes a store that is opened again keep the pages of the moment. It is called before anything is written.
func (g *Group) returns(m *Map, v *version) {
	if g == nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.moment == nil {
		return
	}
	k := g.moment.kept[m.name]
	if k == nil || k.in != nil || k.lost != nil {
		return
	}
	if k.last != v.digest {
		k.lost = fmt.Errorf("%w: its files were exchanged while it was copied", ErrCorrupt)
		return
	}
	k.in = m
	m.files.space.Hold(k.held)
	m.readers[k.v.version]++ // nobody else has the Map yet
}

// Has reports whether a store can be copied: it was open at the moment, or since then.
func (mo *Moment) Has(name string) bool {
	mo.group.mu.Lock()
	defer mo.group.mu.Unlock()
	return mo.kept[name] != nil
}

// End lets go of all states that were not copied.
func (mo *Moment) End() {
	mo.group.mu.Lock()
	defer mo.group.mu.Unlock()
	for name := range maps.Clone(mo.kept) {
		mo.forget(name)
	}
	if mo.group.moment == mo {
		mo.group.moment = nil
	}
}

// forget lets go of one. The caller holds g.mu.
func (mo *Moment) forget(name string) {
	k := mo.kept[name]
	delete(mo.kept, name)
	mo.past[name] = true
	if k == nil || k.in == nil {
		return
	}
	k.in.mu.Lock()
	defer k.in.mu.Unlock()
	if k.in.readers[k.v.version]--; k.in.readers[k.v.version] == 0 {
		delete(k.in.readers, k.v.version)
	}
}

// Copied says which state of a store a copy has, as its register knew it at the moment.
type Copied struct {
	Registered uint64 // 0 for a store without a register
	Digest     [32]byte
	KeyVersion uint64 // that opens the copy, as in Stats
}

// Copy writes a store as it was at the moment, for [Restore], and lets go of it. Files are where it lies. The store must have been open at the
// moment or since, and may be closed by now; otherwise the error is ErrNotFound. Every page is proved to be authentic before Copy succeeds.
func (mo *Moment) Copy(ctx context.Context, files Files, name string, to io.Writer) (Copied, error) {
	g := mo.group
	g.mu.Lock()
	k, err := mo.kept[name], ErrNotFound
	if k != nil {
		err = k.lost
	}
	g.mu.Unlock()
	if k == nil {
		return Copied{}, fmt.Errorf("%w: %q was not open", err, name)
	}
	if err == nil {
		err = k.copy(ctx, files, name, to)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if err != nil && k.lost != nil {
		err = k.lost
	}
	mo.forget(name)
	return Copied{k.v.registered, k.v.digest, k.v.seal.version}, err
}

func (k *kept) copy(ctx context.Context, files Files, name string, to io.Writer) error {
	f, err := files.Open((&Options{Name: name}).fileName(0))
	if err != nil {
		return err
	}
	defer f.Close()
	c := &copier{onFiles: onFiles{file: f, seal: k.v.seal}, to: to}
	if _, err := to.Write(binary.BigEndian.AppendUint64(nil, k.v.room.end)); err != nil {
		return err
	}
	first := append(k.v.seal.header, make([]byte, pageSize-headerSize)...)
	if err := errors.Join(c.put(0, first), c.put(1+k.v.version%2, k.head)); err != nil {
		return err
	}
	for _, root := range []tree.Ref{k.v.root, k.v.room.bitmap} {
		_, err := tree.Open(c, nil, root).Walk(ctx, func(*tree.Ref) bool { return true })
		if errors.Is(err, tree.ErrNode) {
			err = fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
		if err != nil {
			return err
		}
	}
	return c.put(0, nil)
}

// copier gives the pages of a store, and writes each that it has given.
type copier struct {
	onFiles
	to io.Writer
}

// Read implements tree.Pages.
func (c *copier) Read(ctx context.Context, r *tree.Ref) ([]byte, error) {
	size := int(r.Pages) * pageSize
	if size > MaxPage {
		return nil, fmt.Errorf("%w: a page of %d bytes", ErrCorrupt, size)
	}
	sealed := make([]byte, size, size+tagSize)
	if err := errors.Join(ctx.Err(), c.readAt(sealed, r.At)); err != nil {
		return nil, err
	}
	if err := c.put(r.At, sealed); err != nil {
		return nil, err
	}
	return c.seal.openPage(r, sealed)
}

// runHead is what a copy has before pages that follow each other: where they begin, and how many they are.
const runHead = 8 + 2

func (c *copier) put(at uint64, pages []byte) error {
	head := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint64(nil, at), uint16(len(pages)/pageSize))
	if _, err := c.to.Write(head); err != nil {
		return err
	}
	_, err := c.to.Write(pages)
	return err
}

// Restore makes the files of a store from what Copy has written. It needs no key, so it proves nothing. A store of that name must not exist.
func Restore(files Files, name string, from io.Reader) (err error) {
	if err := checkName(name); err != nil {
		return err
	}
	if _, found, err := Size(files, name); err != nil || found {
		return errors.Join(ErrExists, err)
	}
	f, err := files.Create(name + fresh)
	if err != nil {
		return err
	}
	if err := errors.Join(fillFrom(from, f), f.Close()); err != nil {
		return err
	}
	return errors.Join(files.Rename(name+fresh, (&Options{Name: name}).fileName(0)), files.Sync())
}

func fillFrom(from io.Reader, f File) error {
	cut := func(err error) error { return fmt.Errorf("%w: the copy is no whole store: %w", ErrCorrupt, err) }
	head := make([]byte, runHead)
	if _, err := io.ReadFull(from, head[:8]); err != nil {
		return cut(err)
	}
	end := binary.BigEndian.Uint64(head)
	if end < firstPages || end > space.MaxPages {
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
	// The rest is a hole, but for the room in which entries can be deleted on a full disk.
	for at, room := uint64(0), spare(used); at < end && room > 0; at++ {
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
