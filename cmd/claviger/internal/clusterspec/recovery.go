package clusterspec

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

// WriteNodeConfigs regenerates each node.yaml in dir from s. A recovery needs this, because 'cluster apply' updates the
// files only while the cluster has a quorum. A file that already has the right settings is not rewritten. Neither is a
// file that was edited by hand, and the result lists the slots of those files.
func (s *Spec) WriteNodeConfigs(dir string) (edited []string, err error) {
	for _, slot := range s.Slots() {
		folder := manageapi.Folder(filepath.Join(dir, slot))
		generated := s.NodeConfig(slot, false)
		old, err := folder.Read(NodeFile)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		if old != nil && SameSettings(old, generated, false) {
			continue
		}
		sum, _ := folder.Read(SumFile)
		if old != nil && string(bytes.TrimSpace(sum)) != Sum(old) {
			edited = append(edited, slot)
			continue
		}
		// If the command is interrupted between the two writes, the next run finds the right settings and skips the file.
		if err := Write(string(folder), NodeFile, generated); err != nil {
			return nil, err
		}
		if err := Write(string(folder), SumFile, []byte(Sum(generated))); err != nil {
			return nil, err
		}
	}
	return edited, nil
}

// startedFile records the configurations that RaiseMinEpoch has superseded. It maps the SHA-256 of a configuration that
// a node may be running with to the Sum of the new configuration, which differs only in min_epoch. That setting matters
// only when a node joins, so a member need not restart for it.
const startedFile = "recovery/started.json"

// DiffersOnlyInMinEpoch reports whether configuration is the result of applying RaiseMinEpoch to the configuration whose
// SHA-256 is started.
func DiffersOnlyInMinEpoch(dir string, started api.ID, configuration []byte) bool {
	var successors map[string]string
	raw, err := manageapi.Folder(dir).Read(startedFile)
	if err != nil || json.Unmarshal(raw, &successors) != nil {
		return false // the only consequence is an unnecessary restart
	}
	return successors[started.String()] == Sum(configuration)
}

// RaiseMinEpoch sets settings.min_epoch in cluster.yaml, so that no node joins the surviving nodes of an earlier epoch.
// It never lowers the setting.
func RaiseMinEpoch(dir string, epoch uint64) error {
	name := filepath.Join(dir, File)
	raw, err := durable.Read(name, config.MaxFile)
	if err != nil {
		return err
	}
	before, err := Parse(raw)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	node, err := ParseNode(before.NodeConfig(before.Slots()[0], false))
	if err != nil {
		return err
	}
	if node.MinEpoch >= epoch {
		return nil
	}

	raised, err := withMinEpoch(raw, epoch)
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	after, err := Parse(raised)
	if err != nil {
		return fmt.Errorf("cannot set settings.min_epoch in %s. Set it to %d, and repeat this command: %w", name, epoch, err)
	}
	if err := recordStarted(dir, before, after); err != nil {
		return err
	}
	return Write(dir, File, raised)
}

// recordStarted writes startedFile, for the nodes whose node.yaml matches the Spec from before the change.
func recordStarted(dir string, before, after *Spec) error {
	configs, err := ReadConfigs(dir)
	if err != nil {
		return err
	}
	section, _ := manageapi.Folder(dir).Read(RecoverySectionFile) // without it, the recovered node is restarted
	successors := map[string]string{}
	for _, slot := range before.Slots() {
		if !SameSettings(configs[slot], before.NodeConfig(slot, false), false) {
			continue
		}
		for _, started := range [][]byte{configs[slot], slices.Concat(configs[slot], section)} {
			successors[api.ID(sha256.Sum256(started)).String()] = Sum(after.NodeConfig(slot, false))
		}
	}
	raw, err := json.MarshalIndent(successors, "", "  ")
	if err != nil {
		return err
	}
	return Write(dir, startedFile, append(raw, '\n'))
}

// withMinEpoch sets settings.min_epoch in a cluster.yaml that Parse has accepted. It preserves the operators' comments.
func withMinEpoch(raw []byte, epoch uint64) ([]byte, error) {
	var document yaml.Node
	if err := decodeYAML(raw, &document); err != nil {
		return nil, err
	}
	settings := valueOf(document.Content[0], "settings")
	if settings.Kind == yaml.ScalarNode { // it was missing or empty
		*settings = yaml.Node{Kind: yaml.MappingNode}
	}
	if settings.Kind != yaml.MappingNode {
		return nil, fmt.Errorf("settings is an alias. Set min_epoch to %d in it, and repeat this command", epoch)
	}
	value := valueOf(settings, "min_epoch")
	*value = yaml.Node{Kind: yaml.ScalarNode, Value: fmt.Sprint(epoch), LineComment: value.LineComment}
	var out bytes.Buffer
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	if err := encoder.Encode(&document); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}

// valueOf returns the value of a key in a mapping. It adds a missing key, with an empty value.
func valueOf(mapping *yaml.Node, key string) *yaml.Node {
	for pair := range slices.Chunk(mapping.Content, 2) {
		if pair[0].Value == key {
			return pair[1]
		}
	}
	value := &yaml.Node{Kind: yaml.ScalarNode}
	mapping.Content = append(mapping.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: key}, value)
	return value
}
