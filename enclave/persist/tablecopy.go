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
// Pages of different stores are interleaved, because they are read together. A store's head (its root record) comes last
// and marks the store as complete. Pages of a store without a head are garbage.
const (
	recordStore = 'S' // the name of the store that the next records belong to
	recordPage  = 'P' // page id, encrypted page
	recordHead  = 'H' // version (8 bytes), encrypted head
	recordEnd   = 'E' // empty body

	pagesPerQuery    = 1024 // a query requests fewer pages than this once their sizes add up to copyBatchBytes
	recordBufferSize = 64 << 10
)

// CopiedStore is the result of copying one store of a Table. Registered is 0 unless the store has its own rollback register.
type CopiedStore struct {
	Name string
	Copied
	Err error // why the store is not in the copy
}

// Copy writes a point-in-time copy of the stores for [RestoreRows], while all hosts keep working. Each store is copied
// in a confirmed version that was the newest when Copy began, or is later. Every page is authenticated.
//
// c.Common is the heads store, which records the newest versions of other stores in place of their own registers; see
// [Heads]. Those stores are copied in exactly the versions that it names in the snapshot. Stores that still have their own
// register migrate to Heads before the snapshot is taken.
//
// A store that fails any of these checks is omitted, and the result says why.
func (c *TableCopy) Copy(ctx context.Context, to io.Writer) (moment time.Time, stores []CopiedStore, err error) {
	t := &tableSnapshot{TableCopy: c, baselines: map[string]*baseline{}}
	if err := t.findVersions(ctx); err != nil {
		return time.Time{}, nil, err
	}
	defer t.snapshot.Close()
	w := &recordWriter{to: bufio.NewWriterSize(to, recordBufferSize)}
	stores = make([]CopiedStore, 0, len(t.states))
	for part := range slices.Chunk(t.states, storesPerQuery) {
		copyable := slices.DeleteFunc(slices.Clone(part), func(s *copyState) bool { return s.Err != nil })
		if err := t.copyStores(ctx, copyable, w); err != nil {
			return time.Time{}, nil, err
		}
		for _, s := range part {
			// Without the heads store, the other stores cannot be opened, so the whole copy fails.
			if s.Err != nil && c.Common != nil && s.Name == c.Common.name {
				return time.Time{}, nil, fmt.Errorf(
					"persist: the store %q, which tracks the newest versions of the other stores: %w", s.Name, s.Err)
			}
			stores = append(stores, s.CopiedStore)
			// Release the memory that was needed only for copying.
			s.keys = nil
			s.seal = nil
			s.head = nil
		}
	}
	if err := errors.Join(w.writeRecord(recordEnd, nil, nil), w.to.Flush()); err != nil {
		return time.Time{}, nil, err
	}
	return t.time, stores, nil
}

// pendingPage is a page that has to be copied.
type pendingPage struct {
	tree.Below // identifies the page
	store      *copyState
}

// copyStores writes a batch of stores. It reads their pages together, so the number of queries depends on their size
// and not on their number.
func (t *tableSnapshot) copyStores(ctx context.Context, stores []*copyState, w *recordWriter) error {
	stack, err := t.rootPages(ctx, stores)
	if err != nil {
		return err
	}
	// Go depth first. Otherwise the list of pending pages would grow to a whole level of a tree.
	for len(stack) > 0 {
		start := startOfNextQuery(stack)
		children, err := t.copyPages(ctx, stack[start:], w)
		if err != nil {
			return err
		}
		stack = append(stack[:start], children...)
	}

	for _, s := range stores {
		if s.Err != nil {
			continue
		}
		if err := w.writeStoreRecord(s.Name, recordHead, binary.BigEndian.AppendUint64(nil, s.version), s.head); err != nil {
			return err
		}
	}
	return nil
}

