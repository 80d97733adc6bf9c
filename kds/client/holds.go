package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// levelHolds is the feature level from which a cluster has holds.
const levelHolds = 12

// errNoEndpoint matches the answer of a node that is older than an endpoint, and the answer for an unknown policy.
var errNoEndpoint = &api.Problem{Code: api.CodeNotFound}

// Hold reads or writes the version of a key that a holder needs. The approvers of a policy cannot retire that version by mistake.
// A write that was refused is no error: see HoldReply.Outcome.
func (c *Client) Hold(ctx context.Context, req api.HoldRequest) (api.HoldReply, error) {
	if c.cfg.Attest == nil {
		return api.HoldReply{}, ErrNoEvidence
	}
	if _, err := checkRequest(&req, req.Constraint); err != nil {
		return api.HoldReply{}, err
	}
	var reply api.HoldReply
	err := c.do(ctx, call{http.MethodPost, "/v1/holds", req, &reply, func(epoch uint64) error {
		return errors.Join(c.checkLive(reply.ClusterID, reply.Epoch, epoch, reply.Live), reply.Hold.Check())
	}})
	if errors.Is(err, errNoEndpoint) {
		var old api.VersionsReply
		old, err = c.versionsWithoutHolds(ctx, req.Constraint, err)
		reply = api.HoldReply{ClusterID: old.ClusterID, Epoch: old.Epoch, Live: old.Live, Outcome: api.HoldUnsupported}
	}
	if err != nil {
		return api.HoldReply{}, err
	}
	return reply, nil
}

// Versions asks which versions the keys of a constraint have. It needs no evidence, and works with nodes of every release.
func (c *Client) Versions(ctx context.Context, req api.VersionsRequest) (api.VersionsReply, error) {
	if _, err := checkRequest(&req, req.Constraint); err != nil {
		return api.VersionsReply{}, err
	}
	var reply api.VersionsReply
	err := c.do(ctx, call{http.MethodPost, "/v1/keys/versions", req, &reply, func(epoch uint64) error {
		return c.checkLive(reply.ClusterID, reply.Epoch, epoch, reply.Live)
	}})
	if errors.Is(err, errNoEndpoint) {
		return c.versionsWithoutHolds(ctx, req.Constraint, err)
	}
	if err != nil {
		return api.VersionsReply{}, err
	}
	return reply, nil
}

func (c *Client) checkLive(cluster api.ID, got, epoch uint64, live api.LiveVersions) error {
	if cluster != c.cfg.ClusterID || got < epoch || live.Generation == 0 || live.Retired >= live.Counter {
		return fmt.Errorf("it is of cluster %s, epoch %d, with versions %+v", cluster, got, live)
	}
	return nil
}

// versionsWithoutHolds asks nodes of earlier releases. In a cluster that has holds, the refusal stands.
func (c *Client) versionsWithoutHolds(ctx context.Context, text string, refusal error) (api.VersionsReply, error) {
	cluster, err := c.Cluster(ctx)
	if err != nil {
		return api.VersionsReply{}, err
	}
	if cluster.Level >= levelHolds {
		return api.VersionsReply{}, refusal
	}
	reply := api.VersionsReply{ClusterID: cluster.ClusterID, Epoch: cluster.Epoch, Live: api.LiveVersions{Generation: cluster.Generation, Counter: 1}}
	constraint, err := policy.ParseConstraint(text)
	if err != nil {
		return api.VersionsReply{}, err
	}
	if id, governed := constraint.Governed(); governed {
		p, err := c.Policy(ctx, api.ID(id).String())
		if err != nil {
			return api.VersionsReply{}, err
		}
		reply.Live.Counter, reply.Live.Retired = p.Counter, p.Retired
	}
	return reply, nil
}
