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

// A copy of a Table is a row of records. Each has a kind (1 byte), the size of its body (4 bytes), and the body. Pages of many stores are mixed,
// because they are read together. A store is whole when its head has come. Pages of a store without a head are waste.
const (
	recordStore = 'S' // the name of the store that the next records belong to
	recordPage  = 'P' // id, sealed page
	recordHead  = 'H' // version (8 bytes), sealed head
	recordEnd   = 'E' // nothing

	pagesAtOne = 1024 // in one question to a Snapshot, or fewer if they have copyStep bytes
)

// CopiedStore says what has become of a store in a copy of a Table. Registered is 0 unless the store has a register of its own.
type CopiedStore struct {
	Name string
	Copied
	Err error // why the store is not in the copy
}

// Copy writes the stores as they are at one moment, for [RestoreRows], while all hosts go on. Each has a version that was confirmed, and was the newest
// when Copy began or later. Stores under the Heads in Common have exactly the versions that these name at the moment. Every page is proved to be
// authentic. A store for which any of this fails is left out, and the result says why.
//
// Stores that still have a register of their own move to the Heads before the moment.
func (c *TableCopy) Copy(ctx context.Context, to io.Writer) (moment time.Time, stores []CopiedStore, err error) {
	t := &tableMoment{TableCopy: c, before: map[string]*witness{}}
	if err := t.find(ctx); err != nil {
		return time.Time{}, nil, err
	}
	defer t.snapshot.Close()
	w := &recorder{to: bufio.NewWriterSize(to, 64<<10)}
	stores = make([]CopiedStore, 0, len(t.states))
	for part := range slices.Chunk(t.states, storesAtOne) {
		if err := t.copy(ctx, slices.DeleteFunc(slices.Clone(part), func(s *state) bool { return s.Err != nil }), w); err != nil {
			return time.Time{}, nil, err
		}
		for _, s := range part {
			if s.Err != nil && c.Common != nil && s.Name == c.Common.name { // the others cannot be opened without it
				return time.Time{}, nil, fmt.Errorf("persist: the store %q, which knows the newest versions: %w", s.Name, s.Err)
			}
			stores, s.keys, s.seal, s.head = append(stores, s.CopiedStore), nil, nil, nil
		}
	}
	if err := errors.Join(w.record(recordEnd, nil, nil), w.to.Flush()); err != nil {
		return time.Time{}, nil, err
	}
	return t.time, stores, nil
}

// uncopied is a page that has to be copied.
type uncopied struct {
	tree.Below
	of *state
}

// copy writes some stores. It reads the pages of all of them together, so the questions grow with the bytes and not with the stores.
func (t *tableMoment) copy(ctx context.Context, stores []*state, w *recorder) error {
	todo, err := t.roots(ctx, stores)
	for err == nil && len(todo) > 0 {
		from := len(todo) // the last ones first: else the list would have a whole level of a tree
		for size := 0; from > 0 && len(todo)-from < pagesAtOne && size < copyStep; size += int(todo[from].Ref.Pages) * pageSize {
			from--
		}
		var below []uncopied
		below, err = t.copyPages(ctx, todo[from:], w)
		todo = append(todo[:from], below...)
	}
	for _, s := range stores {
		if err == nil && s.Err == nil {
			err = w.of(s.Name, recordHead, binary.BigEndian.AppendUint64(nil, s.version), s.head)
		}
	}
	return err
}

// roots opens the heads of stores, and returns the pages that they lead to.
func (t *tableMoment) roots(ctx context.Context, stores []*state) (roots []uncopied, err error) {
	asked := make([]StoreVersion, len(stores))
	for i, s := range stores {
		asked[i] = StoreVersion{s.Name, s.version}
	}
	heads, err := t.heads(ctx, asked...)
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
			roots = append(roots, uncopied{tree.Below{Ref: v.root}, stores[i]})
		}
	}
	return roots, nil
}

