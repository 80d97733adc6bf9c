package persist

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
)

// A copy of a Table is a sequence of records. Each has a kind (1 byte), the size of its body (4 bytes), and the body.
// Pages of different stores are interleaved, because they are read together. A store's head comes last and marks it as
// complete. Pages of a store without a head are garbage.
const (
	recordStore = 'S' // the name of the store that the next records belong to
	recordPage  = 'P' // id, sealed page
	recordHead  = 'H' // version (8 bytes), sealed head
	recordEnd   = 'E' // empty body

	pagesPerQuery = 1024 // fewer if they add up to copyStep bytes
)

// CopiedStore is the result of copying one store of a Table. Registered is 0 unless the store has its own register.
type CopiedStore struct {
	Name string
	Copied
	Err error // why the store is not in the copy
}

// Copy writes a point-in-time copy of the stores for [RestoreRows], while all hosts keep working. Each store is copied
// in a confirmed version that was the newest when Copy began, or is later. Stores under the Heads in Common have
// exactly the versions that their entries name in the snapshot. Every page is authenticated. A store that fails any of
// these checks is omitted, and the result says why.
//
// Stores that still have their own register migrate to the Heads before the snapshot is taken.
func (c *TableCopy) Copy(ctx context.Context, to io.Writer) (moment time.Time, stores []CopiedStore, err error) {
	t := &tableSnapshot{TableCopy: c, baselines: map[string]*baseline{}}
	if err := t.findVersions(ctx); err != nil {
		return time.Time{}, nil, err
	}
	defer t.snapshot.Close()
	w := &recordWriter{to: bufio.NewWriterSize(to, 64<<10)}
	stores = make([]CopiedStore, 0, len(t.states))
	for part := range slices.Chunk(t.states, storesPerQuery) {
		if err := t.copyStores(ctx, slices.DeleteFunc(slices.Clone(part), func(s *copyState) bool { return s.Err != nil }), w); err != nil {
			return time.Time{}, nil, err
		}
		for _, s := range part {
			if s.Err != nil && c.Common != nil && s.Name == c.Common.name { // the others cannot be opened without it
				return time.Time{}, nil, fmt.Errorf("persist: the store %q, which tracks the newest versions of the other stores: %w", s.Name, s.Err)
			}
			stores, s.keys, s.seal, s.head = append(stores, s.CopiedStore), nil, nil, nil
		}
	}
	if err := errors.Join(w.writeRecord(recordEnd, nil, nil), w.to.Flush()); err != nil {
		return time.Time{}, nil, err
	}
	return t.time, stores, nil
}

// pendingPage is a page that has to be copied.
type pendingPage struct {
	tree.Below
	of *copyState
}

// copyStores writes a batch of stores. It reads their pages together, so the number of queries depends on their size and not
// on their number.
func (t *tableSnapshot) copyStores(ctx context.Context, stores []*copyState, w *recordWriter) error {
	todo, err := t.rootPages(ctx, stores)
	for err == nil && len(todo) > 0 {
		from := len(todo) // depth first, or the list would grow to a whole level of a tree
		for size := 0; from > 0 && len(todo)-from < pagesPerQuery && size < copyStep; size += int(todo[from].Ref.Pages) * pageSize {
			from--
		}
		var below []pendingPage
		below, err = t.copyPages(ctx, todo[from:], w)
		todo = append(todo[:from], below...)
	}
	for _, s := range stores {
		if err == nil && s.Err == nil {
			err = w.writeStoreRecord(s.Name, recordHead, binary.BigEndian.AppendUint64(nil, s.version), s.head)
		}
	}
	return err
}

// rootPages opens the heads of stores, and returns the pages that they lead to.
func (t *tableSnapshot) rootPages(ctx context.Context, stores []*copyState) (roots []pendingPage, err error) {
	asked := make([]StoreVersion, len(stores))
	for i, s := range stores {
		asked[i] = StoreVersion{s.Name, s.version}
	}
	heads, err := t.readHeads(ctx, asked...)
	if err != nil {
		return nil, err
	}
	opened := make([]*version, len(stores))
	err = inParallel(ctx, len(stores), func(ctx context.Context, i int) (err error) {
		opened[i], err = t.openHead(ctx, stores[i], heads[i])
		return err
	})
	if err != nil {
		return nil, err
	}
	for i, v := range opened {
		if v != nil && !v.root.IsZero() {
			roots = append(roots, pendingPage{tree.Below{Ref: v.root}, stores[i]})
		}
	}
	return roots, nil
}

// openHead authenticates h and checks that it is the version to be copied. If not, it sets s.Err and returns a nil
// version. A returned error affects all stores.
func (t *tableSnapshot) openHead(ctx context.Context, s *copyState, h Head) (*version, error) {
	if s.keys == nil {
		o, err := t.storeOptions(ctx, s.Name)
		if err != nil {
			return nil, err
		}
		defer o.Key.Destroy()
		if s.keys, s.Err = readHeader(h.Sealed, &o); s.Err != nil {
			return nil, nil
		}
	}
	v, err := (&tableBackend{keys: s.keys}).openHead(ctx, h)
	if isKeyFailure(err) {
		return nil, err
	}
	if err == nil && (v.digest != s.Digest || v.version != s.version) {
		err = fmt.Errorf("%w: the database returned two different heads for one version", ErrCorrupt)
	}
	if s.Err = err; err != nil {
		return nil, nil
	}
	s.head, s.seal, s.KeyVersion = h.Sealed, v.seal, v.seal.version
	return v, nil
}

