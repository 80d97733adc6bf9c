package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

const (
	setupKeyFile      = clusterspec.SetupKeyFile
	maxCollectedBytes = 64 << 30 // the most that is downloaded from one node
)

// clusterFolder is an opened cluster folder, as 'cluster init' writes it, together with the flags of the command that uses
// it.
type clusterFolder struct {
	setupFlags
	constraints []string // the node policy in force; empty means the latest one that the folder records
	takeOver    bool     // claim a node without data even if it has another setup key
	confirmed   bool     // sign without asking the operator
	keyFile     string   // file with the management key; empty means the folder's setup.key

	streams   *cli.Streams
	key       tls.Certificate   // the management key, as a TLS client certificate
	spec      *clusterspec.Spec // nil if the folder has no cluster.yaml
	nodes     []*folderNode
	firstNode *folderNode // the node that bootstraps the cluster; nil if no configuration has a genesis section
}

// folderNode is a node of a clusterFolder: a client for its setup endpoint, and its subfolder on this machine.
type folderNode struct {
	*machineClient
	folder    manageapi.Folder
	rawConfig []byte // content of node.yaml
	config    kdsd.SetupConfig
	source    clusterspec.Node // where the configuration comes from
}

// registerOrderFlags adds the flags of the commands that send orders. An order is a manageapi.Order: a request to a node's
// setup endpoint that configures the node, and tells it to wait, bootstrap, join or recover.
func (t *clusterFolder) registerOrderFlags(cmd *cobra.Command) {
	t.register(cmd)
	cmd.Flags().StringArrayVar(&t.constraints, "constraint", nil,
		"`constraint` that a node must satisfy before it gets the join key; default the last node policy recorded in DIR; may be repeated")
	t.registerKeyFlag(cmd)
	cmd.Flags().BoolVar(&t.takeOver, "take-over", false, "take over a node that has no data and was configured with another setup key")
}

func (t *clusterFolder) registerKeyFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar(&t.keyFile, "management-key", "", "`file` with your management key; default DIR/setup.key")
}

// open reads the management key and the description of the nodes from dir. It writes nothing.
func (t *clusterFolder) open(s *cli.Streams, dir string) error {
	if filepath.Base(dir) == clusterspec.File {
		dir = filepath.Dir(dir)
	}
	t.streams = s
	t.dir = dir
	key, err := ReadOperator(s, cmp.Or(t.keyFile, filepath.Join(dir, setupKeyFile)))
	if err != nil {
		return fmt.Errorf("%w; specify the folder that 'claviger cluster init' has written, and your key with --management-key", err)
	}
	t.key, err = manageapi.Certificate(key)
	if err != nil {
		return err
	}
	if err := t.readSpec(); err != nil {
		return err
	}
	copies, err := t.readNodes()
	if err != nil {
		return err
	}

	clusterspec.AnnounceCopies(s, copies)
	if t.spec == nil {
		s.Notice(fmt.Sprintf("%s has no %s, so the nodes and their settings come from its %s files", dir, clusterspec.File, nodeFile))
		return nil
	}
	for _, n := range t.nodes {
		if n.source.Manual {
			s.Notice(fmt.Sprintf("warning: %s was edited by hand, so it is used instead of the settings in %s", n.source.File(), clusterspec.File))
		}
	}
	return nil
}

// readSpec reads cluster.yaml, if the folder has one.
func (t *clusterFolder) readSpec() (err error) {
	t.spec, err = clusterspec.Read(t.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return clusterspec.CheckNotMisnamed(t.dir)
	}
	if err != nil {
		return err
	}
	if isFromSnapshot(t.dir) && !manageapi.Folder(t.dir).Has(manageapi.PublicKeyFile) {
		t.spec.DropPublicListener()
	}
	return nil
}

// readNodes creates a client for each node. It returns the subfolders that it has ignored, because they are copies of a
// node's folder.
func (t *clusterFolder) readNodes() (copies []string, err error) {
	described, copies, err := clusterspec.ReadNodes(t.dir, t.spec)
	if err != nil {
		return nil, err
	}
	if len(described) == 0 {
		return nil, cli.Usagef("%s has no %s, and no folder with a %s", t.dir, clusterspec.File, nodeFile)
	}
	t.nodes = nil
	t.firstNode = nil
	for _, source := range described {
		n, err := t.parseNode(source.Folder, source.Config)
		if err != nil {
			return nil, cli.Usagef("%s: %w", source.File(), err)
		}
		n.source = source
		t.nodes = append(t.nodes, n)
		isInUse := source.Listed || source.Manual || t.spec == nil
		if n.config.Genesis != nil && isInUse {
			t.firstNode = n
		}
	}
	return copies, nil
}

