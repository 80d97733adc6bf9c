package main

import (
	"bytes"
	"context"
	"crypto/x509"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/files/sqlite"
)

// Times are Unix seconds. A trade's proposer confirms it by proposing it.
const schema = `
CREATE TABLE IF NOT EXISTS parties (name TEXT PRIMARY KEY) STRICT;
CREATE TABLE IF NOT EXISTS sessions (
	sender       BLOB PRIMARY KEY,
	party        TEXT NOT NULL REFERENCES parties,
	signed_until INT NOT NULL,
	ends         INT NOT NULL
) STRICT;
CREATE TABLE IF NOT EXISTS trades (
	id          TEXT PRIMARY KEY,
	buyer       TEXT NOT NULL REFERENCES parties,
	seller      TEXT NOT NULL REFERENCES parties,
	proposer    TEXT NOT NULL CHECK (proposer IN (buyer, seller)),
	instrument  TEXT NOT NULL,
	quantity    INT NOT NULL,
	price_cents INT NOT NULL,
	status      TEXT NOT NULL CHECK (status IN ('proposed', 'confirmed'))
) STRICT;
CREATE INDEX IF NOT EXISTS trades_by_buyer ON trades (buyer);
CREATE INDEX IF NOT EXISTS trades_by_seller ON trades (seller);
CREATE INDEX IF NOT EXISTS open_proposals ON trades (proposer) WHERE status = 'proposed';`

// maxRequest is the most bytes of a letter. A login with its certificates is the largest.
const maxRequest = 32 << 10

// register is the running app.
type register struct {
	name  string // that logins must have
	roots *x509.CertPool
	db    *sql.DB
}

func (r *register) open(ctx context.Context, a *app.App) error {
	disk, err := a.Files(ctx, "") // the file system that commits together with the letters
	if err != nil {
		return err
	}
	if r.db, err = sqlite.Open(disk, "trades.db", sqlite.Options{}); err != nil {
		return err
	}
	r.db.SetMaxOpenConns(1) // letters take turns, and each connection costs an SGX enclave 64 MiB
	if _, err := r.db.ExecContext(ctx, schema); err != nil {
		return errors.Join(err, r.db.Close())
	}
	return nil
}

func (r *register) close(*app.App) error { return r.db.Close() }

// A handler answers one kind of request. Its changes are undone if it returns an error.
type handler[Request any] func(q *sql.Tx, l *app.Letter, request Request) (answer any, err error)

// topic runs a handler for each letter, with JSON in and out. The database, the letter and the answer commit together.
func topic[Request any](r *register, handle handler[Request]) app.Topic {
	return app.Topic{Handle: func(ctx context.Context, tx *app.Tx, l *app.Letter) error {
		var request Request
		if err := decode(l.Body, &request); err != nil {
			return err
		}
		return sqlite.Update(ctx, tx, r.db, func(q *sql.Tx) error {
			answer, err := handle(q, l, request)
			if err != nil {
				return err
			}
			body, err := json.Marshal(answer)
			if err != nil {
				return err
			}
			return tx.Answer(l, body)
		})
	}}
}

// decode reads one JSON value without unknown fields. An empty body is an empty request.
func decode(body []byte, request any) error {
	if len(body) > maxRequest {
		return refuse("the request has more than %d bytes", maxRequest)
	}
	d := json.NewDecoder(bytes.NewReader(body))
	d.DisallowUnknownFields()
	if err := d.Decode(request); err != nil && err != io.EOF {
		return refuse("the request is not the JSON of this topic: %v", err)
	}
	if _, err := d.Token(); err != io.EOF {
		return refuse("the request has trailing data after its JSON")
	}
	return nil
}

// refuse returns an error that only the sender of the letter reads.
func refuse(format string, args ...any) error {
	return &app.Refusal{Text: fmt.Sprintf(format, args...)}
}

// query returns one value for each row. fields says where the columns go.
func query[T any](q *sql.Tx, fields func(*T) []any, statement string, args ...any) ([]T, error) {
	rows, err := q.Query(statement, args...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	all := []T{}
	for rows.Next() {
		var row T
		if err := rows.Scan(fields(&row)...); err != nil {
			return nil, err
		}
		all = append(all, row)
	}
	return all, rows.Err()
}
