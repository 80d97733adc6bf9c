package postgres

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/claviger/claviger/enclave/persist"
)

// pagesPerQuery is the number of pages that one query requests.
const pagesPerQuery = 256

var errServerIsStandby = fmt.Errorf("%w (it is in recovery)", ErrReadOnly)

// Head implements [persist.Table].
func (t *Table) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if version > math.MaxInt64 { // such a version cannot be stored, so it is missing
		return persist.Head{}, ctx.Err()
	}
	var found persist.Head
	err := t.runWithRetry(ctx, func(ctx context.Context, c *pgx.Conn) (err error) {
		found, err = t.readHead(ctx, c, store, int64(version))
		return err
	})
	return found, err
}

// readHead reads the head of a version, or the newest head if version is 0. It checks that the server's response is
// plausible.
func (t *Table) readHead(ctx context.Context, c *pgx.Conn, store string, version int64) (persist.Head, error) {
	var standby bool
	var newest, found int64 // found is 0 if the head is missing
	var sealed []byte
	if err := c.QueryRow(ctx, t.sql.head, store, version).Scan(&standby, &newest, &found, &sealed); err != nil {
		return persist.Head{}, err
	}
	if standby {
		return persist.Head{}, errServerIsStandby
	}

	// The newest head must exist. The head of a specific version may have been deleted, or may not exist yet.
	rightVersion := found == newest
	if version != 0 {
		rightVersion = found == version || found == 0
	}
	if len(sealed) > persist.MaxHead || found < 0 || !rightVersion {
		return persist.Head{}, fmt.Errorf("%w: the head of version %d is missing, has the wrong version, or is too long",
			persist.ErrCorrupt, cmp.Or(version, newest))
	}
	return persist.Head{Version: uint64(found), Sealed: sealed}, nil
}

// Pages implements [persist.Table].
func (t *Table) Pages(ctx context.Context, store string, ids []persist.PageID) ([][]byte, error) {
	pages := make([][]byte, len(ids))
	for from := 0; from < len(ids); from += pagesPerQuery {
		missing := make([]int, 0, pagesPerQuery) // indexes into ids of the pages that the server has not answered for yet
		for i := from; i < min(from+pagesPerQuery, len(ids)); i++ {
			missing = append(missing, i)
		}
		err := t.runWithRetry(ctx, func(ctx context.Context, c *pgx.Conn) error {
			answered, err := t.readPages(ctx, c, store, ids, missing, pages)
			missing = slices.DeleteFunc(missing, func(i int) bool { return answered[i] })
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return pages, nil
}

// readPages sets pages[i] to the page ids[i], for each i in pendingIndexes. It returns the indexes that the server has
// answered for, even after an error. A retry can then skip those, so that a slow connection still makes progress.
func (t *Table) readPages(
	ctx context.Context, c *pgx.Conn, store string, ids []persist.PageID, pendingIndexes []int, pages [][]byte,
) (map[int]bool, error) {
	asked := make([]pgtype.UUID, len(pendingIndexes))
	for n, i := range pendingIndexes {
		asked[n] = toUUID(ids[i])
	}
	rows, err := c.Query(ctx, t.sql.pages, store, asked)
	if err != nil {
		return nil, err
	}

	answered := make(map[int]bool, len(pendingIndexes))
	var standby bool
	var n int // position in asked, counted from 1
	var data []byte
	_, err = pgx.ForEachRow(rows, []any{&standby, &n, &data}, func() error {
		switch {
		case standby:
			return errServerIsStandby // a page that is missing on a standby may exist on the primary
		case n < 1 || n > len(pendingIndexes) || len(data) > persist.MaxPage:
			return fmt.Errorf("%w: the server returned a page that is too long or was not requested", persist.ErrCorrupt)
		}
		i := pendingIndexes[n-1]
		pages[i] = data
		answered[i] = true
		return nil
	})
	if err != nil {
		return answered, err
	}
	if len(answered) != len(pendingIndexes) {
		return answered, fmt.Errorf("%w: the server returned %d of %d requested pages", persist.ErrCorrupt, len(answered), len(pendingIndexes))
	}
	return answered, nil
}

func toUUID(id persist.PageID) pgtype.UUID { return pgtype.UUID{Bytes: id, Valid: true} }

func toUUIDs(ids []persist.PageID) []pgtype.UUID {
	out := make([]pgtype.UUID, len(ids))
	for i, id := range ids {
		out[i] = toUUID(id)
	}
	return out
}