// writeNodes brings the generated node.yaml files up to date with cluster.yaml.
func (t *clusterFolder) writeNodes() error {
	if t.spec == nil {
		return nil
	}
	var described []clusterspec.Node
	for _, n := range t.nodes {
		described = append(described, n.source)
	}
	return t.spec.WriteNodes(t.dir, described)
}

// parseNode parses a node.yaml, whose paths are relative to folder, and creates the client for that node.
func (t *clusterFolder) parseNode(folder manageapi.Folder, raw []byte) (*folderNode, error) {
	parsed, err := config.Parse[kdsd.SetupConfig](raw)
	if err != nil {
		return nil, err
	}
	if err := parsed.Resolve(string(folder)); err != nil {
		return nil, err
	}
	return &folderNode{
		machineClient: newMachineClient(parsed.Advertise.API, t.key),
		folder:        folder,
		rawConfig:     raw,
		config:        parsed,
	}, nil
}

func (t *clusterFolder) nodeInSlot(slot string) (*folderNode, error) {
	if i := slices.IndexFunc(t.nodes, func(n *folderNode) bool { return n.config.Slot == slot }); i >= 0 {
		return t.nodes[i], nil
	}
	return nil, cli.Usagef("%s has no node with the slot %q", t.dir, slot)
}

func (t *clusterFolder) clusterFile() string { return filepath.Join(t.dir, manageapi.ClusterFile) }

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
	if len(stage.Files)+len(stage.Collateral) == 0 {
		return nil
	}

	// Claim the node first, so that its management API accepts our key.
	claim := manageapi.Order{Start: manageapi.Waiting, TakeOver: t.takeOver}
	if err := n.callJSON(ctx, manageapi.OrderPath, claim, new(bool)); err != nil {
		return err
	}
	// Both ports use the same TLS key, so the attestation of the setup endpoint also covers the management API.
	management := newManagementClient(n.address, t.key)
	management.c.pinned.Store(n.pinned.Load())
	return management.Stage(ctx, stage)
}

// archiveOf returns the directory of the archive that a file belongs to, or "" if the file is not part of an archive. An
// archive is a server's encrypted Raft history. It consists of segments, whose names end in ".records", and a file named "first".
func archiveOf(name string) string {
	if strings.HasSuffix(name, ".records") || path.Base(name) == "first" {
		return path.Dir(name)
	}
	return ""
}

// filesToKeep selects the files that are still needed after a bootstrap or recovery has ended: shares, wrapped roots, final
// checkpoints, and the files of the newest maxArchives archives. It also returns the number of archives that it has omitted.
// The preferred archives count as the newest, because copying a folder changes the modification times of its files. As a
// side effect, it sorts its first argument.
func filesToKeep(files, preferred []manageapi.Entry, maxArchives int) (list []manageapi.Entry, omitted int) {
	slices.SortStableFunc(files, func(a, b manageapi.Entry) int { return b.Modified.Compare(a.Modified) })

	// Rank the archives from 1, newest first. Files outside any archive have rank 0, so they are always selected.
	rank := map[string]int{"": 0}
	for _, e := range slices.Concat(preferred, files) {
		if _, seen := rank[archiveOf(e.Name)]; !seen {
			rank[archiveOf(e.Name)] = len(rank)
		}
	}

	for _, e := range files {
		isForCeremony := e.Name == manageapi.ClusterFile ||
			strings.HasPrefix(e.Name, manageapi.RecoveryDir) ||
			strings.HasPrefix(e.Name, manageapi.GenesisDir)
		if manageapi.Readable.MatchString(e.Name) && !isForCeremony && rank[archiveOf(e.Name)] <= maxArchives {
			list = append(list, e)
		}
	}
	archives := len(rank) - 1
	return list, max(0, archives-maxArchives)
}

func hasArchive(list []manageapi.Entry) bool { return len(lastSegments(list)) > 0 }

// lastSegments maps each archive to its last segment.
func lastSegments(list []manageapi.Entry) map[string]manageapi.Entry {
	last := map[string]manageapi.Entry{}
	for _, e := range list {
		if archive := archiveOf(e.Name); strings.HasSuffix(e.Name, ".records") && e.Name > last[archive].Name {
			last[archive] = e
		}
	}
	return last
}

