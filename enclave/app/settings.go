package app

import (
	"cmp"
	"fmt"
	"os"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/textfile"
)

func (c *Config) dataDirName() string { return cmp.Or(c.Getenv("CLAVIGER_DATA"), "data") }

func (c *Config) makeDataDir() (string, error) {
	name := c.dataDirName()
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
