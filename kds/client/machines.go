package client

import (
	"context"
	"errors"
	"net/http"

	"github.com/claviger/claviger/kds/api"
)

// Machines returns the machines that the cluster accepts, and those on which the answering node has recently authorized a
// workload. A node of release 0.13.0 or earlier gives ErrOutdated.
func (c *Client) Machines(ctx context.Context) (api.MachinesReply, error) {
	var reply api.MachinesReply
	var revision uint64
	check := func(uint64) error { return reply.CheckForm() }
	err := c.runCall(withShownRevision(ctx, &revision), call{http.MethodGet, pathMachines, nil, &reply, check})
	if errors.Is(err, errNotFound) && revision < api.RevisionMachines {
		err = ErrOutdated
	}
	if err != nil {
		return api.MachinesReply{}, err
	}
	return reply, nil
}
