package cluster

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
)

// deriveSpec derives a Spec from the nodes' configurations instead of cluster.yaml, so that it includes manual edits.
func (t *clusterFolder) deriveSpec() (*clusterspec.Spec, error) {
	var described []clusterspec.Node
	for _, n := range t.nodes {
		described = append(described, n.source)
	}
	return clusterspec.Derive(described, "")
}

// dropRetiredNodes removes from t.nodes the nodes that 'cluster setup' must not start, and returns a notice for each:
//
//   - Nodes that cluster.yaml no longer lists, unless their node.yaml was edited by hand.
//   - After the bootstrap, nodes without a folder. Operators who do not use 'cluster apply' retire a node by deleting
//     its folder.
func (t *clusterFolder) dropRetiredNodes() (notices []string) {
	if t.spec == nil {
		return nil
	}
	isBootstrapped := manageapi.Folder(t.dir).Has(manageapi.ClusterFile)
	var remaining []*folderNode
	for _, n := range t.nodes {
		_, err := os.Stat(string(n.folder))
		switch {
		case !n.source.Listed && !n.source.Manual:
			notices = append(notices, fmt.Sprintf("node %s is left out, because %s does not list it", n.config.Slot, clusterspec.File))
		case isBootstrapped && errors.Is(err, fs.ErrNotExist):
			notices = append(notices, fmt.Sprintf("node %s is left out, because it has no folder. If it is new, pass --add %s. If it has left, remove it from %s",
				n.config.Slot, n.nodeAddress(), clusterspec.File))
		default:
			remaining = append(remaining, n)
		}
	}
	if len(remaining) == 0 {
		return nil // if all nodes seem retired, that says nothing about any one of them, so keep them all
	}
	t.nodes = remaining
	return notices
}

// addNode adds a node to cluster.yaml, and gives it a folder. It writes nothing unless the machine answers, so a mistyped
// address leaves no files behind.
func (t *clusterFolder) addNode(ctx context.Context, address string) error {
	c, err := newSetupClient(address)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(t.nodes, func(n *folderNode) bool { return n.address == c.address }) {
		return nil // the folder has this node already
	}
	last := t.nodes[len(t.nodes)-1]
	slot, err := t.slotFor(c.address, last)
	if err != nil {
		return err
	}
	if _, err := c.awaitStatus(ctx, t.timeout, failIfServing, anyStatus); err != nil {
		return fmt.Errorf("%s was not added: %w", address, err)
	}

	if t.spec != nil {
		if err := clusterspec.SetNode(t.dir, slot, address); err != nil {
			return err
		}
		t.spec.Nodes[slot] = address
	}
	if t.spec == nil || last.source.Manual {
		err = t.copySettings(last, slot, address)
	} else {
		err = os.MkdirAll(filepath.Join(t.dir, slot), 0o700)
	}
	if err != nil {
		return err
	}
	if _, err := t.readNodes(); err != nil {
		return err
	}
	t.dropRetiredNodes() // its notices were printed before the first node was added
	return nil
}

// slotFor returns the slot that cluster.yaml lists for an API address. For a new address, it returns the letter that follows
// the last node's slot.
func (t *clusterFolder) slotFor(apiAddress string, last *folderNode) (string, error) {
	if t.spec != nil {
		for _, m := range t.spec.KeyNodes() {
			if m.API() == apiAddress {
				return m.Name, nil
			}
		}
	}
	slot := last.config.Slot
	if len(slot) != 1 || slot < "a" || slot >= "z" {
		return "", cli.Usagef("cannot generate a slot name after %q; list the node in %s, or copy a node's folder and edit its %s",
			slot, clusterspec.File, nodeFile)
	}
	nextLetter := slot[0] + 1
	return string(nextLetter), nil
}

// copySettings writes the node.yaml of a new node, and copies the last node's settings into it. This is needed if cluster.yaml
// is missing, or does not describe those settings.
func (t *clusterFolder) copySettings(last *folderNode, slot, address string) error {
	spec, err := t.deriveSpec()
	if err != nil {
		return err
	}
	spec.Nodes[slot] = address
	if last.config.JoinKey == "" {
		spec.Moves = 0
	}
	_, err = files.CreateAll(t.dir, []files.New{{Name: slot + "/" + nodeFile, Content: string(spec.NodeConfig(slot, withoutGenesis))}})
	return err
}

// prepareNodeFolders writes the generated node.yaml files. If a node needs a join key and its folder has none, it gets a copy
// from the nearest earlier node that has one.
func (t *clusterFolder) prepareNodeFolders() error {
	if err := t.writeNodes(); err != nil {
		return err
	}
	var previousKey []byte
	for _, n := range t.nodes {
		if n.config.JoinKey == "" {
			continue
		}
		key, err := readJoinKey(n.config.JoinKey)
		if err != nil {
			return err
		}
		if key != nil {
			previousKey = key
		} else if previousKey != nil {
			if err := clusterspec.Write(string(n.folder), manageapi.JoinKeyFile, previousKey); err != nil {
				return err
			}
		}
	}
	return nil
}

// addEndpoints adds the address of each node in the folder to the cluster file. New addresses go to the front, so that
// the existing ones are dropped first if the list exceeds clusterfile.MaxEndpoints.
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

