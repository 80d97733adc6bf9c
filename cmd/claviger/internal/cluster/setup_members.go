package cluster

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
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

// DeriveSpec derives a Spec from the nodes' configurations instead of cluster.yaml, so that it includes manual edits.
func (t *Folder) DeriveSpec() (*clusterspec.Spec, error) {
	var described []clusterspec.Node
	for _, n := range t.Nodes {
		described = append(described, n.Source)
	}
	return clusterspec.Derive(described, "")
}

// dropRetiredNodes removes from t.nodes the nodes that 'cluster setup' must not start, and returns a notice for each:
//
//   - Nodes that cluster.yaml no longer lists, unless their node.yaml was edited by hand.
//   - After the bootstrap, nodes without a folder. Operators who do not use 'cluster apply' retire a node by deleting
//     its folder.
func (t *Folder) dropRetiredNodes() (notices []string) {
	if t.Spec == nil {
		return nil
	}
	isBootstrapped := manageapi.Folder(t.Dir).Has(manageapi.ClusterFile)
	var remaining []*FolderNode
	for _, n := range t.Nodes {
		_, err := os.Stat(string(n.Folder))
		switch {
		case !n.Source.Listed && !n.Source.Manual:
			notices = append(notices, fmt.Sprintf("node %s is left out, because %s does not list it", n.Config.Slot, clusterspec.File))
		case isBootstrapped && errors.Is(err, fs.ErrNotExist):
			notices = append(notices, fmt.Sprintf("node %s is left out, because it has no folder. If it is new, pass --add %s. If it has left, remove it from %s",
				n.Config.Slot, n.nodeAddress(), clusterspec.File))
		default:
			remaining = append(remaining, n)
		}
	}
	if len(remaining) == 0 {
		return nil // if all nodes seem retired, that says nothing about any one of them, so keep them all
	}
	t.Nodes = remaining
	return notices
}

