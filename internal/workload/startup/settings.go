package startup

import (
	"os"
	"strings"

	"github.com/claviger/claviger/internal/platform/clusterfile"
)

// CleanSettings wraps a function that reads the environment, so that it tolerates the usual flaws of env files.
func CleanSettings(getenv func(string) string) func(string) string {
	return func(name string) string { return cleanSetting(getenv(name)) }
}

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

// OverrideEndpoints replaces the file's addresses with those of CLAVIGER_ENDPOINTS, if that is set.
func (p *Program) OverrideEndpoints(file *clusterfile.File) error {
	list := p.Getenv("CLAVIGER_ENDPOINTS")
	if list == "" {
		return nil
	}
	file.Endpoints = strings.Split(strings.ReplaceAll(list, " ", ""), ",")
	if err := file.Check(); err != nil {
		return p.configError("CLAVIGER_ENDPOINTS", err)
	}
	return nil
}