// listCopies lists the files that were collected into a node's folder. A node that is new in cluster.yaml has no folder yet.
func listCopies(folder manageapi.Folder) ([]manageapi.Entry, error) {
	list, err := folder.List()
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return list, err
}

// setAsideMark follows the server id in the directory name of an archive copy that setAsideDiffering has renamed.
const setAsideMark = ".until-"

// setAsideDiffering renames each local copy of an archive that differs in size from the same archive on the node. Mixing
// the files of the two versions could leave a gap, and deleting the local copy would mean trusting the node's disk. A
// recovery reads both versions. The result lists the archives whose local copy matches the node's, and was not renamed.
func (n *folderNode) setAsideDiffering(onNode []manageapi.Entry) (kept []string, err error) {
	copies, err := listCopies(n.folder)
	if err != nil {
		return nil, err
	}
	sizes := map[string]int64{}
	for _, e := range onNode {
		sizes[e.Name] = e.Size
	}
	theirs := lastSegments(onNode)
	for archive, ours := range lastSegments(copies) {
		if _, isOnNode := theirs[archive]; !isOnNode {
			continue
		}
		hasOtherSize := slices.ContainsFunc(copies, func(e manageapi.Entry) bool {
			size, isListed := sizes[e.Name]
			return archiveOf(e.Name) == archive && isListed && size != e.Size
		})
		if theirs[archive].Name == ours.Name && !hasOtherSize {
			kept = append(kept, archive)
			continue
		}
		name := fmt.Sprintf("%s%s%s-%d", archive, setAsideMark, path.Base(ours.Name), ours.Size)
		for n.folder.Has(name) {
			name += "-again"
		}
		if err := os.Rename(filepath.Join(string(n.folder), archive), filepath.Join(string(n.folder), name)); err != nil {
			return nil, err
		}
	}
	return kept, nil
}

// archivesPerNode returns how many archives of each node fit into one recovery.
func (t *clusterFolder) archivesPerNode() int { return node.MaxArchives / len(t.nodes) }

// collectFiles downloads a node's shares, wrapped roots and newest archives into its folder, and returns the list of these
// files. It never replaces a local file, because that may be the only good copy.
func (t *clusterFolder) collectFiles(ctx context.Context, n *folderNode, archives int) ([]manageapi.Entry, error) {
	disk, err := t.copyDisk(ctx, n, archives)
	return disk.listed, err
}

// copyDisk does the work of collectFiles, and also reports which archives the folder already had.
func (t *clusterFolder) copyDisk(ctx context.Context, n *folderNode, archives int) (diskCopy, error) {
	var list []manageapi.Entry
	if err := n.callJSON(ctx, manageapi.FilesPath, nil, &list); err != nil {
		return diskCopy{}, err
	}
	list, omitted := filesToKeep(list, nil, archives)
	if omitted > 0 && archives > 0 {
		t.streams.Notice(fmt.Sprintf("node %s has %d older archives, which were not copied", n.config.Slot, omitted))
	}
	kept, err := n.setAsideDiffering(list)
	if err != nil {
		return diskCopy{}, err
	}

	remaining := int64(maxCollectedBytes)
	for _, e := range list {
		remaining -= e.Size
		if e.Size < 0 || e.Size > manageapi.MaxFile || remaining < 0 {
			return diskCopy{}, fmt.Errorf("%s: %s is too large", n.address, e.Name)
		}
		if err := t.downloadMissing(ctx, n, e); err != nil {
			return diskCopy{}, err
		}
	}
	return diskCopy{listed: list, kept: kept}, nil
}

