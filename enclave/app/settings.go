package app

import (
	"fmt"
	"os"
	"strings"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/textfile"
)

// cleanSetting removes white space and quotes around the value of an environment variable. The env files of containers can have Windows line
// ends, and quotes that no shell removes. A value that names an existing file is not changed, because an earlier release may have created a
// directory with that exact name.
func cleanSetting(value string) string {
	if _, err := os.Lstat(value); err == nil {
		return value
	}
	value = strings.TrimSpace(value)
	n := len(value)
	isQuoted := n > 1 && (value[0] == '"' || value[0] == '\'') && value[n-1] == value[0]
	if isQuoted {
		return value[1 : n-1]
	}
	return value
}

func (c *Config) makeDataDir() (string, error) {
	name := c.Getenv("CLAVIGER_DATA")
	if name == "" {
		name = "data"
	}
	// Refuse an unexpanded ~ or variable. It would create a directory in a place that no backup covers.
	needsShellExpansion := textfile.ForShell(name)
	if _, err := os.Lstat(name); err != nil && needsShellExpansion {
		return "", fmt.Errorf("%w: CLAVIGER_DATA is %s, but ~ and variables are not expanded: use the full path", ErrConfig, name)
	}
	if err := durable.MkdirAll(name, 0o700); err != nil {
		return "", fmt.Errorf("%w: CLAVIGER_DATA: %w", ErrConfig, err)
	}
	return name, nil
}
