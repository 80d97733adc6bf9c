package cluster

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

// describe derives a description from the folder's node configurations, so that it includes edits.
func (t *clusterFolder) describe() (*clusterspec.Spec, error) {
	configs := map[string][]byte{}
	for _, n := range t.nodes {
		configs[n.config.Slot] = n.raw
	}
	return clusterspec.Derive(configs, "")
}

// add writes the folder of a further node, with the settings of the last one. A mistyped address leaves nothing behind.
func (t *clusterFolder) add(ctx context.Context, address string) error {
	c, err := doorOf(address)
	if err != nil || slices.ContainsFunc(t.nodes, func(n *folderNode) bool { return n.address == c.address }) {
		return err
	}
	last := t.nodes[len(t.nodes)-1]
	if len(last.config.Slot) != 1 || last.config.Slot < "a" || last.config.Slot >= "z" {
		return cli.Usagef("cannot generate a slot name after %q; copy a node's folder and edit its %s", last.config.Slot, nodeFile)
	}
	if _, err := c.await(ctx, t.timeout, false, anyStatus); err != nil {
		return fmt.Errorf("%s was not added: %w", address, err)
	}
	spec, err := t.describe()
	if err != nil {
		return err
	}
	slot := string(last.config.Slot[0] + 1)
	var list []files.New
	if spec.Nodes[slot] = address; last.config.JoinKey == "" {
		spec.Moves = 0
	} else {
		key, err := t.streams.ReadFile(last.config.JoinKey, manageapi.MaxMessage)
		if err != nil {
			return err
		}
		list = append(list, files.New{Name: slot + "/" + manageapi.JoinKeyFile, Content: string(key), Secret: true})
	}
	if _, err := files.CreateAll(t.dir, append(list, files.New{Name: slot + "/" + nodeFile, Content: string(spec.NodeConfig(slot, false))})); err != nil {
		return err
	}
	return t.readNodes()
}

// addEndpoints lists each node of the folder in the cluster file, and keeps the addresses that are there.
func addEndpoints(t *clusterFolder, file *clusterfile.File) error {
	before := len(file.Endpoints)
	for _, n := range t.nodes {
		if !slices.Contains(file.Endpoints, n.address) {
			file.Endpoints = slices.Insert(file.Endpoints, 0, n.address)
		}
	}
	if len(file.Endpoints) == before {
		return nil
	}
	file.Endpoints = file.Endpoints[:min(len(file.Endpoints), clusterfile.MaxEndpoints)]
	raw, _ := json.MarshalIndent(file, "", "  ")
	return files.Replace(t.clusterFile(), append(raw, '\n'))
}

// addPeers extends the node's join list by the nodes that were added after it.
func (n *folderNode) addPeers(all []*folderNode) (err error) {
	before := len(n.config.Join)
	for _, other := range all {
		if peer := other.config.Advertise.Peer; other != n && !slices.Contains(n.config.Join, peer) {
			n.config.Join = slices.Insert(n.config.Join, 0, peer)
		}
	}
	if len(n.config.Join) == before {
		return nil
	}
	if n.raw, err = clusterspec.WithPeers(n.raw, n.config.Join); err != nil {
		return err
	}
	return clusterspec.Write(string(n.folder), nodeFile, n.raw)
}

// lacksJoinKey reports whether the node says that it has another join key than its folder.
func (t *clusterFolder) lacksJoinKey(ctx context.Context, n *folderNode) bool {
	var s manageapi.Status
	key, err := n.folder.Read(manageapi.JoinKeyFile)
	return n.config.JoinKey != "" && err == nil && managementOf(n.address, t.key).Call(ctx, manageapi.StatusPath, nil, &s) == nil &&
		s.Files[manageapi.JoinKeyFile] != sha256.Sum256(key)
}

// savePolicy asks the cluster for its state, and keeps its node policy in the folder.
func (t *clusterFolder) savePolicy(ctx context.Context) (now api.Cluster, err error) {
	flags := &connect.Flags{Streams: t.streams, Cluster: t.clusterFile(), Sim: t.sim, Timeout: t.timeout}
	err = flags.Look(ctx, func(ctx context.Context, v *connect.View) error {
		now = v.FromLeader(ctx)
		if _, err := now.Policy(v.Manifest); err != nil {
			return err
		}
		return clusterspec.SavePolicy(t.dir, &now)
	})
	return now, err
}

// checkMember finds a member that somebody else has configured first, and warns of an edit that has not reached a member.
func (t *clusterFolder) checkMember(ctx context.Context, n *folderNode, now api.Cluster) error {
	remote := managementOf(n.address, t.key)
	if _, err := remote.Probe(ctx); errors.Is(err, errSilent) && ctx.Err() == nil {
		t.streams.Notice(fmt.Sprintf("node %s has no management API at %s, so its management key and its configuration were not checked", n.config.Slot, remote.c.address))
		return nil
	} else if err != nil {
		return cmp.Or(ctx.Err(), ErrForeign)
	}
	node, err := (&Site{Streams: t.streams, Dir: t.dir, Sim: t.sim, Timeout: t.timeout}).Attest(ctx, remote)
	if err != nil {
		return err
	}
	if err := node.Satisfies(now.NodePolicyNow); err != nil && !errors.Is(err, nodepolicy.ErrOutdated) {
		return err
	}
	if member, _ := memberIn(now, n.config.Slot); node.Status.Role != manageapi.Admin {
		return ErrForeign
	} else if member.ServerID != node.Status.ServerID {
		return fmt.Errorf("this slot is held by a machine other than %s; see 'claviger cluster status'", n.address)
	}
	if node.Status.SetupKey != fmt.Sprintf("%x", t.key.Leaf.PublicKey) || slices.ContainsFunc(node.Status.Access, func(g manageapi.Grant) bool {
		return g.Role != manageapi.Metrics && g.Key.String() != node.Status.SetupKey
	}) {
		t.streams.Notice(fmt.Sprintf("node %s also accepts other management keys; 'claviger cluster apply --dry-run' names those that cluster.yaml lacks", n.config.Slot))
	}
	if node.Status.Started[manageapi.ConfigFile] != sha256.Sum256(n.raw) {
		t.streams.Notice(fmt.Sprintf("node %s keeps running with another configuration than %s; 'claviger cluster apply' delivers settings and restarts the node",
			n.config.Slot, filepath.Join(string(n.folder), nodeFile)))
	}
	return nil
}

// keepCollected copies a node's files to a place where they survive the removal of its folder.
func (n *folderNode) keepCollected(dir string, list []manageapi.Entry) error {
	for _, e := range list {
		file, err := n.folder.Open(e.Name)
		if err != nil {
			return err
		}
		if err := errors.Join(manageapi.Folder(filepath.Join(dir, clusterspec.CollectedDir)).Write(e.Name, file), file.Close()); err != nil {
			return err
		}
	}
	return nil
}