// addPeers adds the nodes that are missing from this node's join list, and updates its node.yaml.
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
	n.rawConfig, err = clusterspec.WithPeers(n.rawConfig, n.config.Join)
	if err != nil {
		return err
	}
	return clusterspec.Write(string(n.folder), nodeFile, n.rawConfig)
}

// lacksJoinKey reports whether the node's join key differs from the one in its folder, according to the node's status.
// It reports false if it cannot tell.
func (t *clusterFolder) lacksJoinKey(ctx context.Context, n *folderNode) bool {
	key, err := n.folder.Read(manageapi.JoinKeyFile)
	if err != nil || n.config.JoinKey == "" {
		return false
	}
	var s manageapi.Status
	if err := newManagementClient(n.address, t.key).Call(ctx, manageapi.StatusPath, nil, &s); err != nil {
		return false
	}
	return s.Files[manageapi.JoinKeyFile] != sha256.Sum256(key)
}

// savePolicy fetches the cluster's state, verifies its node policy, and saves that policy in the folder.
func (t *clusterFolder) savePolicy(ctx context.Context) (status api.Cluster, err error) {
	flags := &connect.Flags{Streams: t.streams, Cluster: t.clusterFile(), Sim: t.sim, Timeout: t.timeout}
	err = flags.Look(ctx, func(ctx context.Context, v *connect.View) error {
		status = v.FromLeader(ctx)
		if _, err := status.Policy(v.Manifest); err != nil {
			return err
		}
		return clusterspec.SavePolicy(t.dir, &status)
	})
	return status, err
}

// checkMember checks that the machine at a node's address is the member in that slot, and that it accepts our management
// key. This detects a member that an outsider has configured first.
func (t *clusterFolder) checkMember(ctx context.Context, n *folderNode, clusterState api.Cluster) error {
	remote := newManagementClient(n.address, t.key)
	_, err := remote.Probe(ctx)
	if errors.Is(err, errNoAnswer) && ctx.Err() == nil {
		t.streams.Notice(fmt.Sprintf("node %s has no management API at %s, so its management key and its configuration were not checked",
			n.config.Slot, remote.c.address))
		return nil
	}
	if err != nil {
		return cmp.Or(ctx.Err(), ErrForeign) // unless ctx has ended, the machine is taken to refuse our key
	}

	site := Site{Streams: t.streams, Dir: t.dir, Sim: t.sim, Timeout: t.timeout}
	attested, err := site.Attest(ctx, remote)
	if err != nil {
		return err
	}
	if err := attested.Satisfies(clusterState.NodePolicyNow); err != nil && !errors.Is(err, nodepolicy.ErrOutdated) {
		return err
	}
	if attested.Status.Role != manageapi.Admin {
		return ErrForeign
	}
	member, _ := clusterstatus.MemberInSlot(clusterState, n.config.Slot) // a missing member has a zero id
	if member.ServerID != attested.Status.ServerID {
		return fmt.Errorf("this slot is held by a machine other than %s; see 'claviger cluster status%s'", n.address, t.sameCluster())
	}
	t.warnOfDrift(n, &attested.Status)
	return nil
}

// warnOfDrift warns if a member accepts management keys other than ours, or does not run with its current node.yaml.
func (t *clusterFolder) warnOfDrift(n *folderNode, status *manageapi.Status) {
	hasOtherSetupKey := status.SetupKey != fmt.Sprintf("%x", t.key.Leaf.PublicKey)
	grantsOtherKeys := slices.ContainsFunc(status.Access, func(g manageapi.Grant) bool {
		return g.Role != manageapi.Metrics && g.Key.String() != status.SetupKey
	})
	if hasOtherSetupKey || grantsOtherKeys {
		t.streams.Notice(fmt.Sprintf("node %s also accepts other management keys; '%s --dry-run' names those that cluster.yaml lacks",
			n.config.Slot, t.folderCommand("apply")))
	}
	var isCurrent bool
	if n.source.Manual {
		// 'cluster apply' refuses a node.yaml that was edited by hand, so the node must have started with exactly this file.
		isCurrent = status.Started[manageapi.ConfigFile] == sha256.Sum256(n.rawConfig)
	} else {
		// Only the settings must match, because 'cluster apply' delivers the other differences without a restart.
		isCurrent = clusterspec.RunsWith(t.dir, clusterspec.Machine{Name: n.config.Slot}, status.Started, n.rawConfig)
	}
	if !isCurrent {
		t.streams.Notice(fmt.Sprintf(
			"node %s keeps running with another configuration than %s; '%s' delivers settings and restarts the node",
			n.config.Slot, filepath.Join(string(n.folder), nodeFile), t.folderCommand("apply")))
	}
}

// keepCollected copies the listed files from the node's folder to CollectedDir in dir, so that they are not lost if the
// operators remove the node's folder.
func (n *folderNode) keepCollected(dir string, list []manageapi.Entry) error {
	collected := manageapi.Folder(filepath.Join(dir, clusterspec.CollectedDir))
	for _, e := range list {
		file, err := n.folder.Open(e.Name)
		if err != nil {
			return err
		}
		writeErr := collected.Write(e.Name, file)
		if err := errors.Join(writeErr, file.Close()); err != nil {
			return err
		}
	}
	return nil
}
