package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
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
	setupKeyFile = clusterspec.SetupKeyFile
	maxCollected = 64 << 30 // bytes from one node
)

// clusterFolder is the folder that 'cluster init' has written, with the nodes in it.
type clusterFolder struct {
	doorFlags
	constraints []string // the node policy in force; empty is the last one that the folder knows
	takeOver    bool
	confirmed   bool   // the genesis statement is signed without a question
	keyFile     string // empty is the folder's setup.key

	streams *cli.Streams
	key     tls.Certificate
	nodes   []*folderNode
	founder *folderNode // nil if no configuration has a genesis section
}

// folderNode is a node, and its folder on this machine.
type folderNode struct {
	*doorClient
	folder manageapi.Folder
	raw    []byte // the configuration
	config kdsd.SetupConfig
}

// registerOrders adds the flags of commands that configure nodes.
func (t *clusterFolder) registerOrders(cmd *cobra.Command) {
	t.register(cmd)
	cmd.Flags().StringArrayVar(&t.constraints, "constraint", nil, "`constraint` that a node must satisfy before it gets the join key; default the last node policy recorded in DIR; may be repeated")
	cmd.Flags().StringVar(&t.keyFile, "management-key", "", "`file` with your management key; default DIR/setup.key")
	cmd.Flags().BoolVar(&t.takeOver, "take-over", false, "take over a node that has no data and was configured with another setup key")
}

func (t *clusterFolder) open(s *cli.Streams, dir string) error {
	t.streams, t.dir = s, dir
	key, err := ReadOperator(s, cmp.Or(t.keyFile, filepath.Join(dir, setupKeyFile)))
	if err != nil {
		return fmt.Errorf("%w; specify the folder that 'claviger cluster init' has written", err)
	}
	if t.key, err = manageapi.Certificate(key); err != nil {
		return err
	}
	return t.readNodes()
}

func (t *clusterFolder) readNodes() error {
	t.nodes = nil
	configs, err := clusterspec.ReadConfigs(t.dir)
	for _, name := range slices.Sorted(maps.Keys(configs)) {
		folder := manageapi.Folder(filepath.Join(t.dir, name))
		n, err := t.parseNode(folder, configs[name])
		if err != nil {
			return cli.Usagef("%s: %w", filepath.Join(string(folder), nodeFile), err)
		}
		if t.nodes = append(t.nodes, n); n.config.Genesis != nil {
			t.founder = n
		}
	}
	if err == nil && len(t.nodes) == 0 {
		return cli.Usagef("%s has no folder with a %s", t.dir, nodeFile)
	}
	return err
}

func (t *clusterFolder) parseNode(folder manageapi.Folder, raw []byte) (n *folderNode, err error) {
	n = &folderNode{folder: folder, raw: raw}
	if n.config, err = config.Parse[kdsd.SetupConfig](raw); err == nil {
		err = n.config.Resolve(string(folder))
	}
	n.doorClient = newDoorClient(n.config.Advertise.API, t.key)
	return n, err
}

func (t *clusterFolder) node(slot string) (*folderNode, error) {
	if i := slices.IndexFunc(t.nodes, func(n *folderNode) bool { return n.config.Slot == slot }); i >= 0 {
		return t.nodes[i], nil
	}
	return nil, cli.Usagef("%s has no node with the slot %q", t.dir, slot)
}

func (t *clusterFolder) clusterFile() string { return filepath.Join(t.dir, manageapi.ClusterFile) }

// nodePolicy is that of --constraint, or else the newest that the folder knows.
func (t *clusterFolder) nodePolicy() ([]string, error) {
	file, err := clusterfile.Read(t.clusterFile())
	if len(t.constraints) > 0 || (err != nil && t.founder == nil) {
		return nodeConstraints("--constraint", t.constraints)
	} else if err != nil {
		return nodeConstraints("genesis.node_policy", t.founder.config.Genesis.NodePolicy)
	}
	saved, _, err := clusterspec.ReadPolicy(filepath.Join(t.dir, clusterspec.PolicyFile), file.Manifest)
	if !errors.Is(err, fs.ErrNotExist) {
		return saved.Constraints, err
	}
	if t.founder != nil {
		return nodeConstraints("genesis.node_policy", t.founder.config.Genesis.NodePolicy)
	}
	m, err := file.ManifestOf()
	if err != nil {
		return nil, err
	}
	return m.NodePolicy, nil
}