// copyPages writes pages, and returns their children. A page that fails authentication excludes its store from the copy.
func (t *tableSnapshot) copyPages(ctx context.Context, pages []pendingPage, w *recordWriter) (below []pendingPage, err error) {
	asked := make([]StorePage, len(pages))
	for i := range pages {
		asked[i] = StorePage{pages[i].of.Name, pages[i].Ref.ID}
	}
	rows, err := readRows(ctx, t.snapshot, asked...)
	if err != nil {
		return nil, err
	}
	for i := range pages {
		p, s := &pages[i], pages[i].of
		if s.Err != nil {
			continue
		}
		var more []tree.Below
		content, err := s.seal.openRow(&p.Ref, rows[i])
		if err == nil {
			if more, err = p.Next(content); err != nil {
				err = fmt.Errorf("%w: %w", ErrCorrupt, err)
			}
		}
		if s.Err = err; err != nil {
			continue
		}
		for _, b := range more {
			below = append(below, pendingPage{b, s})
		}
		if err := w.writeStoreRecord(s.Name, recordPage, p.Ref.ID[:], rows[i]); err != nil {
			return nil, err
		}
	}
	return below, nil
}

func readRows(ctx context.Context, from Snapshot, asked ...StorePage) ([][]byte, error) {
	rows, err := from.Pages(ctx, asked)
	if err == nil && len(rows) != len(asked) {
		err = fmt.Errorf("%w: the database returned %d of %d requested pages", ErrCorrupt, len(rows), len(asked))
	}
	return rows, err
}

// openRow returns the content of a page that a Snapshot has given, and leaves the row as it is.
func (s *sealer) openRow(r *tree.Ref, row []byte) ([]byte, error) {
	if row == nil || len(row) > MaxPage {
		return nil, fmt.Errorf("%w: a page is missing in the database, or too long", ErrCorrupt)
	}
	return s.openPage(r, append(make([]byte, 0, len(row)+tagSize), row...))
}

// snapshotPages are the pages of one store in a Snapshot.
type snapshotPages struct {
	from Snapshot
	seal *sealer
}

// Read implements tree.Pages.
func (p snapshotPages) Read(ctx context.Context, r *tree.Ref) ([]byte, error) {
	rows, err := readRows(ctx, p.from, StorePage{p.seal.name, r.ID})
	if err != nil {
		return nil, err
	}
	return p.seal.openRow(r, rows[0])
}

// recordWriter writes records.
type recordWriter struct {
	to    *bufio.Writer // keeps its first error
	store string        // of the last record
}

// writeStoreRecord writes a record of a store.
func (w *recordWriter) writeStoreRecord(store string, kind byte, first, rest []byte) error {
	if store != w.store {
		w.store = store
		_ = w.writeRecord(recordStore, []byte(store), nil)
	}
	return w.writeRecord(kind, first, rest)
}

func (w *recordWriter) writeRecord(kind byte, first, rest []byte) error {
	_, _ = w.to.Write(append(binary.BigEndian.AppendUint32([]byte{kind}, uint32(len(first)+len(rest))), first...))
	_, err := w.to.Write(rest)
	return err
}

// RestoreRows reads the output of [TableCopy.Copy], and returns the number of stores in it. It needs no key, so it does
// not authenticate the data.
//
// It calls put with batches of a few megabytes. A store appears at most once per batch, but may span several. Its last
// batch has its head, and the earlier ones have version 0. A store that never gets a head was omitted from the copy,
// and its pages are garbage.
func RestoreRows(from io.Reader, put func([]StoreCommit) error) (stores int, err error) {
	in := bufio.NewReaderSize(from, 64<<10)
	var part []StoreCommit
	name, size, commits := "", 0, map[string]*Commit{}
	for {
		kind, body, err := readRecord(in)
		if err != nil {
			return 0, err
		}
		if kind == recordEnd || size >= copyStep || len(part) >= storesPerQuery {
			if err := put(part); err != nil {
				return 0, err
			}
			part, size, commits = nil, 0, map[string]*Commit{}
		}
		switch {
		case kind == recordEnd && len(body) == 0:
			if _, err := in.ReadByte(); err != io.EOF {
				return 0, cmp.Or(err, fmt.Errorf("%w: the copy has data after its end marker", ErrCorrupt))
			}
			return stores, nil
		case kind == recordStore && checkName(string(body)) == nil:
			name = string(body)
			continue
		}
		c := commits[name]
		if c == nil {
			c = new(Commit)
			part, commits[name] = append(part, StoreCommit{name, c}), c
		}
		if name == "" || !c.addRecord(kind, body) {
			return 0, fmt.Errorf("%w: the copy has an invalid record", ErrCorrupt)
		}
		if size += max(len(body), rowUnit); kind == recordHead {
			stores++
		}
	}
}

func readRecord(in io.Reader) (kind byte, body []byte, err error) {
	var head [5]byte
	if _, err = io.ReadFull(in, head[:]); err == nil {
		size := binary.BigEndian.Uint32(head[1:])
		if size > uint32(len(PageID{})+MaxPage) {
			return 0, nil, fmt.Errorf("%w: the copy has an oversized record of %d bytes", ErrCorrupt, size)
		}
		body = make([]byte, size)
		_, err = io.ReadFull(in, body)
	}
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		err = fmt.Errorf("%w: the end of the copy is missing", ErrCorrupt)
	}
	return head[0], body, err
}

// addRecord adds a page or the head to c, and reports whether the record was valid.
func (c *Commit) addRecord(kind byte, body []byte) bool {
	switch id := len(PageID{}); {
	case c.Head.Version != 0:
		return false
	case kind == recordPage && len(body) > id:
		c.Pages = append(c.Pages, Page{PageID(body), body[id:]})
		return true
	case kind == recordHead && len(body) > 8 && len(body) <= 8+MaxHead:
		c.Head = Head{binary.BigEndian.Uint64(body), body[8:]}
		return c.Head.Version > 0 && c.Head.Version < 1<<63
	}
	return false
}
