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

// readPages is how many pages one statement asks for.
const readPages = 256

var errStandby = fmt.Errorf("%w (it is in recovery)", ErrReadOnly)

// Head implements [persist.Table].
func (t *Table) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if version > math.MaxInt64 {
		return persist.Head{}, ctx.Err()
	}
	var found persist.Head
	err := t.run(ctx, func(ctx context.Context, c *pgx.Conn) (err error) {
		found, err = t.readHead(ctx, c, store, int64(version))
		return err
	})
	return found, err
}

func (t *Table) readHead(ctx context.Context, c *pgx.Conn, store string, version int64) (persist.Head, error) {
	var standby bool
	var newest, at int64
	var sealed []byte
	err := c.QueryRow(ctx, t.sql.head, store, version).Scan(&standby, &newest, &at, &sealed)
	switch {
	case err != nil:
		return persist.Head{}, err
	case standby:
		return persist.Head{}, errStandby
	case len(sealed) > persist.MaxHead, at < 0, version == 0 && at != newest, version != 0 && at != 0 && at != version:
		return persist.Head{}, fmt.Errorf("%w: the head of version %d is missing, has the wrong version, or is too long", persist.ErrCorrupt, cmp.Or(version, newest))
	}
	return persist.Head{Version: uint64(at), Sealed: sealed}, nil
}

// Pages implements [persist.Table].
func (t *Table) Pages(ctx context.Context, store string, ids []persist.PageID) ([][]byte, error) {
	pages := make([][]byte, len(ids))
	for from := 0; from < len(ids); from += readPages {
		missing := make([]int, 0, readPages) // indexes of pages that no answer was about
		for i := from; i < min(from+readPages, len(ids)); i++ {
			missing = append(missing, i)
		}
		err := t.run(ctx, func(ctx context.Context, c *pgx.Conn) error {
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

// readPages fills in what is missing. What arrived before an error counts, so that a slow connection gets on.
func (t *Table) readPages(ctx context.Context, c *pgx.Conn, store string, ids []persist.PageID, missing []int, pages [][]byte) (map[int]bool, error) {
	asked := make([]pgtype.UUID, len(missing))
	for n, i := range missing {
		asked[n] = uuid(ids[i])
	}
	rows, err := c.Query(ctx, t.sql.pages, store, asked)
	if err != nil {
		return nil, err
	}
	answered := make(map[int]bool, len(missing))
	var standby bool
	var n int
	var data []byte
	_, err = pgx.ForEachRow(rows, []any{&standby, &n, &data}, func() error {
		switch {
		case standby:
			return errStandby // what it lacks may be there
		case n < 1 || n > len(missing) || len(data) > persist.MaxPage:
			return fmt.Errorf("%w: the server returned a page that is too long or was not requested", persist.ErrCorrupt)
		}
		pages[missing[n-1]], answered[missing[n-1]] = data, true
		return nil
	})
	if err == nil && len(answered) != len(missing) {
		err = fmt.Errorf("%w: the server returned %d of %d requested pages", persist.ErrCorrupt, len(answered), len(missing))
	}
	return answered, err
}

func uuid(id persist.PageID) pgtype.UUID { return pgtype.UUID{Bytes: id, Valid: true} }

func uuids(ids []persist.PageID) []pgtype.UUID {
	out := make([]pgtype.UUID, len(ids))
	for i, id := range ids {
		out[i] = uuid(id)
	}
	return out
}
