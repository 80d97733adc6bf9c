package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

const (
	revisionHolds    = 11 // first revision of the API that has holds; see Client.Hold
	maxHoldsAttempts = 3  // during an update, a request may reach old and updated nodes alternately
)

// errNotFound matches the answer of a node that is too old to have the requested API path. It also matches the answer for an
// unknown policy.
var errNotFound = &api.Problem{Code: api.CodeNotFound}

// Hold reads or writes a hold: a note in the cluster of the key version that a workload (the holder) still needs. A
// policy's approvers then cannot retire that version by mistake. A refused write is not an error; see HoldReply.Outcome.
func (c *Client) Hold(ctx context.Context, req api.HoldRequest) (api.HoldReply, error) {
	if c.cfg.Attest == nil {
		return api.HoldReply{}, ErrNoEvidence
	}
	if _, err := checkRequest(&req, req.Constraint); err != nil {
		return api.HoldReply{}, err
	}
	var reply api.HoldReply
	// fallback is set only if the cluster is too old to have holds.
	fallback, err := c.runHoldsCall(ctx, req.Constraint, call{http.MethodPost, "/v1/holds", req, &reply, func(epoch uint64) error {
		return errors.Join(c.checkLiveVersions(reply.ClusterID, reply.Epoch, epoch, reply.Live), reply.Hold.Check())
	}})
	switch {
	case err != nil:
		return api.HoldReply{}, err
	case fallback != nil:
		return api.HoldReply{ClusterID: fallback.ClusterID, Epoch: fallback.Epoch, Live: fallback.Live, Outcome: api.HoldUnsupported}, nil
	}
	return reply, nil
}

// Versions asks which versions the keys of a constraint have. It needs no evidence, and works with nodes of every release.
func (c *Client) Versions(ctx context.Context, req api.VersionsRequest) (api.VersionsReply, error) {
	if _, err := checkRequest(&req, req.Constraint); err != nil {
		return api.VersionsReply{}, err
	}
	var reply api.VersionsReply
	fallback, err := c.runHoldsCall(ctx, req.Constraint, call{http.MethodPost, "/v1/keys/versions", req, &reply, func(epoch uint64) error {
		return c.checkLiveVersions(reply.ClusterID, reply.Epoch, epoch, reply.Live)
	}})
	switch {
	case err != nil:
		return api.VersionsReply{}, err
	case fallback != nil:
		return *fallback, nil
	}
	return reply, nil
}

// checkLiveVersions checks that a reply comes from this cluster, from an epoch that is not below minEpoch, and that it lists at
// least one live key version.
func (c *Client) checkLiveVersions(cluster api.ID, epoch, minEpoch uint64, live api.LiveVersions) error {
	hasLiveVersion := live.Generation != 0 && live.Retired < live.Counter
	if cluster != c.cfg.ClusterID || epoch < minEpoch || !hasLiveVersion {
		return fmt.Errorf("it belongs to cluster %s, epoch %d, with versions %+v", cluster, epoch, live)
	}
	return nil
}

// runHoldsCall runs a call that nodes of earlier software releases do not support. If the cluster runs such a release,
// runHoldsCall returns the key versions from versionsWithoutHolds instead. If the call itself succeeds, it returns nil and no error.
//
// A "not found" answer alone proves nothing, because a node from before the update may still run, cut off from the others.
// Trusting it would give programs the wrong versions of their keys. But if an old node answers a request that needs a majority,
// then the cluster has no holds.
func (c *Client) runHoldsCall(ctx context.Context, constraint string, cl call) (*api.VersionsReply, error) {
	for try := 1; ; try++ {
		callErr := c.runCall(ctx, cl)
		if !errors.Is(callErr, errNotFound) || try == maxHoldsAttempts {
			return nil, callErr
		}
		fallback, revision, err := c.versionsWithoutHolds(ctx, constraint)
		if err != nil || revision < revisionHolds {
			return fallback, err
		}
		// An updated node has answered, so try the call again.
	}
}

// versionsWithoutHolds gets the key versions with a request that every release supports, and that needs a majority. It also returns the API
// revision of the answering node.
func (c *Client) versionsWithoutHolds(ctx context.Context, text string) (_ *api.VersionsReply, revision uint64, err error) {
	constraint, err := policy.ParseConstraint(text)
	if err != nil {
		return nil, 0, err
	}
	revisionCtx := withShownRevision(ctx, &revision)
	id, governed := constraint.Governed()
	if !governed {
		key, err := c.PublicKey(revisionCtx, api.PublicKeyRequest{Constraint: text, Name: "claviger/versions", Purpose: "x25519"})
		if err != nil {
			return nil, 0, err
		}
		live := api.LiveVersions{Generation: key.Version.Generation, Counter: 1}
		return &api.VersionsReply{ClusterID: key.ClusterID, Epoch: key.Epoch, Live: live}, revision, nil
	}
	p, err := c.Policy(revisionCtx, api.ID(id).String())
	if err != nil {
		return nil, 0, err
	}
	// Get the generation. The answer needs no majority, because the generation is fixed within an epoch, and the client refuses answers
	// from earlier epochs.
	cluster, err := c.Cluster(ctx)
	if err != nil {
		return nil, 0, err
	}
	live := api.LiveVersions{Generation: cluster.Generation, Counter: p.Counter, Retired: p.Retired}
	return &api.VersionsReply{ClusterID: cluster.ClusterID, Epoch: cluster.Epoch, Live: live}, revision, nil
}
