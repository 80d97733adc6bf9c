package config

import (
	"os"
	"path/filepath"

	"go.yaml.in/yaml/v3"
)

// shellValue is a string with a ~ or a variable, which its author probably expects to be expanded.
type shellValue struct {
	node *yaml.Node
	key  string
}

// checkShellValues refuses values with a ~ or a variable, because nothing expands them. The daemon would create a directory with
// that literal name, which backups would miss. A value is accepted if a file with the literal name exists, so that data which an
// earlier software release has written there is still found.
func checkShellValues(values []shellValue, dir string) error {
	for _, v := range values {
		name := v.node.Value
		if !filepath.IsAbs(name) {
			name = filepath.Join(dir, name)
		}
		if _, err := os.Lstat(name); err != nil {
			return invalidAt(v.node, v.key, "%s would be used literally, because ~ and variables are not expanded in this file: write the full value", v.node.Value)
		}
	}
	return nil
}
