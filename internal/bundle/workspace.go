package bundle

import (
	"encoding/json"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/tidwall/jsonc"
	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/internal/textfile"
)

// workspace is a repository of several packages that are installed together, and of which the project is one. npm, yarn and pnpm
// install the packages' dependencies at the workspace's root.
type workspace struct {
	root     string   // empty if the project is not in a workspace
	packages []string // glob patterns for the packages' folders
}

// findWorkspace returns the nearest parent folder whose workspace definition lists the project. Only the parent decides that, so
// the project's author cannot make a build read files from a folder outside the project.
func findWorkspace(dir string) workspace {
	for root := filepath.Dir(dir); ; root = filepath.Dir(root) {
		w := workspace{root, workspacePatterns(root)}
		if w.isMember(dir) && !isWorldWritable(root) {
			return w
		}
		if root == filepath.Dir(root) { // the root of the file system
			return workspace{}
		}
	}
}

// isWorldWritable reports whether any user can create files in a folder, as in /tmp. Its package.json and node_modules could then be
// an attacker's, and their contents would be signed as part of the project.
func isWorldWritable(dir string) bool {
	info, err := os.Stat(dir)
	if err != nil {
		return true
	}
	return info.Mode().Perm()&0o002 != 0 && runtime.GOOS != "windows" // on Windows, every folder reports this mode
}

// workspacePatterns returns the patterns for package folders from a folder's package.json, or else from its pnpm-workspace.yaml.
func workspacePatterns(root string) []string {
	var m struct {
		Workspaces json.RawMessage `json:"workspaces"`
	}
	if readJSON(filepath.Join(root, "package.json"), &m) && m.Workspaces != nil {
		var list []string
		if json.Unmarshal(m.Workspaces, &list) == nil {
			return list
		}
		var object struct{ Packages []string }
		_ = json.Unmarshal(m.Workspaces, &object) // any other form lists no packages
		return object.Packages
	}
	var pnpm struct {
		Packages []string `yaml:"packages"`
	}
	if raw, err := readConfig(filepath.Join(root, "pnpm-workspace.yaml")); err == nil {
		_ = yaml.Unmarshal(raw, &pnpm)
	}
	return pnpm.Packages
}

// readConfig reads a configuration file. It treats a file larger than maxConfigSize as missing.
func readConfig(name string) ([]byte, error) {
	info, err := os.Stat(name)
	if err != nil || info.Size() > maxConfigSize {
		return nil, os.ErrNotExist
	}
	return os.ReadFile(name)
}

// readJSON decodes a JSON file, which may have comments, into v. It reports whether that succeeded.
func readJSON(name string, v any) bool {
	raw, err := readConfig(name)
	if err != nil {
		return false
	}
	text, err := textfile.Text(raw)
	return err == nil && json.Unmarshal(jsonc.ToJSON(text), v) == nil
}

// isMember reports whether a folder is one of the workspace's packages. The last matching pattern decides, and a pattern that begins
// with ! excludes folders.
func (w workspace) isMember(dir string) (isMember bool) {
	rel, err := filepath.Rel(w.root, dir)
	if err != nil || !filepath.IsLocal(rel) || rel == "." {
		return false
	}
	parts := strings.Split(filepath.ToSlash(rel), "/")
	for _, p := range w.packages {
		p, negated := strings.CutPrefix(p, "!")
		if matchesPattern(strings.Split(path.Clean(p), "/"), parts) {
			isMember = !negated
		}
	}
	return isMember
}

// matchesPattern reports whether the elements of a path match those of a pattern, in which ** stands for any number of folders.
func matchesPattern(pattern, parts []string) bool {
	if len(pattern) == 0 {
		return len(parts) == 0
	}
	if pattern[0] == "**" && matchesPattern(pattern[1:], parts) { // ** matches no further folder
		return true
	}
	if len(parts) == 0 {
		return false
	}
	if pattern[0] == "**" {
		return matchesPattern(pattern, parts[1:]) // ** consumes one folder
	}
	ok, err := path.Match(pattern[0], parts[0])
	return ok && err == nil && matchesPattern(pattern[1:], parts[1:])
}

// containsFile reports whether a file is installed at the workspace's root, or belongs to one of its packages.
func (w workspace) containsFile(name string) bool {
	if w.root == "" || !isInside(w.root, name) {
		return false
	}
	for _, installed := range []string{"node_modules", ".yarn"} {
		if isInside(filepath.Join(w.root, installed), name) {
			return true
		}
	}
	for at := filepath.Dir(name); at != w.root; at = filepath.Dir(at) {
		if w.isMember(at) {
			return true
		}
	}
	return false
}

// isInstalled reports whether pkg is installed in the project's folder dir, or at the workspace's root.
func (w workspace) isInstalled(dir, pkg string) bool {
	for _, at := range []string{dir, w.root} {
		if _, err := os.Stat(filepath.Join(at, "node_modules", filepath.FromSlash(pkg))); at != "" && err == nil {
			return true
		}
	}
	return false
}
