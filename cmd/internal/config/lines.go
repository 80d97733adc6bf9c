package config

import (
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/saved"
)

// Lines returns the line of each key in a file, as in "listen.peer". It is empty where the file cannot be read.
func Lines(name string) map[string]int {
	lines := map[string]int{}
	raw, err := durable.ReadStart(name, MaxFile+1)
	if err != nil || len(raw) > MaxFile {
		return lines
	}
	text, err := saved.Text(raw)
	if err != nil {
		return lines
	}
	if document, err := only(text); err == nil {
		below(lines, document, "")
	}
	return lines
}

func below(lines map[string]int, n *yaml.Node, key string) {
	if n.Kind != yaml.MappingNode {
		return
	}
	for i := 0; i+1 < len(n.Content); i += 2 {
		name := strings.TrimPrefix(key+"."+n.Content[i].Value, ".")
		lines[name] = n.Content[i].Line
		below(lines, n.Content[i+1], name)
	}
}
