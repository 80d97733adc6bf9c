package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// leafSize is the size of a leaf of the transparency log, in bytes.
const leafSize = 32

// LogHead returns the answering node's head of the transparency log. It verifies the cluster's signature.
func (c *Client) LogHead(ctx context.Context) (api.LogHead, error) {
	var reply api.LogHead
	err := c.runCall(ctx, call{http.MethodGet, "/v1/log/checkpoint", nil, &reply, func(epoch uint64) error {
		head, err := reply.Open(c.identityKey(), c.cfg.ClusterID)
		if err != nil {
			return err
		}
		if head.Epoch < epoch {
			return fmt.Errorf("it belongs to epoch %d, but epoch %d was already seen", head.Epoch, epoch)
		}
		return nil
	}})
	if err != nil {
		return api.LogHead{}, err
	}
	return reply, nil
}

// LogLeaves returns leaves of the transparency log, and the index of the first leaf. That is the requested index, or a
// higher one if the node does not have that leaf. The leaves are unverified until they are checked against a head; see
// package tiles.
func (c *Client) LogLeaves(ctx context.Context, from uint64) (first uint64, leaves [][32]byte, err error) {
	var reply api.LogLeaves
	err = c.runCall(ctx, call{http.MethodGet, fmt.Sprintf("/v1/log/leaves/%d", from), nil, &reply, func(uint64) error {
		if reply.From < from || len(reply.Leaves)%leafSize != 0 || len(reply.Leaves) > leafSize*api.MaxLeaves {
			return errors.New("these are not the leaves that were asked for")
		}
		return nil
	}})
	if err != nil {
		return 0, nil, err
	}
	for leaf := range slices.Chunk(reply.Leaves, leafSize) {
		leaves = append(leaves, [leafSize]byte(leaf))
	}
	return reply.From, leaves, nil
}
