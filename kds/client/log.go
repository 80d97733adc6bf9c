package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// LogHead returns the head of the log of key releases from the answering node. It verifies the cluster's signature.
func (c *Client) LogHead(ctx context.Context) (api.LogHead, error) {
	var reply api.LogHead
	err := c.runCall(ctx, call{http.MethodGet, "/v1/log/checkpoint", nil, &reply, func(epoch uint64) error {
		head, err := reply.Open(c.identityKey(), c.cfg.ClusterID)
		if err == nil && head.Epoch < epoch {
			err = fmt.Errorf("it belongs to epoch %d, but epoch %d was already seen", head.Epoch, epoch)
		}
		return err
	}})
	if err != nil {
		return api.LogHead{}, err
	}
	return reply, nil
}

// LogLeaves returns leaves of the release log, and the index of the first leaf. That index equals the parameter from, or is
// higher if the node lacks that leaf. The leaves are unverified until they are checked against a head; see package tiles.
func (c *Client) LogLeaves(ctx context.Context, from uint64) (first uint64, leaves [][32]byte, err error) {
	var reply api.LogLeaves
	err = c.runCall(ctx, call{http.MethodGet, fmt.Sprintf("/v1/log/leaves/%d", from), nil, &reply, func(uint64) error {
		if reply.From < from || len(reply.Leaves)%32 != 0 || len(reply.Leaves) > 32*api.MaxLeaves {
			return errors.New("these are not the leaves that were asked for")
		}
		return nil
	}})
	if err != nil {
		return 0, nil, err
	}
	for leaf := range slices.Chunk(reply.Leaves, 32) {
		leaves = append(leaves, [32]byte(leaf))
	}
	return reply.From, leaves, nil
}