// startOfNextQuery returns the index from which the pages at the top of the stack fit into one query.
func startOfNextQuery(stack []pendingPage) int {
	start := len(stack)
	size := 0
	for start > 0 && len(stack)-start < pagesPerQuery && size < copyBatchBytes {
		start--
		size += int(stack[start].Ref.Pages) * pageSize
	}
	return start
}

// rootPages opens the heads of the stores, and returns the root page of each store that is not empty.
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

// openHead authenticates h and checks that it is the version to be copied. A problem of this store alone is recorded in
// s.Err, and both results are then nil. A returned error affects all stores.
func (t *tableSnapshot) openHead(ctx context.Context, s *copyState, h Head) (*version, error) {
	if s.keys == nil {
		o, err := t.storeOptions(ctx, s.Name)
		if err != nil {
			return nil, err
		}
		defer o.Key.Destroy()
		s.keys, s.Err = readHeader(h.Sealed, &o)
		if s.Err != nil {
			return nil, nil
		}
	}
	backend := &tableBackend{keys: s.keys}
	v, err := backend.openHead(ctx, h)
	if isKeyFailure(err) {
		return nil, err
	}
	if err != nil {
		s.Err = err
		return nil, nil
	}
	if v.digest != s.Digest || v.version != s.version {
		s.Err = fmt.Errorf("%w: the database returned two different heads for one version", ErrCorrupt)
		return nil, nil
	}
	s.head = h.Sealed
	s.seal = v.seal
	s.KeyVersion = v.seal.keyVersion
	return v, nil
}

// copyPages writes pages, and returns their children. A page that fails authentication excludes its store from the copy.
func (t *tableSnapshot) copyPages(ctx context.Context, pages []pendingPage, w *recordWriter) (below []pendingPage, err error) {
	asked := make([]StorePage, len(pages))
	for i := range pages {
		asked[i] = StorePage{pages[i].store.Name, pages[i].Ref.ID}
	}
	rows, err := readRows(ctx, t.snapshot, asked...)
	if err != nil {
		return nil, err
	}
	for i := range pages {
		p := &pages[i]
		s := p.store
		if s.Err != nil {
			continue
		}
		content, err := s.seal.openRow(&p.Ref, rows[i])
		if err != nil {
			s.Err = err
			continue
		}
		children, err := p.Next(content)
		if err != nil {
			s.Err = fmt.Errorf("%w: %w", ErrCorrupt, err)
			continue
		}
		for _, b := range children {
			below = append(below, pendingPage{b, s})
		}
		if err := w.writeStoreRecord(s.Name, recordPage, p.Ref.ID[:], rows[i]); err != nil {
			return nil, err
		}
	}
	return below, nil
}

// readRows reads encrypted pages from a Snapshot, and checks that it returned one result for each.
func readRows(ctx context.Context, from Snapshot, asked ...StorePage) ([][]byte, error) {
	rows, err := from.Pages(ctx, asked)
	if err != nil {
		return nil, err
	}
	if len(rows) != len(asked) {
		return nil, fmt.Errorf("%w: the database returned %d of %d requested pages", ErrCorrupt, len(rows), len(asked))
	}
	return rows, nil
}

// openRow decrypts a page that was read from a Snapshot. It does not modify row.
func (s *sealer) openRow(r *tree.Ref, row []byte) ([]byte, error) {
	if row == nil || len(row) > MaxPage {
		return nil, fmt.Errorf("%w: a page is missing in the database, or too long", ErrCorrupt)
	}
	return s.openPage(r, cloneWithTagSpace(row))
}

// snapshotPages reads the pages of one store from a Snapshot.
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

// recordWriter writes the records of a copy.
type recordWriter struct {
	to    *bufio.Writer // after an error, every later write returns that error too
	store string        // the store that the last record belongs to
}

// writeStoreRecord writes a record that belongs to a store, preceded by a recordStore if the store has changed.
func (w *recordWriter) writeStoreRecord(store string, kind byte, first, rest []byte) error {
	if store != w.store {
		w.store = store
		_ = w.writeRecord(recordStore, []byte(store), nil) // an error is sticky, so the next write returns it
	}
	return w.writeRecord(kind, first, rest)
}