// verify refuses a node that does not satisfy the node policy. The node's word cannot make a real cluster a simulated one.
func (t *clusterFolder) verify(ctx context.Context, n *folderNode) error {
	lines, err := t.nodePolicy()
	if err != nil || len(lines) == 0 {
		return cmp.Or(err, cli.Usagef("--constraint is missing; no %s in %s has the node policy", nodeFile, t.dir))
	}
	view, err := t.examine(ctx, t.streams, n.doorClient, false, lines)
	switch {
	case errors.Is(err, node.ErrNodePolicy):
		return fmt.Errorf("%w\nIf the node policy has changed since the genesis, specify the current constraints with --constraint", err)
	case err == nil && view.Simulated != (n.config.Sim != nil):
		return fmt.Errorf("%s: the node and its %s disagree about whether the cluster is simulated", n.address, nodeFile)
	}
	return err
}

// order starts a verified node with its files. More is added to its configuration.
func (t *clusterFolder) order(ctx context.Context, n *folderNode, start manageapi.State, more []byte) error {
	err := t.verify(ctx, n)
	o := manageapi.Order{Start: start, TakeOver: t.takeOver}
	if start != manageapi.Waiting {
		o.Config = slices.Concat(n.raw, more)
	}
	if err == nil && start != manageapi.Waiting && start != manageapi.Founding {
		o.Cluster, err = t.streams.ReadFile(t.clusterFile(), manageapi.MaxMessage)
	}
	if err == nil && start != manageapi.Waiting && n.config.JoinKey != "" {
		o.JoinKey, err = readJoinKey(n.config.JoinKey)
	}
	if err == nil && start != manageapi.Waiting {
		err = t.sendAttachments(ctx, n)
	}
	if err != nil {
		return err
	}
	return n.call(ctx, manageapi.OrderPath, o, new(bool))
}

// readJoinKey returns nothing for a missing file, because a clone of the folder has no secrets. The node then keeps the key that it has.
func readJoinKey(name string) ([]byte, error) {
	key, err := durable.Read(name, manageapi.MaxMessage)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return key, err
}

// sendAttachments gives a verified node the certificates and the collateral that its configuration needs.
func (t *clusterFolder) sendAttachments(ctx context.Context, n *folderNode) error {
	stage, err := clusterspec.Attachments(t.streams, t.dir, n.config.Slot, n.raw)
	if err != nil || len(stage.Files)+len(stage.Collateral) == 0 {
		return err
	}
	if err := n.call(ctx, manageapi.OrderPath, manageapi.Order{Start: manageapi.Waiting, TakeOver: t.takeOver}, new(bool)); err != nil {
		return err
	}
	management := managementOf(n.address, t.key)
	management.c.pinned.Store(n.pinned.Load())
	return management.Stage(ctx, stage)
}

// archiveOf is the folder of the archive that a file belongs to, or empty.
func archiveOf(name string) string {
	if strings.HasSuffix(name, ".records") || path.Base(name) == "first" {
		return path.Dir(name)
	}
	return ""
}

