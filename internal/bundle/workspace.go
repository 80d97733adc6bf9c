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

// workspace is a repository of several packages that are installed together, with the project as one of them. npm, yarn and pnpm
// put what the packages need into its root.
type workspace struct {
	root     string   // empty if the project is in none
	packages []string // patterns of their folders
}

// findWorkspace looks for the nearest folder above the project that lists it. So who has written the project does not decide
// what is taken from there.
func findWorkspace(dir string) workspace {
	for root := filepath.Dir(dir); ; root = filepath.Dir(root) {
		w := workspace{root, listed(root)}
		if w.member(dir) && !shared(root) {
			return w
		}
		if root == filepath.Dir(root) {
			return workspace{}
		}
	}
}

// shared reports whether everybody can put files into a folder, as into /tmp. Its package.json and node_modules may be anybody's, and
// what they hold would be signed with the project.
func shared(dir string) bool {
	at, err := os.Stat(dir)
	return err != nil || (at.Mode().Perm()&0o002 != 0 && runtime.GOOS != "windows") // where all folders have this mode
}

// listed returns the patterns for folders of packages that a folder has.
func listed(root string) []string {
	var m struct {
		Workspaces json.RawMessage `json:"workspaces"`
	}
	if readJSON(filepath.Join(root, "package.json"), &m) && m.Workspaces != nil {
		var list []string
		if json.Unmarshal(m.Workspaces, &list) == nil {
			return list
		}
		var long struct{ Packages []string }
		_ = json.Unmarshal(m.Workspaces, &long) // something else lists nothing
		return long.Packages
	}
	var pnpm struct {
		Packages []string `yaml:"packages"`
	}
	if raw, err := readConfig(filepath.Join(root, "pnpm-workspace.yaml")); err == nil {
		_ = yaml.Unmarshal(raw, &pnpm)
	}
	return pnpm.Packages
}

func readConfig(name string) ([]byte, error) {
	at, err := os.Stat(name)
	if err != nil || at.Size() > maxConfig {
		return nil, os.ErrNotExist
	}
	return os.ReadFile(name)
}

func readJSON(name string, to any) bool {
	raw, err := readConfig(name)
	if err != nil {
		return false
	}
	text, err := textfile.Text(raw)
	return err == nil && json.Unmarshal(jsonc.ToJSON(text), to) == nil
}

// member reports whether a folder is one of the workspace's packages. A later pattern counts more, and ! takes folders out.
func (w workspace) member(dir string) (yes bool) {
	rel, err := filepath.Rel(w.root, dir)
	if err != nil || !filepath.IsLocal(rel) || rel == "." {
		return false
	}
	at := strings.Split(filepath.ToSlash(rel), "/")
	for _, p := range w.packages {
		p, not := strings.CutPrefix(p, "!")
		if matches(strings.Split(path.Clean(p), "/"), at) {
			yes = !not
		}
	}
	return yes
}

// matches compares a path with a pattern, in which ** stands for any number of folders.
func matches(pattern, at []string) bool {
	if len(pattern) == 0 {
		return len(at) == 0
	}
	if pattern[0] == "**" && matches(pattern[1:], at) {
		return true
	}
	if len(at) == 0 {
		return false
	}
	if pattern[0] == "**" {
		return matches(pattern, at[1:])
	}
	ok, err := path.Match(pattern[0], at[0])
	return ok && err == nil && matches(pattern[1:], at[1:])
}

// has reports whether a file is installed in the root, or belongs to one of the packages.
func (w workspace) has(name string) bool {
	if w.root == "" || !inside(w.root, name) {
		return false
	}
	for _, installed := range []string{"node_modules", ".yarn"} {
		if inside(filepath.Join(w.root, installed), name) {
			return true
		}
	}
	for at := filepath.Dir(name); at != w.root; at = filepath.Dir(at) {
		if w.member(at) {
			return true
		}
	}
	return false
}

// installed reports whether there is a package for the project in a folder.
func (w workspace) installed(dir, pkg string) bool {
	for _, at := range []string{dir, w.root} {
		if _, err := os.Stat(filepath.Join(at, "node_modules", filepath.FromSlash(pkg))); at != "" && err == nil {
			return true
		}
	}
	return false
}
