package cluster

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

func clusterSetupCommand(s *cli.Streams) *cobra.Command {
	var t clusterFolder
	var added, keys []string
	cmd := &cobra.Command{
		Use: "setup DIR", Short: "Bootstrap a cluster over the network, or add nodes",
		Long: `Delivers the files from 'claviger cluster init' to nodes that run 'clavigerd --setup' and satisfy the node policy. Each run does
what it can and prints the next step. It is safe to repeat, even after an error.

The first run configures the first node, which then waits for 'claviger cluster approve --node'. The second run saves cluster.json,
the recovery shares, the wrapped root secrets and an archive in DIR, and starts all nodes. Later runs start any node that is in
setup mode, and leave serving nodes alone. This command reads each node.yaml; to use cluster.yaml, run 'claviger cluster apply'.

A single operator can bootstrap in one run with --key. The command shows the genesis statement, and signs it when you type "yes".

A node accepts only the setup.key that configured it. While it has no data, --take-over switches it to your key.`,
		Example: "  claviger cluster setup production\n  claviger cluster setup production --add kds-d.example",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			err := t.open(s, args[0])
			for _, address := range added {
				if err == nil {
					err = t.add(cmd.Context(), address)
				}
			}
			if err != nil {
				return err
			}
			return t.setUp(cmd.Context(), keys)
		},
	}
	t.registerOrders(cmd)
	cmd.Flags().StringArrayVar(&keys, "key", nil, "`file` with an operator's secret key, to read and sign the genesis statement in this run; may be repeated")
	cmd.Flags().StringArrayVar(&added, "add", nil, "`address` of a further node, as for 'claviger cluster init --node'; it gets a folder and the next slot; may be repeated")
	return cmd
}

// bootstrap returns the cluster file, or nil while the first node waits for signatures.
func (t *clusterFolder) bootstrap(ctx context.Context, keys []string) (file *clusterfile.File, collected []string, err error) {
	if file, err = clusterfile.Read(t.clusterFile()); !errors.Is(err, fs.ErrNotExist) {
		return file, nil, err
	}
	waits, err := t.beginFounding(ctx)
	if err == nil && waits && len(keys) > 0 {
		waits, err = t.confirmFounding(ctx, keys)
	}
	if err != nil || waits {
		return nil, nil, err
	}
	return t.collectFounding(ctx)
}

// eachNode runs the steps in turn for all nodes. A node that fails drops out, and does not hold up the others.
func eachNode(nodes []*folderNode, steps ...func(*folderNode) error) error {
	failed := make([]error, len(nodes))
	for _, step := range steps {
		for i, n := range nodes {
			if failed[i] != nil {
				continue
			}
			if err := step(n); err != nil && !errors.Is(err, errServes) {
				failed[i] = fmt.Errorf("node %s of %s: %w", n.config.Slot, n.folder, err)
			}
		}
	}
	return errors.Join(failed...)
}

func (t *clusterFolder) setUp(ctx context.Context, keys []string) error {
	file, collected, err := t.bootstrap(ctx, keys)
	if err != nil {
		return err
	}
	if file == nil {
		return t.print(progress{State: "approvals", text: fmt.Sprintf("Node %s waits for the operators. Each reads and signs on their own machine:\n\n"+
			"  claviger cluster approve --node %s\n\nThen repeat this command.", t.founder.config.Slot, t.founder.nodeAddress())})
	}
	if err := addEndpoints(t, file); err != nil {
		return err
	}
	if err := eachNode(t.nodes, func(n *folderNode) error { return t.startJoining(ctx, n, file) }, func(n *folderNode) error { return t.awaitJoined(ctx, n) }); err != nil {
		return err
	}
	// A closed door proves nothing. The members do, over attested channels.
	if err := await(ctx, &connect.Flags{Streams: t.streams, Cluster: t.clusterFile(), Sim: t.sim, Timeout: t.timeout}, len(t.nodes)); err != nil {
		return fmt.Errorf("%w\nCheck whether two addresses lead to the same node, or whether a node serves another cluster", err)
	}
	now, err := t.savePolicy(ctx)
	if err != nil {
		return err
	}
	if err := eachNode(t.nodes, func(n *folderNode) error { return t.checkMember(ctx, n, now) }); err != nil {
		return err
	}
	return t.print(progress{State: "running", ClusterID: file.ClusterID, Files: collected, text: fmt.Sprintf(
		"Cluster %s runs, and %d nodes vote. See its members:\n\n  claviger cluster status --cluster %s", file.ClusterID, len(t.nodes), remedy.Path(t.clusterFile()))})
}

