package config

import (
	"strings"

	"go.yaml.in/yaml/v3"
)

// Restricted is a configuration with keys that restrict something. An empty value decodes like a missing key, so a template
// that omitted a value would silently lift the restriction. Parse and Load therefore refuse empty values for these keys.
type Restricted interface {
	// Restrictions returns the keys, such as "limits". If such a key is present, it must have a value, and so must all keys
	// below it. A key that ends in a dot covers only the keys below it.
	Restrictions() []string
}

// checkRestriction returns an error if key is a restriction and its value is empty.
func (c *checker) checkRestriction(name, value *yaml.Node, key string) error {
	if !isEmpty(value) {
		return nil
	}
	for _, r := range c.restrictions {
		if key == r || strings.HasPrefix(key, strings.TrimSuffix(r, ".")+".") {
			return invalidAt(name, key, "the value is empty, so it restricts nothing; write a value, or leave the key out")
		}
	}
	return nil
}

func isEmpty(n *yaml.Node) bool {
	if n.Kind != yaml.ScalarNode {
		return len(n.Content) == 0
	}
	text := strings.TrimSpace(n.Value)
	return isNull(n) || text == "" || strings.EqualFold(text, "0x") // 0x$HASH with an unset variable leaves 0x
}
