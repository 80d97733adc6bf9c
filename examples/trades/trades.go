package main

import (
	"crypto/rand"
	"database/sql"
	"regexp"
)

const (
	maxQuantity  = 1_000_000_000
	maxPrice     = 1_000_000_000_000 // cents
	maxProposals = 1000              // of one party, that wait for a confirmation
	pageSize     = 500
)

var instrumentName = regexp.MustCompile(`^[A-Z0-9][A-Z0-9.-]{0,31}$`)

// terms are what both parties agree on. They never change, so the id of a trade is enough to confirm them.
type terms struct {
	Buyer      string `json:"buyer"`
	Seller     string `json:"seller"`
	Instrument string `json:"instrument"`
	Quantity   int64  `json:"quantity"`
	PriceCents int64  `json:"price_cents"` // of one unit
}

type trade struct {
	ID string `json:"id"` // random, because a counter would tell how many trades the others make
	terms
	Proposer string `json:"proposer"`
	Status   string `json:"status"`
}

const tradeColumns = `id, buyer, seller, instrument, quantity, price_cents, proposer, status`

func (t *trade) fields() []any {
	return []any{&t.ID, &t.Buyer, &t.Seller, &t.Instrument, &t.Quantity, &t.PriceCents, &t.Proposer, &t.Status}
}

func (t terms) check(party string) error {
	switch {
	case (t.Buyer == party) == (t.Seller == party):
		return refuse("%q must be either the buyer or the seller", party)
	case !instrumentName.MatchString(t.Instrument):
		return refuse("instrument must have 1 to 32 capital letters, digits, dots or hyphens")
	case t.Quantity < 1 || t.Quantity > maxQuantity:
		return refuse("quantity must be 1 to %d", maxQuantity)
	case t.PriceCents < 1 || t.PriceCents > maxPrice:
		return refuse("price_cents must be 1 to %d", int64(maxPrice))
	}
	return nil
}

// propose enters a trade with the confirmation of one party.
func propose(q *sql.Tx, party string, t terms) (any, error) {
	if err := t.check(party); err != nil {
		return nil, err
	}
	var known, waiting int
	err := q.QueryRow(`SELECT
		(SELECT count(*) FROM parties WHERE name IN (?, ?)),
		(SELECT count(*) FROM trades WHERE proposer = ? AND status = 'proposed')`, t.Buyer, t.Seller, party).Scan(&known, &waiting)
	switch {
	case err != nil:
		return nil, err
	case known != 2:
		return nil, refuse("the counterparty has never logged in: the topic parties lists the names")
	case waiting >= maxProposals:
		return nil, refuse("%d of your proposals wait for a confirmation: cancel some", waiting)
	}
	proposed := trade{ID: rand.Text(), terms: t, Proposer: party, Status: "proposed"}
	_, err = q.Exec(`INSERT INTO trades (`+tradeColumns+`) VALUES (?, ?, ?, ?, ?, ?, ?, ?)`, proposed.fields()...)
	return proposed, err
}

// proposal finds a trade of the party that waits for its confirmation. A trade of others gets the same refusal as none.
func proposal(q *sql.Tx, party, id string) (trade, error) {
	found, err := query(q, (*trade).fields, `SELECT `+tradeColumns+` FROM trades WHERE id = ? AND ? IN (buyer, seller)`, id, party)
	switch {
	case err != nil:
		return trade{}, err
	case len(found) == 0:
		return trade{}, refuse("you have no trade with this id")
	case found[0].Status != "proposed":
		return trade{}, refuse("both parties have confirmed this trade already")
	}
	return found[0], nil
}

// confirm adds the confirmation of the second party. From then on the trade counts, and nobody can change it.
func confirm(q *sql.Tx, party, id string) (any, error) {
	t, err := proposal(q, party, id)
	if err != nil {
		return nil, err
	}
	if t.Proposer == party {
		return nil, refuse("you have proposed this trade, so the other party must confirm it")
	}
	t.Status = "confirmed"
	_, err = q.Exec(`UPDATE trades SET status = ? WHERE id = ?`, t.Status, id)
	return t, err
}

// cancel removes a proposal. Either party may do that.
func cancel(q *sql.Tx, party, id string) (any, error) {
	if _, err := proposal(q, party, id); err != nil {
		return nil, err
	}
	_, err := q.Exec(`DELETE FROM trades WHERE id = ?`, id)
	return "cancelled", err
}

// page asks for the entries after the first Skip. An answer with fewer than pageSize entries is the last.
type page struct {
	Skip uint32 `json:"skip"`
}

// listTrades returns the party's trades and proposals, oldest first.
func listTrades(q *sql.Tx, party string, p page) (any, error) {
	return query(q, (*trade).fields, `
		SELECT `+tradeColumns+` FROM trades WHERE buyer = ?1 OR seller = ?1 ORDER BY rowid LIMIT ?2 OFFSET ?3`, party, pageSize, p.Skip)
}

type position struct {
	Instrument string `json:"instrument"`
	Quantity   int64  `json:"quantity"` // bought, less sold
}

// listPositions adds up the party's confirmed trades.
func listPositions(q *sql.Tx, party string, p page) (any, error) {
	return query(q, func(p *position) []any { return []any{&p.Instrument, &p.Quantity} }, `
		SELECT instrument, sum(iif(buyer = ?1, quantity, -quantity)) FROM trades
		WHERE (buyer = ?1 OR seller = ?1) AND status = 'confirmed'
		GROUP BY instrument ORDER BY instrument LIMIT ?2 OFFSET ?3`, party, pageSize, p.Skip)
}