// nodeAddress is the address of the door as --node takes it.
func (n *folderNode) nodeAddress() string {
	host, text, _ := net.SplitHostPort(n.address) // Resolve has checked it
	port, _ := strconv.Atoi(text)
	return strings.TrimSuffix(hostPort(host, port-apiAbove), ":"+strconv.Itoa(defaultPeerPort))
}

// runs reports whether a node is in a state by the configuration in its folder.
func (n *folderNode) runs(s *manageapi.Status, state manageapi.State) bool {
	return s.Yours && s.State == state && s.Config == sha256.Sum256(n.raw)
}

// beginFounding returns when the first node waits for the operators, or has made the cluster.
func (t *clusterFolder) beginFounding(ctx context.Context) (waits bool, err error) {
	n := t.founder
	if n == nil {
		return false, cli.Usagef("%s is missing, and no %s has a genesis section", t.clusterFile(), nodeFile)
	}
	s, err := n.await(ctx, t.timeout, false, anyStatus)
	if errors.Is(err, errServes) {
		return false, fmt.Errorf("%w, and %s is missing. If another operator has bootstrapped the cluster, get their folder. Otherwise use another machine, because this one has the data of a cluster", err, t.clusterFile())
	}
	if err == nil && !n.runs(s, manageapi.Founding) && (!s.Yours || s.State != manageapi.Holding) {
		err = t.order(ctx, n, manageapi.Founding, nil)
	}
	if err == nil {
		s, err = n.await(ctx, t.timeout, false, needsPeople)
	}
	if err != nil {
		return false, err
	}
	if !s.Yours || s.State == manageapi.Waiting {
		return false, n.problem(s)
	}
	return s.State != manageapi.Holding, nil
}

// collectFounding takes the files of a new cluster. The cluster file comes last, because it says that the others are here.
func (t *clusterFolder) collectFounding(ctx context.Context) (*clusterfile.File, []string, error) {
	n := t.founder
	if err := t.verify(ctx, n); err != nil {
		return nil, nil, err
	}
	file, operators, err := t.approvedCluster(ctx)
	if err != nil {
		return nil, nil, err
	}
	// Shares of a founding that was cut have the same names.
	for _, folder := range []string{string(n.folder), filepath.Join(t.dir, clusterspec.CollectedDir)} {
		if err := kdsd.SetAside(filepath.Join(folder, manageapi.DataDir), slog.New(slog.DiscardHandler)); err != nil {
			return nil, nil, err
		}
	}
	list, err := t.collect(ctx, n, 1)
	if err != nil {
		return nil, nil, err
	}
	if !hasArchive(list) {
		return nil, nil, fmt.Errorf("%s withholds its archive, so its cluster could not be recovered. Restart its machine, and repeat this command", n.address)
	}
	wanted := []string{"data/roots-1-"}
	for i, key := range operators.Keys {
		wanted = append(wanted, fmt.Sprintf("data/shares/share-%d-%x.age", i+1, key[:4]))
	}
	for _, name := range wanted {
		if !slices.ContainsFunc(list, func(e manageapi.Entry) bool { return strings.HasPrefix(e.Name, name) && e.Size > 0 }) {
			return nil, nil, fmt.Errorf("%s withholds %s, so its cluster could not be recovered. Restart its machine, and repeat this command", n.address, name)
		}
	}
	if err := errors.Join(n.keepCollected(t.dir, list), manageapi.Folder(t.dir).Remove(clusterspec.PolicyFile)); err != nil {
		return nil, nil, err
	}
	return file, append(n.keyFiles(list), t.clusterFile()), file.Create(t.clusterFile())
}

