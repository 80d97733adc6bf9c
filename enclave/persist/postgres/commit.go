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
	// maxSendBytes bounds the total size of the pages in one statement, unless a single page is larger.
	maxSendBytes = 4 << 20
	// pagesPerUnusedRow is the number of page ids in one row of the table "unused". Those pages are deleted together.
	pagesPerUnusedRow = 256
)

// Commit implements [persist.Table]. Commits to one store wait for each other, and a writer that loses the race finds out
// before it sends any pages.
//
// If the server's response to a commit is lost, Commit checks whether the commit took effect, and repeats it if not. A
// nil error and ErrConflict are therefore reliable in that case too. Commit returns [ErrUnknown] only if time ran out
// before the server was available again.
func (t *Table) Commit(ctx context.Context, store string, c *persist.Commit) error {
	return t.CommitAll(ctx, []persist.StoreCommit{{Store: store, Commit: c}})
}

// CommitAll implements [persist.Joint] with one database transaction. All joint commits must list the same store first, so
// that they queue up at that store. If they waited for each other at different stores, they could deadlock.
func (t *Table) CommitAll(ctx context.Context, all []persist.StoreCommit) error {
	for _, s := range all {
		if err := checkCommit(&s); err != nil {
			return err
		}
	}
	if len(all) > 1 {
		t.mu.Lock()
		t.commonStore = all[0].Store
		t.mu.Unlock()
	}

	w := committer{t: t, all: all, storeIDs: make([]int64, len(all)), token: pgtype.UUID{Valid: true}}
	rand.Read(w.token.Bytes[:])
	if err := t.runWithRetry(ctx, w.tryCommit); err != nil {
		if errors.Is(err, ErrFull) {
			t.fullAt.Store(new(time.Now()))
		}
		if w.outcomeUnknown && !errors.Is(err, persist.ErrConflict) {
			return fmt.Errorf("%w: %w", ErrUnknown, err)
		}
		return err
	}
	t.fullAt.Store(nil)
	t.startSweep()
	return nil
}

// RecentlyFull reports whether the server has refused a commit with ErrFull in the last 30 seconds, and has accepted none
// since.
func (t *Table) RecentlyFull() bool {
	at := t.fullAt.Load()
	return at != nil && time.Since(*at) < 30*time.Second
}

