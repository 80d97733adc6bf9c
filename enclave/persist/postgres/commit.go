package postgres

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/claviger/claviger/enclave/persist"
)

const (
	// sendBytes bounds the pages of one statement, unless a single one is larger.
	sendBytes = 4 << 20
	// unusedPages is how many pages one row of unused names. They are removed together.
	unusedPages = 256
)

// Commit implements [persist.Table]. Commits to one store wait for each other, and who comes too late learns it before
// sending pages. A commit whose answer got lost is looked for and, if it did not happen, repeated: so ErrConflict, or no
// error, is the truth in these cases too. [ErrUnknown] is the answer only where time ran out before the server was back.
func (t *Table) Commit(ctx context.Context, store string, c *persist.Commit) error {
	return t.CommitAll(ctx, []persist.StoreCommit{{Store: store, Commit: c}})
}

// CommitAll implements [persist.Joint], as one transaction. The first store is the one that all such commits have in common: there they wait
// for each other, and not at the others, which would be a deadlock.
func (t *Table) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	for _, s := range all {
		if err := check(&s); err != nil {
			return err
		}
	}
	if len(all) > 1 {
		t.mu.Lock()
		t.common = all[0].Store
		t.mu.Unlock()
	}
	w := writer{t: t, all: all, ids: make([]int64, len(all)), token: pgtype.UUID{Valid: true}}
	rand.Read(w.token.Bytes[:])
	if err := t.run(ctx, w.attempt); err != nil {
		if errors.Is(err, ErrFull) {
			t.full.Store(new(time.Now()))
		}
		if w.unknown && !errors.Is(err, persist.ErrConflict) {
			return fmt.Errorf("%w: %w", ErrUnknown, err)
		}
		return err
	}
	t.full.Store(nil)
	t.tidy()
	return nil
}

// RecentlyFull reports whether the server has refused a commit with ErrFull in the last 30 seconds, and has taken none since.
func (t *Table) RecentlyFull() bool {
	at := t.full.Load()
	return at != nil && time.Since(*at) < 30*time.Second
}

func check(s *persist.StoreCommit) error {
	c := s.Commit
	if c.Head.Version == 0 || c.Head.Version > math.MaxInt64 {
		return &persist.Refused{Stores: []string{s.Store}}
	}
	if len(c.Head.Sealed) > persist.MaxHead {
		return fmt.Errorf("%w: the head has %d bytes, and %d are allowed", persist.ErrTooLarge, len(c.Head.Sealed), persist.MaxHead)
	}
	for _, p := range c.Pages {
		if len(p.Data) > persist.MaxPage {
			return fmt.Errorf("%w: a page has %d bytes, and %d are allowed", persist.ErrTooLarge, len(p.Data), persist.MaxPage)
		}
	}
	return nil
}

// writer is one commit of one or more stores, through all its attempts.
type writer struct {
	t     *Table
	all   []persist.StoreCommit
	ids   []int64     // numbers of the stores; 0 for one whose version is not to be had
	token pgtype.UUID // tells this commit from others that want the same version

	unknown bool // an earlier attempt may have happened
}

// attempt claims the versions, and only then sends pages.
func (w *writer) attempt(ctx context.Context, c *pgx.Conn) error {
	if err := w.claim(ctx, c); err != nil {
		return err
	}
	if slices.Contains(w.ids, 0) {
		return w.late(ctx, c)
	}
	var last [][]any // arguments of the statements that go with the end
	size := 0
	for i, s := range w.all {
		for _, pages := range chunksOf(s.Commit.Pages) {
			for _, p := range pages {
				size += len(p.Data)
			}
			if last = append(last, addPages(w.ids[i], pages)); size <= sendBytes {
				continue
			}
			// Each in a message of its own: while the server waits for one, it watches the time.
			for _, args := range last {
				if _, err := c.Exec(ctx, w.t.sql.addPages, args...); err != nil {
					return err
				}
			}
			last, size = nil, 0
		}
	}
	err := w.t.commit(ctx, c, func(b *pgx.Batch) {
		for _, args := range last {
			b.Queue(w.t.sql.addPages, args...)
		}
		for i, s := range w.all {
			w.finish(b, w.ids[i], s.Commit)
		}
	})
	if err != nil && !aborted(err) && !errors.Is(err, errRolledBack) {
		w.unknown = true
	}
	return err
}

