package client

import "context"

// OwnQuote returns the quote that the client shows to nodes, and makes it if there is none. A program can read its own
// measurements from it, and so needs no second quote.
func (c *Client) OwnQuote(ctx context.Context) ([]byte, error) {
	if c.cfg.Attest == nil {
		return nil, ErrNoEvidence
	}
	ev, err := c.ownEvidence(ctx)
	return ev.Quote, err
}