// checkCommit rejects a commit whose version number cannot be stored, or whose head or pages are too large.
func checkCommit(s *persist.StoreCommit) error {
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

// committer holds the state of one commit, of one or more stores, across all its attempts.
type committer struct {
	t        *Table
	all      []persist.StoreCommit
	storeIDs []int64     // the database id of each store in all; 0 if its version could not be claimed
	token    pgtype.UUID // random; distinguishes this commit from others that claim the same version

	outcomeUnknown bool // an earlier attempt may have been committed
}

// tryCommit makes one attempt. It claims the versions first, and sends the pages only if it got all of them.
func (w *committer) tryCommit(ctx context.Context, c *pgx.Conn) error {
	if err := w.claimVersions(ctx, c); err != nil {
		return err
	}
	if slices.Contains(w.storeIDs, 0) {
		return w.resolveFailedClaim(ctx, c)
	}
	unsent, err := w.sendPages(ctx, c)
	if err != nil {
		return err
	}

	err = w.t.commitTx(ctx, c, func(b *pgx.Batch) {
		for _, args := range unsent {
			b.Queue(w.t.sql.addPages, args...)
		}
		for i, s := range w.all {
			w.queueVersionUpdate(b, w.storeIDs[i], s.Commit)
		}
	})
	if isOutcomeUnknown(err) {
		w.outcomeUnknown = true
	}
	return err
}

// sendPages inserts the pages of all stores, except for a remainder of up to maxSendBytes. It returns the arguments of the
// addPages statements for that remainder, which the caller sends in the same round trip as the COMMIT.
func (w *committer) sendPages(ctx context.Context, c *pgx.Conn) (unsent [][]any, err error) {
	unsentBytes := 0
	for i, s := range w.all {
		for _, pages := range splitPages(s.Commit.Pages) {
			for _, p := range pages {
				unsentBytes += len(p.Data)
			}
			unsent = append(unsent, addPagesArgs(w.storeIDs[i], pages))
			if unsentBytes <= maxSendBytes {
				continue
			}
			// Send each statement separately instead of in a batch. The server then applies its idle timeout while it waits
			// for the next one.
			for _, args := range unsent {
				if _, err := c.Exec(ctx, w.t.sql.addPages, args...); err != nil {
					return nil, err
				}
			}
			unsent = nil
			unsentBytes = 0
		}
	}
	return unsent, nil
}

// claimVersions begins the transaction and inserts the heads. It sets w.storeIDs for each head that it could insert.
func (w *committer) claimVersions(ctx context.Context, c *pgx.Conn) error {
	clear(w.storeIDs)
	return sendBatch(ctx, c, func(b *pgx.Batch) {
		w.t.queueBegin(b)
		for i, s := range w.all {
			if s.Commit.Head.Version == 1 {
				b.Queue(w.t.sql.create, s.Store)
			}
			claim := b.Queue(w.t.sql.claim, s.Store, int64(s.Commit.Head.Version), w.token, nonNil(s.Commit.Head.Sealed))
			claim.Query(func(rows pgx.Rows) error {
				// ForEachRow scans the id. A failed claim returns no row, so the id stays 0.
				_, err := pgx.ForEachRow(rows, []any{&w.storeIDs[i]}, func() error { return nil })
				return err
			})
		}
	})
}

// queueBegin queues the start of a transaction, with settings that limit its duration and make its commit durable.
func (t *Table) queueBegin(b *pgx.Batch) {
	b.Queue(beginReadCommitted)
	b.Queue(t.sql.settings, formatDuration(t.timeout/attemptsPerTimeout))
}

// resolveFailedClaim ends an attempt that could not claim all its versions. It returns nil if an earlier attempt of this
// commit succeeded, and a *persist.Refused if another writer has committed one of the versions.
func (w *committer) resolveFailedClaim(ctx context.Context, c *pgx.Conn) error {
	// An earlier attempt wrote either all versions or none. So if this attempt could claim any version, no earlier one succeeded.
	claimedAny := slices.ContainsFunc(w.storeIDs, func(id int64) bool { return id != 0 })
	if w.outcomeUnknown && !claimedAny {
		committed, err := w.findEarlierAttempt(ctx, c)
		if err != nil {
			return err
		}
		if committed {
			return nil
		}
	} else if _, err := c.Exec(ctx, "rollback"); err != nil {
		_ = c.Close(ctx) // this ends the transaction too, and the result is a conflict either way
	}

	refused := &persist.Refused{}
	for i, s := range w.all {
		if w.storeIDs[i] == 0 {
			refused.Stores = append(refused.Stores, s.Store)
		}
	}
	return refused
}

// findEarlierAttempt reports whether the stored head has this commit's token. It ends the open transaction, and waits until
// the head that it has seen is durable.
func (w *committer) findEarlierAttempt(ctx context.Context, c *pgx.Conn) (committed bool, err error) {
	first := w.all[0] // the commit is atomic, so one store's head tells the outcome for all
	err = w.t.commitTx(ctx, c, func(b *pgx.Batch) {
		lookup := b.Queue(w.t.sql.hasToken, first.Store, int64(first.Commit.Head.Version), w.token)
		lookup.QueryRow(func(row pgx.Row) error { return row.Scan(&committed) })
		w.t.queueDurabilityBarrier(c, b)
	})
	return committed, err
}

// queueVersionUpdate queues the statements that make c's head the newest of the store with the given id, and that
// record the pages which it no longer uses.
func (w *committer) queueVersionUpdate(b *pgx.Batch, id int64, c *persist.Commit) {
	version := int64(c.Head.Version)
	b.Queue(w.t.sql.advance, id, version)
	if version > 1 || len(c.Unused) > 0 {
		part := 0 // numbers the rows of this version
		for ids := range slices.Chunk(c.Unused, pagesPerUnusedRow) {
			b.Queue(w.t.sql.addUnused, id, version, part, toUUIDs(ids))
			part++
		}
		// Every version after the first gets a row, even an empty one. The row's age decides when the previous head is
		// deleted.
		if part == 0 {
			b.Queue(w.t.sql.addUnused, id, version, part, toUUIDs(nil))
		}
	}
}

// addPagesArgs returns the arguments of the statement addPages.
func addPagesArgs(store int64, pages []persist.Page) []any {
	ids := make([]pgtype.UUID, len(pages))
	data := make([][]byte, len(pages))
	for i, p := range pages {
		ids[i] = toUUID(p.ID)
		data[i] = nonNil(p.Data)
	}
	return []any{store, ids, data}
}

// nonNil replaces nil, which pgx would send as NULL, with an empty slice.
func nonNil(data []byte) []byte {
	if data == nil {
		return []byte{}
	}
	return data
}

// splitPages splits pages into chunks of at most maxSendBytes. Each chunk has at least one page.
func splitPages(pages []persist.Page) [][]persist.Page {
	var chunks [][]persist.Page
	var from, size int
	for i, p := range pages {
		size += len(p.Data)
		if size > maxSendBytes && i > from { // page i does not fit, so it starts the next chunk
			chunks = append(chunks, pages[from:i])
			from = i
			size = len(p.Data)
		}
	}
	if from < len(pages) {
		chunks = append(chunks, pages[from:])
	}
	return chunks
}