// claim begins the transaction and inserts the heads.
func (w *writer) claim(ctx context.Context, c *pgx.Conn) error {
	clear(w.ids)
	return batch(ctx, c, func(b *pgx.Batch) {
		w.t.begin(b)
		for i, s := range w.all {
			if s.Commit.Head.Version == 1 {
				b.Queue(w.t.sql.create, s.Store)
			}
			b.Queue(w.t.sql.claim, s.Store, int64(s.Commit.Head.Version), w.token, nonNil(s.Commit.Head.Sealed)).Query(func(rows pgx.Rows) error {
				_, err := pgx.ForEachRow(rows, []any{&w.ids[i]}, func() error { return nil })
				return err
			})
		}
	})
}

// begin queues the beginning of a transaction that ends in time and is durable.
func (t *Table) begin(b *pgx.Batch) {
	b.Queue(begin)
	b.Queue(t.sql.settings, duration(t.timeout/attemptsInTime))
}

// late ends an attempt that did not get its version: it is somebody else's, or an earlier attempt did write it.
func (w *writer) late(ctx context.Context, c *pgx.Conn) error {
	// An earlier attempt has written all versions or none. If one can be had now, it was none.
	if w.unknown && !slices.ContainsFunc(w.ids, func(id int64) bool { return id != 0 }) {
		mine, s := false, w.all[0]
		err := w.t.commit(ctx, c, func(b *pgx.Batch) {
			b.Queue(w.t.sql.mine, s.Store, int64(s.Commit.Head.Version), w.token).QueryRow(func(row pgx.Row) error { return row.Scan(&mine) })
			w.t.follow(c, b)
		})
		if err != nil || mine {
			return err
		}
	} else if _, err := c.Exec(ctx, "rollback"); err != nil {
		_ = c.Close(ctx) // the answer is known
	}
	refused := &persist.Refused{}
	for i, s := range w.all {
		if w.ids[i] == 0 {
			refused.Stores = append(refused.Stores, s.Store)
		}
	}
	return refused
}

// finish queues all that makes a version.
func (w *writer) finish(b *pgx.Batch, id int64, c *persist.Commit) {
	version := int64(c.Head.Version)
	b.Queue(w.t.sql.advance, id, version)
	if version > 1 || len(c.Unused) > 0 {
		part := 0
		for ids := range slices.Chunk(c.Unused, unusedPages) {
			b.Queue(w.t.sql.addUnused, id, version, part, uuids(ids))
			part++
		}
		if part == 0 {
			b.Queue(w.t.sql.addUnused, id, version, part, uuids(nil))
		}
	}
}

func addPages(store int64, pages []persist.Page) []any {
	ids, data := make([]pgtype.UUID, len(pages)), make([][]byte, len(pages))
	for i, p := range pages {
		ids[i], data[i] = uuid(p.ID), nonNil(p.Data)
	}
	return []any{store, ids, data}
}

// nonNil keeps no bytes apart from NULL.
func nonNil(data []byte) []byte {
	if data == nil {
		return []byte{}
	}
	return data
}

// chunksOf cuts pages into pieces of sendBytes.
func chunksOf(pages []persist.Page) [][]persist.Page {
	var chunks [][]persist.Page
	from, size := 0, 0
	for i, p := range pages {
		if size += len(p.Data); size > sendBytes && i > from {
			chunks, from, size = append(chunks, pages[from:i]), i, len(p.Data)
		}
	}
	if from < len(pages) {
		chunks = append(chunks, pages[from:])
	}
	return chunks
}
