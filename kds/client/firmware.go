package client

import (
	"context"
	"fmt"
	"net/http"

	"github.com/claviger/claviger/kds/api"
)

// Firmware lists the keys that a provider's firmware update would make unavailable, and the policies that would then need new
// signatures. Only operators may ask. Each node lists only its own releases. So ask every node, and use a separate client for
// each.
func (c *Client) Firmware(ctx context.Context, req api.FirmwareRequest) ([]api.FirmwareUse, error) {
	if err := req.Check(); err != nil {
		return nil, err
	}
	var uses []api.FirmwareUse
	for len(uses) < 2*api.MaxFirmwareUses {
		var page api.FirmwareList
		checkReply := func(uint64) error { return page.Check(req.After) }
		if err := c.runCall(ctx, call{http.MethodPost, "/v1/firmware", req, &page, checkReply}); err != nil {
			return nil, err
		}
		uses = append(uses, page.Uses...)
		if !page.More {
			return uses, nil
		}
		req.After = uses[len(uses)-1].ID
	}
	return nil, fmt.Errorf("%w: more than %d uses of firmware", api.ErrTooLarge, len(uses))
}
