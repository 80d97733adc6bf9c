// What the kit adds to an app in a database, which can have no files: a second map.
package main

import (
	"context"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/persist"
)

var shelf *persist.Map

func init() {
	config.Start = func(ctx context.Context, a *app.App) (err error) {
		shelf, err = a.Map(ctx, "shelf")
		return err
	}
	config.Topics["shelve"] = app.Topic{Handle: shelve}
}

// shelve keeps a text in that map, if there is one, and answers with what the map has.
func shelve(ctx context.Context, tx *app.Tx, l *app.Letter) error {
	key := []byte("top")
	var text []byte
	err := shelf.Update(ctx, func(mapTx *persist.Tx) (err error) {
		if len(l.Body) > 0 {
			return mapTx.Put(key, l.Body)
		}
		text, _, err = mapTx.Get(key)
		return err
	})
	if err != nil {
		return err
	}
	return tx.Answer(l, text)
}
