package config

import (
	"os"
	"path/filepath"

	"go.yaml.in/yaml/v3"
)

// asShell is a value that its writer expects to be replaced.
type asShell struct {
	node *yaml.Node
	key  string
}

// literal refuses such values: a directory of that very name would be where no backup looks. Files that an earlier release has made
// under the name are still found.
func literal(values []asShell, dir string) error {
	for _, v := range values {
		name := v.node.Value
		if !filepath.IsAbs(name) {
			name = filepath.Join(dir, name)
		}
		if _, err := os.Lstat(name); err != nil {
			return wrong(v.node, v.key, "%s would be used literally, because ~ and variables are not expanded in this file: write the full value", v.node.Value)
		}
	}
	return nil
}