// downloadMissing downloads a file unless the node's folder already has it.
func (t *clusterFolder) downloadMissing(ctx context.Context, n *folderNode, e manageapi.Entry) error {
	local, err := n.folder.Path(e.Name)
	if err != nil {
		return err
	}
	info, err := os.Stat(local)
	if err == nil && info.Size() != e.Size {
		t.streams.Notice(fmt.Sprintf("warning: %s has %d bytes, and %d on the node. Your copy is kept, because the node's disk may be damaged",
			local, info.Size(), e.Size))
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := n.downloadFile(ctx, e, n.folder); err != nil {
		return err
	}
	_ = os.Chtimes(local, time.Time{}, e.Modified) // the time is used only to sort the archives
	return nil
}

func (n *folderNode) downloadFile(ctx context.Context, e manageapi.Entry, to manageapi.Folder) error {
	return n.roundTrip(ctx, http.MethodGet, manageapi.FilesPath+e.Name, nil, e.Size, func(r *http.Response) error {
		// The HTTP client enforces ContentLength. Only an archive may be longer than listed, because a running node
		// keeps appending to it.
		mayHaveGrown := archiveOf(e.Name) != ""
		if r.ContentLength < e.Size || (r.ContentLength > e.Size && !mayHaveGrown) {
			return errors.New("the file's size differs from what the node reported; repeat the command")
		}
		return to.Write(e.Name, io.LimitReader(r.Body, e.Size))
	})
}

// readFile downloads a file of at most manageapi.MaxMessage bytes from the node.
func (c *machineClient) readFile(ctx context.Context, name string) (raw []byte, err error) {
	err = c.roundTrip(ctx, http.MethodGet, manageapi.FilesPath+name, nil, 0, func(r *http.Response) (err error) {
		if r.ContentLength < 0 || r.ContentLength > manageapi.MaxMessage {
			return cli.ErrTooLarge
		}
		raw, err = io.ReadAll(r.Body)
		return err
	})
	return raw, err
}

// progress is the output of a command that advances a bootstrap or a recovery.
type progress struct {
	// State is "approvals" or "shares" if the node waits for those. Otherwise it is "running", "recovered", "rehearsed"
	// or "collected".
	State     string   `json:"state"`
	ClusterID api.ID   `json:"cluster_id,omitzero"`
	Files     []string `json:"files,omitempty"` // paths on this machine

	text string // printed unless --json is set
}

func (t *clusterFolder) printProgress(p progress) error {
	return t.streams.Print(p, func(w io.Writer) {
		cli.Rows{W: w}.List("collected", p.Files)
		fmt.Fprintln(w, p.text)
	})
}

// keyFilePaths returns the local paths of the files in list that belong to no archive, such as shares and wrapped roots.
func (n *folderNode) keyFilePaths(list []manageapi.Entry) (paths []string) {
	for _, e := range list {
		if archiveOf(e.Name) == "" {
			paths = append(paths, filepath.Join(string(n.folder), e.Name))
		}
	}
	slices.Sort(paths)
	return paths
}

func clusterCollectCommand(s *cli.Streams) *cobra.Command {
	var t clusterFolder
	cmd := &cobra.Command{
		Use: "collect DIR SLOT", Short: "Copy recovery shares, wrapped root secrets and archives from a node",
		Long: `Copies a node's encrypted recovery shares, wrapped root secrets and newest archives to DIR/SLOT/data. A node offers these
files only before it starts serving, so start this command and then restart the node. It rejoins ten seconds after the copy.

The node must satisfy the node policy. To back up without a restart, use 'claviger cluster snapshot'.

Existing files in DIR are never replaced. Rehearse a recovery to verify that the copied files work.`,
		Example: "  claviger cluster collect production c",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := t.open(s, args[0]); err != nil {
				return err
			}
			n, err := t.nodeInSlot(args[1])
			if err != nil {
				return err
			}
			if _, err := t.awaitRestart(cmd.Context(), n); err != nil {
				return err
			}
			t.sim = cmp.Or(connect.WorldFile(s, t.sim), n.config.Sim["world"])
			if err := t.verifyNodeWithPolicyRefresh(cmd.Context(), n); err != nil {
				return err
			}
			list, err := t.collectFiles(cmd.Context(), n, t.archivesPerNode())
			if err != nil {
				return err
			}
			return t.printProgress(progress{State: "collected", Files: n.keyFilePaths(list), text: "The archives are next to these files."})
		},
	}
	cmd.Flags().StringArrayVar(&t.constraints, "constraint", nil, "`constraint` that the node must satisfy; default the node policy; may be repeated")
	t.registerKeyFlag(cmd)
	cmd.Flags().StringVar(&t.sim, "sim", "", connect.WorldHelp+", if the nodes are simulated")
	cmd.Flags().DurationVar(&t.timeout, "timeout", 10*time.Minute, "how long to wait for the node")
	return cmd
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

// awaitRestart waits until a node's setup endpoint answers. If the node is still serving, it asks the operator to
// restart the machine, and keeps waiting.
func (t *clusterFolder) awaitRestart(ctx context.Context, n *folderNode) (*manageapi.Status, error) {
	status, err := n.awaitStatus(ctx, t.timeout, failIfServing, anyStatus)
	if errors.Is(err, errServing) {
		t.streams.Notice(fmt.Sprintf("node %s is serving. Check 'claviger cluster may-stop', then restart its machine; this command waits", n.config.Slot))
		return n.awaitStatus(ctx, t.timeout, waitForRestart, anyStatus)
	}
	return status, err
}