// addNode adds a node to cluster.yaml, and gives it a folder. It writes nothing unless the machine answers, so a mistyped
// address leaves no files behind.
func (t *Folder) addNode(ctx context.Context, address string) error {
	c, err := newSetupClient(address)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(t.Nodes, func(n *FolderNode) bool { return n.Address == c.Address }) {
		return nil // the folder has this node already
	}
	last := t.Nodes[len(t.Nodes)-1]
	slot, err := t.slotFor(c.Address, last)
	if err != nil {
		return err
	}
	if _, err := c.AwaitStatus(ctx, t.Timeout, FailIfServing, AnyStatus); err != nil {
		return fmt.Errorf("%s was not added: %w", address, err)
	}

	if t.Spec != nil {
		if err := clusterspec.SetNode(t.Dir, slot, address); err != nil {
			return err
		}
		t.Spec.Nodes[slot] = address
	}
	if t.Spec == nil || last.Source.Manual {
		err = t.copySettings(last, slot, address)
	} else {
		err = os.MkdirAll(filepath.Join(t.Dir, slot), 0o700)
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
func (t *Folder) slotFor(apiAddress string, last *FolderNode) (string, error) {
	if t.Spec != nil {
		for _, m := range t.Spec.KeyNodes() {
			if m.API() == apiAddress {
				return m.Name, nil
			}
		}
	}
	slot := last.Config.Slot
	if len(slot) != 1 || slot < "a" || slot >= "z" {
		return "", cli.Usagef("cannot generate a slot name after %q; list the node in %s, or copy a node's folder and edit its %s",
			slot, clusterspec.File, nodeFile)
	}
	nextLetter := slot[0] + 1
	return string(nextLetter), nil
}

// copySettings writes the node.yaml of a new node, and copies the last node's settings into it. This is needed if cluster.yaml
// is missing, or does not describe those settings.
func (t *Folder) copySettings(last *FolderNode, slot, address string) error {
	spec, err := t.DeriveSpec()
	if err != nil {
		return err
	}
	spec.Nodes[slot] = address
	if last.Config.JoinKey == "" {
		spec.Moves = 0
	}
	_, err = files.CreateAll(t.Dir, []files.New{{Name: slot + "/" + nodeFile, Content: string(spec.NodeConfig(slot, WithoutGenesis))}})
	return err
}

// prepareNodeFolders writes the generated node.yaml files. If a node needs a join key and its folder has none, it gets a copy
// from the nearest earlier node that has one.
func (t *Folder) prepareNodeFolders() error {
	if err := t.WriteNodes(); err != nil {
		return err
	}
	var previousKey []byte
	for _, n := range t.Nodes {
		if n.Config.JoinKey == "" {
			continue
		}
		key, err := ReadJoinKey(n.Config.JoinKey)
		if err != nil {
			return err
		}
		if key != nil {
			previousKey = key
		} else if previousKey != nil {
			if err := clusterfolder.Write(string(n.Folder), manageapi.JoinKeyFile, previousKey); err != nil {
				return err
			}
		}
	}
	return nil
}

// AddEndpoints adds the address of each node in the folder to the cluster file. New addresses go to the front, so that
// the existing ones are dropped first if the list exceeds clusterfile.MaxEndpoints.
func AddEndpoints(t *Folder, file *clusterfile.File) error {
	before := len(file.Endpoints)
	for _, n := range t.Nodes {
		if !slices.Contains(file.Endpoints, n.Address) {
			file.Endpoints = slices.Insert(file.Endpoints, 0, n.Address)
		}
	}
	if len(file.Endpoints) == before {
		return nil
	}
	file.Endpoints = file.Endpoints[:min(len(file.Endpoints), clusterfile.MaxEndpoints)]
	raw, err := file.Marshal()
	if err != nil {
		return err
	}
	return files.Replace(t.ClusterFile(), raw)
}

// addPeers adds the nodes that are missing from this node's join list, and updates its node.yaml.
func (n *FolderNode) addPeers(all []*FolderNode) (err error) {
	before := len(n.Config.Join)
	for _, other := range all {
		if peer := other.Config.Advertise.Peer; other != n && !slices.Contains(n.Config.Join, peer) {
			n.Config.Join = slices.Insert(n.Config.Join, 0, peer)
		}
	}
	if len(n.Config.Join) == before {
		return nil
	}
	n.RawConfig, err = clusterspec.WithPeers(n.RawConfig, n.Config.Join)
	if err != nil {
		return err
	}
	return clusterfolder.Write(string(n.Folder), nodeFile, n.RawConfig)
}

// lacksJoinKey reports whether the node's join key differs from the one in its folder, according to the node's status.
// It reports false if it cannot tell.
func (t *Folder) lacksJoinKey(ctx context.Context, n *FolderNode) bool {
	key, err := n.Folder.Read(manageapi.JoinKeyFile)
	if err != nil || n.Config.JoinKey == "" {
		return false
	}
	var s manageapi.Status
	if err := newManagementClient(n.Address, t.Key).Call(ctx, manageapi.StatusPath, nil, &s); err != nil {
		return false
	}
	return s.Files[manageapi.JoinKeyFile] != sha256.Sum256(key)
}

// savePolicy fetches the cluster's state, verifies its node policy, and saves that policy in the folder.
func (t *Folder) savePolicy(ctx context.Context) (status api.Cluster, err error) {
	flags := &connect.Flags{Streams: t.Streams, Cluster: t.ClusterFile(), Sim: t.Sim, Timeout: t.Timeout}
	err = flags.WithAnyMember(ctx, func(ctx context.Context, v *connect.View) error {
		status = v.FromLeader(ctx)
		if _, err := status.Policy(v.Manifest); err != nil {
			return err
		}
		return clusterfolder.SavePolicy(t.Dir, &status)
	})
	return status, err
}

// checkMember checks that the machine at a node's address is the member in that slot, and that it accepts our management
// key. This detects a member that an outsider has configured first.
func (t *Folder) checkMember(ctx context.Context, n *FolderNode, clusterState api.Cluster) error {
	remote := newManagementClient(n.Address, t.Key)
	_, err := remote.Probe(ctx)
	if errors.Is(err, errNoAnswer) && ctx.Err() == nil {
		t.Streams.Notice(fmt.Sprintf("node %s has no management API at %s, so its management key and its configuration were not checked",
			n.Config.Slot, remote.c.Address))
		return nil
	}
	if err != nil {
		return cmp.Or(ctx.Err(), ErrForeign) // unless ctx has ended, the machine is taken to refuse our key
	}

	site := Site{Streams: t.Streams, Dir: t.Dir, Sim: t.Sim, Timeout: t.Timeout}
	attested, err := site.Attest(ctx, remote)
	if err != nil {
		return err
	}
	if err := attested.Satisfies(clusterState.NodePolicyNow, nodepolicy.CodeOnly()); err != nil && !errors.Is(err, nodepolicy.ErrOutdated) {
		return err
	}
	if attested.Status.Role != manageapi.Admin {
		return ErrForeign
	}
	member, _ := clusterstatus.MemberInSlot(clusterState, n.Config.Slot) // a missing member has a zero id
	if member.ServerID != attested.Status.ServerID {
		return fmt.Errorf("this slot is held by a machine other than %s; see 'claviger cluster status%s'", n.Address, t.SameCluster())
	}
	t.warnOfDrift(n, &attested.Status)
	return nil
}

// warnOfDrift warns if a member accepts management keys other than ours, or does not run with its current node.yaml.
func (t *Folder) warnOfDrift(n *FolderNode, status *manageapi.Status) {
	hasOtherSetupKey := status.SetupKey != fmt.Sprintf("%x", t.Key.Leaf.PublicKey)
	grantsOtherKeys := slices.ContainsFunc(status.Access, func(g manageapi.Grant) bool {
		return g.Role != manageapi.Metrics && g.Key.String() != status.SetupKey
	})
	if hasOtherSetupKey || grantsOtherKeys {
		t.Streams.Notice(fmt.Sprintf("node %s also accepts other management keys; '%s --dry-run' names those that cluster.yaml lacks",
			n.Config.Slot, t.FolderCommand("apply")))
	}
	var isCurrent bool
	if n.Source.Manual {
		// 'cluster apply' refuses a node.yaml that was edited by hand, so the node must have started with exactly this file.
		isCurrent = status.Started[manageapi.ConfigFile] == sha256.Sum256(n.RawConfig)
	} else {
		// Only the settings must match, because 'cluster apply' delivers the other differences without a restart.
		isCurrent = clusterspec.RunsWith(t.Dir, clusterspec.Machine{Name: n.Config.Slot}, status.Started, n.RawConfig)
	}
	if !isCurrent {
		t.Streams.Notice(fmt.Sprintf(
			"node %s keeps running with another configuration than %s; '%s' delivers settings and restarts the node",
			n.Config.Slot, filepath.Join(string(n.Folder), nodeFile), t.FolderCommand("apply")))
	}
}

// KeepCollected copies the listed files from the node's folder to CollectedDir in dir, so that they are not lost if the
// operators remove the node's folder.
func (n *FolderNode) KeepCollected(dir string, list []manageapi.Entry) error {
	collected := manageapi.Folder(filepath.Join(dir, clusterspec.CollectedDir))
	for _, e := range list {
		file, err := n.Folder.Open(e.Name)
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
