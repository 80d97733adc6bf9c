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

// maxConfigSize is the size, in bytes, of the largest configuration file that is read.
const maxConfigSize = 1 << 20

// findTSConfig returns the path of the project's tsconfig.json, or "" if there is none. It fails if that file extends one outside
// the project and its workspace.
func findTSConfig(dir string, w workspace) (string, error) {
	name := filepath.Join(dir, "tsconfig.json")
	if _, err := os.Stat(name); errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return name, checkTSConfig(dir, w, name, map[string]bool{})
}

// checkTSConfig checks the files that a tsconfig.json extends. It leaves the validation of everything else to esbuild.
func checkTSConfig(dir string, w workspace, name string, seen map[string]bool) error {
	if seen[name] {
		return nil
	}
	seen[name] = true
	info, err := os.Stat(name)
	if err != nil || info.Size() > maxConfigSize {
		return err // nil for a file that is too large, which is left to esbuild
	}
	raw, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	relName, _ := filepath.Rel(dir, name) // cannot fail, because both paths are absolute
	text, err := textfile.Text(raw)
	if err != nil {
		return sourceErrorf("%s: %v", filepath.ToSlash(relName), err)
	}
	var config struct {
		Extends any `json:"extends"`
	}
	if json.Unmarshal(jsonc.ToJSON(text), &config) != nil {
		return nil // esbuild reports the syntax error with its position
	}
	bases, isList := config.Extends.([]any)
	if !isList {
		bases = []any{config.Extends}
	}
	for _, e := range bases {
		base, _ := e.(string)
		if err := checkExtends(dir, w, name, base, seen); err != nil {
			return err
		}
	}
	return nil
}

// checkExtends checks base, which is one value of "extends" in the file at configPath. The value is either a path or a package.
func checkExtends(dir string, w workspace, configPath, base string, seen map[string]bool) error {
	relName, _ := filepath.Rel(dir, configPath)
	switch {
	case base == "":
		return nil
	case !filepath.IsAbs(base) && !strings.HasPrefix(base, "."): // a package
		if pkg := packageName(base); !w.isInstalled(dir, pkg) {
			return sourceErrorf("%s extends %s, which is not installed: run 'npm install' in %s", filepath.ToSlash(relName), base, dir)
		}
		return nil
	}
	if !filepath.IsAbs(base) {
		base = filepath.Join(filepath.Dir(configPath), filepath.FromSlash(base))
	}
	inWorkspace := w.root != "" && isInside(w.root, base)
	if !isInside(dir, base) && !inWorkspace {
		return sourceErrorf("%s extends %s, which is outside of the project's folder: copy it into the project", filepath.ToSlash(relName), filepath.ToSlash(base))
	}
	if info, err := os.Stat(base); err != nil || info.IsDir() {
		base += ".json" // the extension may be omitted
	}
	return checkTSConfig(dir, w, base, seen)
}

// checkAncestorPackages refuses a project whose build would depend on a package.json in a parent folder, because the same sources
// would then produce different code elsewhere. esbuild uses the nearest package.json, and also the nearest one that has a "browser"
// map.
func checkAncestorPackages(dir string) error {
	hasOwn, hasOwnBrowser := inspectPackageJSON(dir)
	for ancestor := dir; ancestor != filepath.Dir(ancestor); {
		ancestor = filepath.Dir(ancestor)
		name := filepath.ToSlash(filepath.Join(ancestor, "package.json"))
		exists, hasBrowser := inspectPackageJSON(ancestor)
		if exists && !hasOwn {
			return sourceErrorf("%s is outside of the project's folder and would affect the build: give the project a package.json of its own; {} is enough", name)
		}
		if hasBrowser && !hasOwnBrowser {
			return sourceErrorf(`%s is outside of the project's folder, and its "browser" field would affect the build: add "browser": {} to the project's package.json`, name)
		}
	}
	return nil
}

// inspectPackageJSON reports whether a folder has a package.json, and whether that has a "browser" map, which replaces modules.
func inspectPackageJSON(dir string) (found, hasBrowser bool) {
	raw, err := os.ReadFile(filepath.Join(dir, "package.json"))
	if err != nil {
		return false, false
	}
	var m struct {
		Browser any `json:"browser"`
	}
	text, err := textfile.Text(raw)
	if err != nil || json.Unmarshal(jsonc.ToJSON(text), &m) != nil {
		return true, false // esbuild reports the error
	}
	_, hasBrowser = m.Browser.(map[string]any)
	return true, hasBrowser
}
