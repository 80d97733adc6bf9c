package clusterspec

import (
	"bytes"
	"cmp"
	"fmt"
	"path/filepath"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/machines"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/internal/durable"
)

// RaiseMinEpoch sets settings.min_epoch in cluster.yaml, so that no node joins the surviving nodes of an earlier epoch.
// It never lowers the setting.
func RaiseMinEpoch(dir string, epoch uint64) error {
	s, err := Read(dir)
	if err != nil {
		return err
	}
	node, err := ParseNode(s.NodeConfig(s.Slots()[0], withoutGenesis))
	if err != nil {
		return err
	}
	if node.MinEpoch >= epoch {
		return nil
	}
	return setValue(dir, "settings", "min_epoch", fmt.Sprint(epoch))
}

// SetListedNodes sets machines.nodes in cluster.yaml.
func SetListedNodes(dir string, list *machines.List) error {
	return setYAML(dir, "machines", "nodes", list.YAML())
}

func setValue(dir, sectionKey, key, text string) error {
	return setYAML(dir, sectionKey, key, &yaml.Node{Kind: yaml.ScalarNode, Value: text})
}

// setYAML sets one key in a section of a cluster.yaml that Parse has accepted. It preserves the operators' comments.
func setYAML(dir, sectionKey, key string, replacement *yaml.Node) error {
	name := filepath.Join(dir, File)
	raw, err := durable.Read(name, config.MaxFile)
	if err != nil {
		return err
	}
	var document yaml.Node
	if err := decodeYAML(raw, &document); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}

	section := valueOf(document.Content[0], sectionKey)
	if section.Kind != yaml.MappingNode { // it was missing or empty
		*section = yaml.Node{Kind: yaml.MappingNode}
	}
	value := valueOf(section, key)
	replacement.LineComment = value.LineComment
	*value = *replacement

	var edited bytes.Buffer
	encoder := yaml.NewEncoder(&edited)
	encoder.SetIndent(2)
	if err := encoder.Encode(&document); err != nil {
		return err
	}
	if _, err := Parse(edited.Bytes()); err != nil {
		return fmt.Errorf("cannot set %s.%s to %s in %s: %w", sectionKey, key, cmp.Or(replacement.Value, "a list"), name, err)
	}
	return clusterfolder.Write(dir, File, edited.Bytes())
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