// lasting returns the files that outlast a ceremony, with those of so many of the newest archives. Left is the number of the other archives.
// The archives of preferred come first, because copying a folder changes the times of its files.
func lasting(all, preferred []manageapi.Entry, archives int) (list []manageapi.Entry, left int) {
	slices.SortStableFunc(all, func(a, b manageapi.Entry) int { return b.Modified.Compare(a.Modified) })
	rank := map[string]int{"": 0}
	for _, e := range slices.Concat(preferred, all) {
		if _, seen := rank[archiveOf(e.Name)]; !seen {
			rank[archiveOf(e.Name)] = len(rank)
		}
	}
	for _, e := range all {
		passing := e.Name == manageapi.ClusterFile || strings.HasPrefix(e.Name, manageapi.RecoveryDir) || strings.HasPrefix(e.Name, manageapi.GenesisDir)
		if manageapi.Readable.MatchString(e.Name) && !passing && rank[archiveOf(e.Name)] <= archives {
			list = append(list, e)
		}
	}
	return list, max(0, len(rank)-1-archives)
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

// setAsideMark follows the server id in the name of a copy that was set aside.
const setAsideMark = ".until-"

// setAsideDiffering renames the copies of archives that differ in size from those on the node. Mixing their files could leave a gap,
// and deleting them would trust the node's disk. A recovery reads both. The result is the archives whose copy stays.
func (n *folderNode) setAsideDiffering(onNode []manageapi.Entry) (kept []string, err error) {
	copies, err := n.folder.List()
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

// archivesEach is how many archives of each node a recovery can take.
func (t *clusterFolder) archivesEach() int { return node.MaxArchives / len(t.nodes) }

// collect copies a node's shares, wrapped roots and newest archives into its folder. It replaces no copy: that may be the only good one.
func (t *clusterFolder) collect(ctx context.Context, n *folderNode, archives int) ([]manageapi.Entry, error) {
	disk, err := t.copyDisk(ctx, n, archives)
	return disk.listed, err
}

func (t *clusterFolder) copyDisk(ctx context.Context, n *folderNode, archives int) (diskCopy, error) {
	var list []manageapi.Entry
	if err := n.call(ctx, manageapi.FilesPath, nil, &list); err != nil {
		return diskCopy{}, err
	}
	list, left := lasting(list, nil, archives)
	if left > 0 && archives > 0 {
		t.streams.Notice(fmt.Sprintf("node %s has %d older archives, which were not copied", n.config.Slot, left))
	}
	kept, err := n.setAsideDiffering(list)
	if err != nil {
		return diskCopy{}, err
	}
	remaining := int64(maxCollected)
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

func (t *clusterFolder) downloadMissing(ctx context.Context, n *folderNode, e manageapi.Entry) error {
	local, err := n.folder.Path(e.Name)
	if err != nil {
		return err
	}
	info, err := os.Stat(local)
	if err == nil && info.Size() != e.Size {
		t.streams.Notice(fmt.Sprintf("warning: %s has %d bytes, and %d on the node. Your copy is kept, because the node's disk may be damaged", local, info.Size(), e.Size))
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := n.download(ctx, e, n.folder); err != nil {
		return err
	}
	_ = os.Chtimes(local, time.Time{}, e.Modified) // it only orders the archives
	return nil
}

func (n *folderNode) download(ctx context.Context, e manageapi.Entry, to manageapi.Folder) error {
	return n.exchange(ctx, http.MethodGet, manageapi.FilesPath+e.Name, nil, e.Size, func(r *http.Response) error {
		// The HTTP client holds the body to ContentLength. The archive of a running node may have grown since the listing.
		if r.ContentLength < e.Size || (r.ContentLength > e.Size && archiveOf(e.Name) == "") {
			return errors.New("the file's size differs from what the node reported; repeat the command")
		}
		return to.Write(e.Name, io.LimitReader(r.Body, e.Size))
	})
}

// read returns a small file of a node.
func (c *doorClient) read(ctx context.Context, name string) (raw []byte, err error) {
	err = c.exchange(ctx, http.MethodGet, manageapi.FilesPath+name, nil, 0, func(r *http.Response) (err error) {
		if r.ContentLength < 0 || r.ContentLength > manageapi.MaxMessage {
			return cli.ErrTooLarge
		}
		raw, err = io.ReadAll(r.Body)
		return err
	})
	return raw, err
}

// progress is the result of a command that takes nodes some steps further.
type progress struct {
	State     string   `json:"state"` // approvals, shares, running, recovered, rehearsed or collected; the first two are awaited
	ClusterID api.ID   `json:"cluster_id,omitzero"`
	Files     []string `json:"files,omitempty"` // on this machine

	text string // for people
}

func (t *clusterFolder) print(p progress) error {
	return t.streams.Print(p, func(w io.Writer) {
		cli.Rows{W: w}.List("collected", p.Files)
		fmt.Fprintln(w, p.text)
	})
}

// keyFiles returns the paths of the shares and the wrapped roots in a list.
func (n *folderNode) keyFiles(list []manageapi.Entry) (paths []string) {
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
			n, err := t.node(args[1])
			if err != nil {
				return err
			}
			if _, err := t.awaitRestart(cmd.Context(), n); err != nil {
				return err
			}
			t.sim = cmp.Or(connect.WorldFile(s, t.sim), n.config.Sim["world"])
			if err = t.verify(cmd.Context(), n); errors.Is(err, node.ErrNodePolicy) {
				if _, failed := t.savePolicy(cmd.Context()); failed == nil { // the folder may not know the last update
					err = t.verify(cmd.Context(), n)
				}
			}
			if err != nil {
				return err
			}
			list, err := t.collect(cmd.Context(), n, t.archivesEach())
			if err != nil {
				return err
			}
			return t.print(progress{State: "collected", Files: n.keyFiles(list), text: "The archives are next to these files."})
		},
	}
	cmd.Flags().StringArrayVar(&t.constraints, "constraint", nil, "`constraint` that the node must satisfy; default the node policy; may be repeated")
	cmd.Flags().StringVar(&t.sim, "sim", "", connect.WorldHelp+", if the nodes are simulated")
	cmd.Flags().DurationVar(&t.timeout, "timeout", 10*time.Minute, "how long to wait for the node")
	return cmd
}

// awaitRestart waits for the door of a node that may still serve.
func (t *clusterFolder) awaitRestart(ctx context.Context, n *folderNode) (*manageapi.Status, error) {
	status, err := n.await(ctx, t.timeout, false, anyStatus)
	if errors.Is(err, errServes) {
		t.streams.Notice(fmt.Sprintf("node %s is serving. Check 'claviger cluster may-stop', then restart its machine; this command waits", n.config.Slot))
		return n.await(ctx, t.timeout, true, anyStatus)
	}
	return status, err
}
