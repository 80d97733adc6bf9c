package clusterspec

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

// Node is a key node of a cluster folder, with the configuration that every command sends to it.
type Node struct {
	Slot   string
	Folder manageapi.Folder // may not exist yet
	Config []byte

	Listed bool // cluster.yaml lists the slot
	Manual bool // Config is a node.yaml that was not generated, and whose settings cluster.yaml does not describe
}

// File returns the path of the node's node.yaml.
func (n Node) File() string { return filepath.Join(string(n.Folder), NodeFile) }

// ReadNodes returns the nodes of the cluster folder dir, sorted by slot. It writes nothing.
//
// The configuration of a node normally comes from spec. It comes from the node's node.yaml if that file was edited or added
// by hand, if spec no longer lists the node, or if spec is nil. The second result lists the folders that were ignored,
// because they are copies of a node's folder.
func ReadNodes(dir string, spec *Spec) (nodes []Node, copies []string, err error) {
	bySlot, copies, err := readNodeFiles(dir)
	if err != nil {
		return nil, nil, err
	}
	if spec != nil {
		needsBootstrap := !manageapi.Folder(dir).Has(manageapi.ClusterFile)
		for i, slot := range spec.Slots() {
			n, hasFile := bySlot[slot]
			if !hasFile {
				n = Node{Slot: slot, Folder: manageapi.Folder(filepath.Join(dir, slot))}
			}
			withGenesis := needsBootstrap && i == 0
			n.applyGenerated(spec.NodeConfig(slot, withGenesis), needsBootstrap)
			bySlot[slot] = n
		}
	}
	for _, slot := range slices.Sorted(maps.Keys(bySlot)) {
		nodes = append(nodes, bySlot[slot])
	}
	return nodes, copies, nil
}

// AnnounceCopies tells the operator about the folders that ReadNodes has ignored.
func AnnounceCopies(s *cli.Streams, copies []string) {
	for _, folder := range copies {
		s.Notice(folder + " is ignored, because its " + NodeFile + " has the slot of another folder")
	}
}

// applyGenerated gives a node the configuration that cluster.yaml generates for it. There are two exceptions. An existing
// file with the same settings keeps its text, so that machines and version control see no change. And a file that was edited
// by hand to have other settings takes precedence. The genesis sections are compared only if compareGenesis is set.
func (n *Node) applyGenerated(generated []byte, compareGenesis bool) {
	n.Listed = true
	if sameSettings(n.Config, generated, compareGenesis) {
		n.Manual = false
	} else if !n.Manual {
		n.Config = generated
	}
}

// readNodeFiles returns the nodes that have a node.yaml in dir, by slot, and the folders that are copies.
func readNodeFiles(dir string) (bySlot map[string]Node, copies []string, err error) {
	configs, err := readConfigs(dir)
	if err != nil {
		return nil, nil, err
	}
	bySlot = map[string]Node{}
	for _, name := range slices.Sorted(maps.Keys(configs)) {
		n := Node{Folder: manageapi.Folder(filepath.Join(dir, name)), Config: configs[name]}
		parsed, err := ParseNode(n.Config)
		if err != nil {
			return nil, nil, cli.Usagef("%s: %w", n.File(), err)
		}
		n.Slot = parsed.Slot

		if name != n.Slot && isFolderOfSlot(dir, n.Slot, configs[n.Slot]) {
			copies = append(copies, string(n.Folder))
			continue
		}
		if other, taken := bySlot[n.Slot]; taken {
			return nil, nil, cli.Usagef("%s and %s both have the slot %s. Move the copy out of %s", other.File(), n.File(), n.Slot, dir)
		}
		sum, _ := n.Folder.Read(SumFile) // a file without a sum was not generated
		n.Manual = string(bytes.TrimSpace(sum)) != Sum(n.Config)
		bySlot[n.Slot] = n
	}
	return bySlot, copies, nil
}

// isFolderOfSlot reports whether dir has a folder that is named after slot and belongs to that slot. config is the content
// of that folder's node.yaml, or nil if it has none.
func isFolderOfSlot(dir, slot string, config []byte) bool {
	if config == nil {
		return manageapi.Folder(dir).Has(slot + "/" + SumFile)
	}
	parsed, err := ParseNode(config)
	return err == nil && parsed.Slot == slot
}

// readConfigs returns the node.yaml of each folder in dir, by the folder's name. A folder may be a symbolic link.
func readConfigs(dir string) (map[string][]byte, error) {
	entries, listErr := os.ReadDir(dir)
	configs := map[string][]byte{}
	for _, e := range entries {
		folder := manageapi.Folder(filepath.Join(dir, e.Name()))
		info, err := os.Stat(string(folder))
		if err != nil && api.ValidSlot(e.Name()) {
			return nil, fmt.Errorf("%w; restore the target of this link, or remove the link", err)
		}
		if err != nil || !info.IsDir() || !folder.Has(NodeFile) {
			continue
		}
		configs[e.Name()], err = folder.Read(NodeFile)
		if err != nil {
			return nil, err
		}
	}
	return configs, listErr
}

// WriteNodes writes the node.yaml of each node that s describes. It leaves the other nodes' files alone.
func (s *Spec) WriteNodes(dir string, nodes []Node) error {
	for _, n := range nodes {
		if n.Manual || !n.Listed {
			continue
		}
		// If the command is interrupted between the two writes, the next run finds the right settings and adds the sum.
		if err := clusterfolder.Write(string(n.Folder), NodeFile, n.Config); err != nil {
			return err
		}
		if err := clusterfolder.Write(string(n.Folder), SumFile, []byte(Sum(n.Config))); err != nil {
			return err
		}
	}
	return nil
}
