package config

import (
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/textfile"
)

// Lines returns the line number of each key in a file, by its dotted path, such as "listen.peer". The map is empty if the
// file cannot be read.
func Lines(name string) map[string]int {
	lines := map[string]int{}
	eachKey(name, func(key string, line int, _ *yaml.Node) { lines[key] = line })
	return lines
}

// Empty returns those of the given keys that appear in a file without a value.
func Empty(name string, keys ...string) (empty []string) {
	eachKey(name, func(key string, _ int, value *yaml.Node) {
		if isEmpty(value) && slices.Contains(keys, key) {
			empty = append(empty, key)
		}
	})
	return empty
}

// eachKey visits the keys of a file, if it can be read.
func eachKey(name string, visit func(key string, line int, value *yaml.Node)) {
	raw, err := durable.ReadStart(name, MaxFile+1)
	if err != nil || len(raw) > MaxFile {
		return
	}
	text, err := textfile.Text(raw)
	if err != nil {
		return
	}
	if document, err := parseSingleDocument(text); err == nil {
		walkKeys(visit, document, "")
	}
}

// walkKeys visits all keys below n, whose own dotted path is key.
func walkKeys(visit func(string, int, *yaml.Node), n *yaml.Node, key string) {
	if n.Kind != yaml.MappingNode {
		return
	}
	for i := 0; i+1 < len(n.Content); i += 2 {
		name := strings.TrimPrefix(key+"."+n.Content[i].Value, ".")
		visit(name, n.Content[i].Line, n.Content[i+1])
		walkKeys(visit, n.Content[i+1], name)
	}
}
