package compose

import (
	"fmt"
	"path"
	"path/filepath"
	"slices"
)

// checkForIgnoredFiles keeps the files that Git ignores out of a production image. Developers keep passwords and dumps in such
// files, and nobody reviews them.
func (p *Project) checkForIgnoredFiles(copied *tree, source, where string) {
	if p.report.isPublic(where, source) {
		return
	}
	ignored, err := p.copies.listIgnored(copied)
	if err != nil {
		problem := fmt.Sprintf("%s may have files that Git ignores (it cannot be checked: %v)", source, err)
		p.report.exposed(where, source, problem, "make 'git status' work in this folder")
		return
	}
	public := map[string]bool{}
	for _, entry := range p.report.public {
		public[path.Clean(entry)] = true
	}
	isExposed := func(file string) bool { return isListedOrBelow(file, ignored) && !isListedOrBelow(file, public) }
	for _, name := range copied.summarize(isExposed) {
		problem := fmt.Sprintf("the copy of %s has %s, which Git ignores", source, name)
		p.report.exposed(where, name, problem, "remove it, mount only what the service needs, use a secret")
	}
}

// listIgnored returns the files and folders of a copy that Git ignores.
func (c *copies) listIgnored(t *tree) (map[string]bool, error) {
	selections := map[string]string{t.source: "."} // by the folder in which Git runs
	if !t.entries[0].mode.IsDir() {
		selections = map[string]string{filepath.Dir(t.source): filepath.Base(t.source)}
	}
	return listIgnored(c.dir, selections, t.source, t.omitted)
}

// listIgnored returns what Git ignores among the selections, relative to root. Git does not look into a submodule or another nested
// repository, so each of them is asked too. They are found among names, which are entries of the folder source.
func listIgnored(root string, selections map[string]string, source string, names []string) (map[string]bool, error) {
	for _, name := range names {
		if filepath.Base(name) == ".git" {
			selections[filepath.Join(source, filepath.Dir(name))] = "."
		}
	}
	ignored := map[string]bool{}
	for _, folder := range sortedKeys(selections) {
		dir := filepath.Join(root, folder)
		if !isInGitCheckout(dir) {
			continue
		}
		files, err := listGitFiles(dir, selections[folder], "--others", "--ignored", "--exclude-standard")
		if err != nil {
			return nil, err
		}
		for file := range files {
			ignored[path.Join(filepath.ToSlash(folder), file)] = true
		}
	}
	return ignored, nil
}

// IgnoredFiles returns those entries of a folder that Git ignores. names has all entries, with slashes.
func IgnoredFiles(dir string, names []string) ([]string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	dir, err = filepath.EvalSymlinks(dir)
	if err != nil {
		return nil, err
	}
	ignored, err := listIgnored(dir, map[string]string{".": "."}, ".", names)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !isListedOrBelow(name, ignored) }), nil
}

// isListedOrBelow reports whether a set has a relative path, or one of the folders in that path.
func isListedOrBelow(name string, set map[string]bool) bool {
	for ; name != "."; name = path.Dir(name) {
		if set[name] {
			return true
		}
	}
	return false
}

// summarize returns the regular files that match. A folder stands for its files if all of them match.
func (t *tree) summarize(matches func(file string) bool) (names []string) {
	files := t.regularFiles()
	hasOtherFile := map[string]bool{}
	for _, file := range slices.DeleteFunc(slices.Clone(files), matches) {
		for name := file; name != "."; name = path.Dir(name) {
			hasOtherFile[path.Dir(name)] = true
		}
	}
	for _, name := range files {
		if !matches(name) {
			continue
		}
		for name != filepath.ToSlash(t.source) && path.Dir(name) != "." && !hasOtherFile[path.Dir(name)] {
			name = path.Dir(name)
		}
		names = append(names, name)
	}
	return slices.Compact(names)
}