// writeRecord writes a record whose body is the concatenation of first and rest.
func (w *recordWriter) writeRecord(kind byte, first, rest []byte) error {
	header := binary.BigEndian.AppendUint32([]byte{kind}, uint32(len(first)+len(rest)))
	_, _ = w.to.Write(append(header, first...)) // an error is sticky, so the next write returns it
	_, err := w.to.Write(rest)
	return err
}

// RestoreRows reads the output of [TableCopy.Copy], and returns the number of stores in it. It needs no key, so it does
// not authenticate the data.
//
// It calls putBatch with batches of a few megabytes. A store appears at most once per batch, but may span several. Its
// last batch has its head, and the earlier ones have version 0. A store that never gets a head was omitted from the copy,
// and its pages are garbage.
func RestoreRows(from io.Reader, putBatch func([]StoreCommit) error) (stores int, err error) {
	in := bufio.NewReaderSize(from, recordBufferSize)
	var (
		name      string // the store that the next records belong to
		batch     []StoreCommit
		batchSize int
		commits   = map[string]*Commit{} // the commits in batch, by store
	)
	for {
		kind, body, err := readRecord(in)
		if err != nil {
			return 0, err
		}
		if kind == recordEnd || batchSize >= copyBatchBytes || len(batch) >= storesPerQuery {
			if err := putBatch(batch); err != nil {
				return 0, err
			}
			batch = nil
			batchSize = 0
			commits = map[string]*Commit{}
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

		// Any other record must be a page or a head of the current store.
		c := commits[name]
		if c == nil {
			c = new(Commit)
			batch = append(batch, StoreCommit{name, c})
			commits[name] = c
		}
		if name == "" || !c.addRecord(kind, body) {
			return 0, fmt.Errorf("%w: the copy has an invalid record", ErrCorrupt)
		}
		batchSize += max(len(body), rowUnit) // a small record counts as one rowUnit, which bounds the records per batch
		if kind == recordHead {
			stores++
		}
	}
}

func readRecord(in io.Reader) (kind byte, body []byte, err error) {
	var header [1 + 4]byte // kind, size of the body
	if err := readRecordPart(in, header[:]); err != nil {
		return 0, nil, err
	}
	size := binary.BigEndian.Uint32(header[1:])
	if size > uint32(len(PageID{})+MaxPage) { // the largest body is a page with its id
		return 0, nil, fmt.Errorf("%w: the copy has an oversized record of %d bytes", ErrCorrupt, size)
	}
	body = make([]byte, size)
	if err := readRecordPart(in, body); err != nil {
		return 0, nil, err
	}
	return header[0], body, nil
}

// readRecordPart fills buf. A complete copy ends with a recordEnd, so the end of the input is ErrCorrupt.
func readRecordPart(in io.Reader, buf []byte) error {
	_, err := io.ReadFull(in, buf)
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return fmt.Errorf("%w: the end of the copy is missing", ErrCorrupt)
	}
	return err
}

// addRecord adds a page or the head to c. It returns false if the record is invalid.
func (c *Commit) addRecord(kind byte, body []byte) bool {
	const idSize, versionSize = len(PageID{}), 8
	switch {
	case c.Head.Version != 0: // the head must be the last record of its store
		return false
	case kind == recordPage && len(body) > idSize:
		c.Pages = append(c.Pages, Page{ID: PageID(body), Data: body[idSize:]})
		return true
	case kind == recordHead && len(body) > versionSize && len(body) <= versionSize+MaxHead:
		c.Head = Head{Version: binary.BigEndian.Uint64(body), Sealed: body[versionSize:]}
		return c.Head.Version > 0 && c.Head.Version < 1<<63 // versions start at 1, and must fit into an int64
	}
	return false
}
