package bundle

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/tidwall/jsonc"

	"github.com/claviger/claviger/internal/textfile"
)

// maxConfig is the most of a tsconfig.json that is read, in bytes.
const maxConfig = 1 << 20

// findConfig returns the project's tsconfig.json, or nothing if it has none. Those that it extends are in the project too.
func findConfig(dir string, w workspace) (string, error) {
	name := filepath.Join(dir, "tsconfig.json")
	if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return name, checkConfig(dir, w, name, map[string]bool{})
}

// checkConfig follows the key extends. Whether the rest makes sense is for esbuild to say.
func checkConfig(dir string, w workspace, name string, seen map[string]bool) error {
	if seen[name] {
		return nil
	}
	seen[name] = true
	at, err := os.Stat(name)
	if err != nil || at.Size() > maxConfig {
		return err // esbuild names what is missing
	}
	raw, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	short, _ := filepath.Rel(dir, name) // it is inside
	text, err := textfile.Text(raw)
	if err != nil {
		return problem("%s: %v", filepath.ToSlash(short), err)
	}
	var config struct {
		Extends any `json:"extends"`
	}
	if json.Unmarshal(jsonc.ToJSON(text), &config) != nil {
		return nil // esbuild names the place
	}
	list, several := config.Extends.([]any)
	if !several {
		list = []any{config.Extends}
	}
	for _, e := range list {
		base, _ := e.(string)
		if err := checkBase(dir, w, name, base, seen); err != nil {
			return err
		}
	}
	return nil
}

// checkBase checks one value of extends in a file: a path, or a package.
func checkBase(dir string, w workspace, name, base string, seen map[string]bool) error {
	short, _ := filepath.Rel(dir, name)
	switch {
	case base == "":
		return nil
	case !filepath.IsAbs(base) && !strings.HasPrefix(base, "."):
		if pkg := packageName(base); !w.installed(dir, pkg) {
			return problem("%s extends %s, which is not installed: run 'npm install' in %s", filepath.ToSlash(short), base, dir)
		}
		return nil
	}
	if !filepath.IsAbs(base) {
		base = filepath.Join(filepath.Dir(name), filepath.FromSlash(base))
	}
	if !inside(dir, base) && (w.root == "" || !inside(w.root, base)) {
		return problem("%s extends %s, which is outside of the project's folder: copy it into the project", filepath.ToSlash(short), filepath.ToSlash(base))
	}
	if at, err := os.Stat(base); err != nil || at.IsDir() {
		base += ".json"
	}
	return checkConfig(dir, w, base, seen)
}

// ownPackage refuses a project in which esbuild would obey a package.json of a folder above, and make other code of the same
// sources elsewhere: the nearest one counts, and the nearest one with replacements for browsers.
func ownPackage(dir string) error {
	found, replaces := manifest(dir)
	for at := dir; at != filepath.Dir(at); {
		at = filepath.Dir(at)
		name := filepath.ToSlash(filepath.Join(at, "package.json"))
		above, browser := manifest(at)
		if above && !found {
			return problem("%s is outside of the project's folder and would affect the build: give the project a package.json of its own; {} is enough", name)
		}
		if browser && !replaces {
			return problem(`%s is outside of the project's folder, and its "browser" field would affect the build: add "browser": {} to the project's package.json`, name)
		}
	}
	return nil
}

// manifest reports whether a folder has a package.json, and whether that replaces modules for browsers.
func manifest(dir string) (found, replaces bool) {
	raw, err := os.ReadFile(filepath.Join(dir, "package.json"))
	if err != nil {
		return false, false
	}
	var m struct {
		Browser any `json:"browser"`
	}
	if text, err := textfile.Text(raw); err != nil || json.Unmarshal(jsonc.ToJSON(text), &m) != nil {
		return true, false // esbuild says what is wrong
	}
	_, replaces = m.Browser.(map[string]any)
	return true, replaces
}
