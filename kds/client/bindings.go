package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/claviger/claviger/kds/api"
)

// maxBindingPages bounds the list. The cluster has no room for more bindings.
const maxBindingPages = 1024

// Bindings lists the constraints that have registers, by their ids. Operators use it to find those that fill the room.
func (c *Client) Bindings(ctx context.Context) ([]api.Binding, error) {
	var all []api.Binding
	var req api.BindingsRequest
	for range maxBindingPages {
		var page api.BindingList
		err := c.do(ctx, call{http.MethodPost, "/v1/registers/bindings", req, &page, func(uint64) error {
			if len(page.Bindings) > api.MaxBindings || !page.Next.IsZero() && bytes.Compare(page.Next[:], req.After[:]) <= 0 {
				return fmt.Errorf("a page of %d bindings, up to %s", len(page.Bindings), page.Next)
			}
			return nil
		}})
		if errors.Is(err, errNoEndpoint) {
			return nil, ErrOutdated
		}
		if err != nil {
			return nil, err
		}
		if all, req.After = append(all, page.Bindings...), page.Next; page.Next.IsZero() {
			return all, nil
		}
	}
	return nil, fmt.Errorf("%w: more than %d bindings", api.ErrTooLarge, len(all))
}
