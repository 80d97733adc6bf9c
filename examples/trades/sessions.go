package main

import (
	"database/sql"
	"errors"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/examples/trades/login"
)

// logIn lets the sender of a letter act for the party that its certificate names.
func (r *register) logIn(q *sql.Tx, l *app.Letter, request login.Request) (any, error) {
	if request.Register != r.name {
		return nil, refuse("the login is for the register %.80q, and this one is %q", request.Register, r.name)
	}
	session, err := request.Verify(r.roots, l.Sender, l.Received)
	if err != nil {
		return nil, refuse("%v", err)
	}
	// A session's row stays as long as its login is valid. So the same login never works twice.
	if _, err := q.Exec(`DELETE FROM sessions WHERE signed_until <= ?`, l.Received.Unix()); err != nil {
		return nil, err
	}
	if _, err := q.Exec(`INSERT OR IGNORE INTO parties VALUES (?)`, session.Party); err != nil {
		return nil, err
	}
	err = q.QueryRow(`
		INSERT INTO sessions VALUES (?1, ?2, ?3, ?4)
		ON CONFLICT DO UPDATE SET party = ?2, signed_until = ?3, ends = ?4 WHERE signed_until < ?3
		RETURNING 1`, l.Sender.Bytes(), session.Party, request.Until, session.Ends.Unix()).Scan(new(int))
	if errors.Is(err, sql.ErrNoRows) {
		return nil, refuse("this login or a later one was used already: sign a new one")
	}
	return session, err
}

// loggedIn refuses senders without a session, and tells handle the party of the others.
func loggedIn[Request any](handle func(q *sql.Tx, party string, request Request) (any, error)) handler[Request] {
	return func(q *sql.Tx, l *app.Letter, request Request) (any, error) {
		var party string
		err := q.QueryRow(`SELECT party FROM sessions WHERE sender = ? AND ends > ?`, l.Sender.Bytes(), l.Received.Unix()).Scan(&party)
		if errors.Is(err, sql.ErrNoRows) {
			return nil, refuse("log in first")
		}
		if err != nil {
			return nil, err
		}
		return handle(q, party, request)
	}
}

// listParties names the possible counterparties: all parties that have ever logged in.
func listParties(q *sql.Tx, _ string, _ struct{}) (any, error) {
	return query(q, func(name *string) []any { return []any{name} }, `SELECT name FROM parties ORDER BY name`)
}
