package cluster

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/cmd/internal/manageapi"
)

const setupKeyFile = clusterspec.SetupKeyFile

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
