package config

import (
	"strings"

	"go.yaml.in/yaml/v3"
)

// Restricted is a configuration with keys that restrict something. An empty value reads like a missing key, so a template that forgot
// a value would lift the restriction. Parse and Load refuse that.
type Restricted interface {
	// Restrictions are keys, as in "limits". Each must have a value if it is written, and so must all keys below it.
	// A key that ends in a dot stands for the keys below it alone.
	Restrictions() []string
}

// filled refuses a restriction without a value.
func (f *fitter) filled(name, value *yaml.Node, key string) error {
	if !isEmpty(value) {
		return nil
	}
	for _, r := range f.restrictions {
		if key == r || strings.HasPrefix(key, strings.TrimSuffix(r, ".")+".") {
			return wrong(name, key, "the value is empty, so it restricts nothing; write a value, or leave the key out")
		}
	}
	return nil
}

func isEmpty(n *yaml.Node) bool {
	if n.Kind != yaml.ScalarNode {
		return len(n.Content) == 0
	}
	text := strings.TrimSpace(n.Value)
	return isNull(n) || text == "" || strings.EqualFold(text, "0x") // what is left of 0x$HASH
}
