package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/node"
)

// This file verifies the nodes of a cluster folder, and sends them orders: requests to their setup endpoints that
// configure them.

// nodePolicy returns the constraints of --constraint, or else the latest node policy that the folder records.
func (t *clusterFolder) nodePolicy() ([]string, error) {
	file, err := clusterfile.Read(t.clusterFile())
	hasClusterFile := err == nil
	if len(t.constraints) > 0 || (!hasClusterFile && t.firstNode == nil) {
		return nodeConstraints("--constraint", t.constraints)
	}
	if !hasClusterFile {
		return nodeConstraints("genesis.node_policy", t.firstNode.config.Genesis.NodePolicy)
	}

	saved, _, err := clusterspec.ReadPolicy(filepath.Join(t.dir, clusterspec.PolicyFile), file.Manifest)
	if !errors.Is(err, fs.ErrNotExist) {
		return saved.Constraints, err
	}

	// No policy has been saved yet, so the folder knows only the policy of the genesis.
	if t.firstNode != nil {
		return nodeConstraints("genesis.node_policy", t.firstNode.config.Genesis.NodePolicy)
	}
	m, err := file.ManifestOf()
	if err != nil {
		return nil, err
	}
	return m.NodePolicy, nil
}

// verifyNode attests a node against the node policy. The node must also agree with its node.yaml about whether it is
// simulated, so that it cannot turn a real cluster into a simulated one merely by claiming so.
func (t *clusterFolder) verifyNode(ctx context.Context, n *folderNode) error {
	lines, err := t.nodePolicy()
	if err != nil {
		return err
	}
	if len(lines) == 0 {
		return cli.Usagef("--constraint is missing; no %s in %s has the node policy", nodeFile, t.dir)
	}

	view, err := t.attestMachine(ctx, t.streams, n.machineClient, withoutKernelHashes, lines)
	if errors.Is(err, node.ErrNodePolicy) {
		return fmt.Errorf("%w\nIf the node policy has changed since the genesis, specify the current constraints with --constraint", err)
	}
	if err != nil {
		return err
	}
	configuredAsSimulated := n.config.Sim != nil
	if view.Simulated != configuredAsSimulated {
		return fmt.Errorf("%s: the node and its %s disagree about whether the cluster is simulated", n.address, nodeFile)
	}
	return nil
}

// verifyNodeWithPolicyRefresh is like verifyNode. If the node does not satisfy the folder's node policy, it fetches the
// current policy from the cluster and tries again, because the folder may have missed the last update.
func (t *clusterFolder) verifyNodeWithPolicyRefresh(ctx context.Context, n *folderNode) error {
	refusal := t.verifyNode(ctx, n)
	if !errors.Is(refusal, node.ErrNodePolicy) {
		return refusal
	}
	if _, err := t.savePolicy(ctx); err != nil {
		return refusal
	}
	return t.verifyNode(ctx, n)
}

// sendOrder verifies a node, and tells it which state to enter: to wait, bootstrap, join or recover. An order to wait
// carries no files. Any other order carries the node's files, with extraConfig appended to its configuration.
func (t *clusterFolder) sendOrder(ctx context.Context, n *folderNode, start manageapi.State, extraConfig []byte) (err error) {
	if err := t.verifyNode(ctx, n); err != nil {
		return err
	}
	order := manageapi.Order{Start: start, TakeOver: t.takeOver}
	if start == manageapi.Waiting {
		return n.callJSON(ctx, manageapi.OrderPath, order, new(bool))
	}

	order.Config = slices.Concat(n.rawConfig, extraConfig)
	if start != manageapi.Founding { // Founding means the bootstrap, before which there is no cluster file
		order.Cluster, err = t.streams.ReadFile(t.clusterFile(), manageapi.MaxMessage)
		if err != nil {
			return err
		}
	}
	if n.config.JoinKey != "" {
		order.JoinKey, err = readJoinKey(n.config.JoinKey)
		if err != nil {
			return err
		}
	}
	if err := t.sendAttachments(ctx, n); err != nil {
		return err
	}
	return n.callJSON(ctx, manageapi.OrderPath, order, new(bool))
}

// readJoinKey reads a join key file. It returns nil if the file is missing, because a git clone of the cluster folder has
// no secrets. A node that receives no join key keeps its current one.
func readJoinKey(name string) ([]byte, error) {
	key, err := durable.Read(name, manageapi.MaxMessage)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return key, err
}

// sendAttachments uploads the certificates and the collateral that the configuration of a verified node refers to.
func (t *clusterFolder) sendAttachments(ctx context.Context, n *folderNode) error {
	stage, err := clusterspec.Attachments(t.streams, t.dir, n.config.Slot, n.rawConfig)
	if err != nil {
		return err
	}
	nothingToSend := len(stage.Files) == 0 && len(stage.Collateral) == 0
	if nothingToSend {
		return nil
	}

	// Claim the node first, so that its management API accepts our key.
	claim := manageapi.Order{Start: manageapi.Waiting, TakeOver: t.takeOver}
	if err := n.callJSON(ctx, manageapi.OrderPath, claim, new(bool)); err != nil {
		return err
	}
	return t.managementOf(n).Stage(ctx, stage)
}

// managementOf returns a client for the management API of an attested node. Both ports use the same TLS key, so the attestation
// of the setup endpoint also covers that API.
func (t *clusterFolder) managementOf(n *folderNode) Remote {
	management := newManagementClient(n.address, t.key)
	management.c.pinned.Store(n.pinned.Load())
	return management
}