// openHead proves that a head is the one to be copied. If it is not, the store gets the reason, and the version is nil. An error concerns all stores.
func (t *tableMoment) openHead(ctx context.Context, s *state, h Head) (*version, error) {
	if s.keys == nil {
		o, err := t.options(ctx, s.Name)
		if err != nil {
			return nil, err
		}
		defer o.Key.Destroy()
		if s.keys, s.Err = readHeader(h.Sealed, &o); s.Err != nil {
			return nil, nil
		}
	}
	v, err := (&inTable{keys: s.keys}).parse(ctx, h)
	if isKeyFailure(err) {
		return nil, err
	}
	if err == nil && (v.digest != s.Digest || v.version != s.version) {
		err = fmt.Errorf("%w: the database shows another head than a moment ago", ErrCorrupt)
	}
	if s.Err = err; err != nil {
		return nil, nil
	}
	s.head, s.seal, s.KeyVersion = h.Sealed, v.seal, v.seal.version
	return v, nil
}

// copyPages writes pages, and returns those that they lead to. A page that is not as it was written ends its store.
func (t *tableMoment) copyPages(ctx context.Context, pages []uncopied, w *recorder) (below []uncopied, err error) {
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
			below = append(below, uncopied{b, s})
		}
		if err := w.of(s.Name, recordPage, p.Ref.ID[:], rows[i]); err != nil {
			return nil, err
		}
	}
	return below, nil
}

func readRows(ctx context.Context, from Snapshot, asked ...StorePage) ([][]byte, error) {
	rows, err := from.Pages(ctx, asked)
	if err == nil && len(rows) != len(asked) {
		err = fmt.Errorf("%w: the table answers about %d pages of %d", ErrCorrupt, len(rows), len(asked))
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

// recorder writes records.
type recorder struct {
	to    *bufio.Writer // keeps its first error
	store string        // of the last record
}

// of writes a record of a store.
func (w *recorder) of(store string, kind byte, first, rest []byte) error {
	if store != w.store {
		w.store = store
		_ = w.record(recordStore, []byte(store), nil)
	}
	return w.record(kind, first, rest)
}

func (w *recorder) record(kind byte, first, rest []byte) error {
	_, _ = w.to.Write(append(binary.BigEndian.AppendUint32([]byte{kind}, uint32(len(first)+len(rest))), first...))
	_, err := w.to.Write(rest)
	return err
}

// RestoreRows reads what [TableCopy.Copy] has written, and returns the number of stores in it. It needs no key, so it proves nothing.
//
// Put gets the rows in parts of some megabytes. A store comes once in a part, and may come in several parts. Its last one has its head, and the others
// have version 0. A store that never gets a head was left out: its pages are waste.
func RestoreRows(from io.Reader, put func([]StoreCommit) error) (stores int, err error) {
	in := bufio.NewReaderSize(from, 64<<10)
	var part []StoreCommit
	name, size, commits := "", 0, map[string]*Commit{}
	for {
		kind, body, err := readRecord(in)
		if err != nil {
			return 0, err
		}
		if kind == recordEnd || size >= copyStep || len(part) >= storesAtOne {
			if err := put(part); err != nil {
				return 0, err
			}
			part, size, commits = nil, 0, map[string]*Commit{}
		}
		switch {
		case kind == recordEnd && len(body) == 0:
			if _, err := in.ReadByte(); err != io.EOF {
				return 0, cmp.Or(err, fmt.Errorf("%w: the copy goes on behind its end", ErrCorrupt))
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
		if name == "" || !c.add(kind, body) {
			return 0, fmt.Errorf("%w: the copy has a record of another format", ErrCorrupt)
		}
		if size += max(len(body), unit); kind == recordHead {
			stores++
		}
	}
}

func readRecord(in io.Reader) (kind byte, body []byte, err error) {
	var head [5]byte
	if _, err = io.ReadFull(in, head[:]); err == nil {
		size := binary.BigEndian.Uint32(head[1:])
		if size > uint32(len(PageID{})+MaxPage) {
			return 0, nil, fmt.Errorf("%w: the copy has a record of %d bytes", ErrCorrupt, size)
		}
		body = make([]byte, size)
		_, err = io.ReadFull(in, body)
	}
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		err = fmt.Errorf("%w: the end of the copy is missing", ErrCorrupt)
	}
	return head[0], body, err
}

// add takes a page or the head, and reports whether the record is one.
func (c *Commit) add(kind byte, body []byte) bool {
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