// approvedCluster makes the cluster file from a statement that enough of this folder's operators have signed. They may have signed other
// clusters too, so the statement must also match the genesis section.
func (t *clusterFolder) approvedCluster(ctx context.Context) (*clusterfile.File, *api.Operators, error) {
	var st node.Statement
	var approvals []api.Approval
	n, ours := t.founder, t.founder.config.Genesis.Operators
	for name, v := range map[string]any{node.StatementFile: &st, node.ApprovalsFile: &approvals} {
		raw, err := n.read(ctx, manageapi.GenesisDir+name)
		if err != nil {
			return nil, nil, err
		}
		if json.Unmarshal(raw, v) != nil {
			return nil, nil, fmt.Errorf("%s: its %s is malformed", n.address, name)
		}
	}
	m, err := api.ParseManifest(st.Manifest)
	if err != nil {
		return nil, nil, err
	}
	message, err := st.Message()
	if err != nil {
		return nil, nil, err
	}
	signers := slices.DeleteFunc(m.Operators.Collect(message, approvals), func(a api.Approval) bool { return !slices.Contains(ours.Keys, hex.EncodeToString(a.Key)) })
	if uint64(len(signers)) < max(ours.Threshold, 1) {
		return nil, nil, fmt.Errorf("%s presents a cluster that only %d of the required %d operators have signed; nothing was collected", n.address, len(signers), ours.Threshold)
	}
	if field := t.founder.config.Genesis.FirstDifference(&st, m); field != "" {
		return nil, nil, fmt.Errorf("%s presents a different cluster than its %s describes: genesis.%s differs, and nothing was collected. Restart its machine, and repeat this command",
			n.address, nodeFile, field)
	}
	file := &clusterfile.File{Manifest: st.Manifest, IdentityKey: st.IdentityKey}
	for _, member := range t.nodes {
		file.Endpoints = append(file.Endpoints, member.address)
	}
	file.ClusterID, err = st.ClusterID()
	return file, &m.Operators, err
}

// release lets a node serve that holds the cluster of the file.
func (n *folderNode) release(ctx context.Context, file *clusterfile.File) error {
	raw, err := n.read(ctx, manageapi.ClusterFile)
	if err != nil {
		return err
	}
	if theirs, err := clusterfile.Parse(raw); err != nil || theirs.ClusterID != file.ClusterID {
		return fmt.Errorf("%s belongs to a different cluster than %s", n.address, file.ClusterID)
	}
	return n.call(ctx, manageapi.ReleasePath, true, new(bool))
}

// startJoining leaves a node alone that joins already, because a ticket is for one start.
func (t *clusterFolder) startJoining(ctx context.Context, n *folderNode, file *clusterfile.File) error {
	s, err := n.await(ctx, t.timeout, false, anyStatus)
	switch {
	case err != nil || (n.runs(s, manageapi.Joining) && !t.lacksJoinKey(ctx, n)) || (s.State == manageapi.Holding && !s.Unfinished):
		return err
	case s.State == manageapi.Holding:
		return n.release(ctx, file)
	case s.Unfinished:
		return fmt.Errorf("the bootstrap was interrupted before the cluster started serving. Move %s away, and repeat this command to bootstrap a new one", t.clusterFile())
	case s.State == manageapi.Recovering || s.State == manageapi.Rehearsing:
		return fmt.Errorf("it is %s. Continue with 'claviger cluster recover run', or restart its machine", s.State)
	}
	if err := n.addPeers(t.nodes); err != nil {
		return err
	}
	return t.order(ctx, n, manageapi.Joining, nil)
}

func (t *clusterFolder) awaitJoined(ctx context.Context, n *folderNode) error {
	s, err := n.await(ctx, t.timeout, false, func(s *manageapi.Status) bool { return s.State == manageapi.Waiting })
	if err != nil {
		return err
	}
	return n.problem(s)
}
