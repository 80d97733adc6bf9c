package repository

import (
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
)

// The TypeScript compiler accepts import cycles, and so does the linter without a further plug-in. Imports of types count here too.
func TestClientInTypeScriptHasNoImportCycle(t *testing.T) {
	t.Parallel()
	relativeImport := regexp.MustCompile(`(?:from |import |import\()['"](\.[^'"]*)\.js['"]`)
	checkNoImportCycle(t, repo.TypeScriptClient+"/src", ".ts", func(file, source string) []string {
		var imported []string
		for _, match := range relativeImport.FindAllStringSubmatch(source, -1) {
			imported = append(imported, path.Join(path.Dir(file), match[1]+".ts"))
		}
		return imported
	})
}

// Python accepts import cycles too. This test also counts imports inside functions, and calls of __import__.
func TestSDKInPythonHasNoImportCycle(t *testing.T) {
	t.Parallel()
	importFromModule := regexp.MustCompile(`(?:from \.|from claviger\.|import claviger\.|__import__\("claviger\.)(\w+)`)
	importFromPackage := regexp.MustCompile(`from (?:\.|claviger) import (.+)`)
	checkNoImportCycle(t, "../../deploy/python/lib/claviger", ".py", func(_, source string) []string {
		var imported []string
		for _, match := range importFromModule.FindAllStringSubmatch(source, -1) {
			imported = append(imported, match[1]+".py")
		}
		for _, match := range importFromPackage.FindAllStringSubmatch(source, -1) {
			for name := range strings.SplitSeq(match[1], ", ") {
				imported = append(imported, name+".py") // a name that is not a module imports nothing further
			}
		}
		return imported
	})
}

// checkNoImportCycle fails the test if the files with this extension below dir import each other in a cycle. importsOf returns the
// files that one file imports. All file names are relative to dir.
func checkNoImportCycle(t *testing.T, dir, extension string, importsOf func(file, source string) []string) {
	t.Helper()
	root := os.DirFS(dir)
	imports := map[string][]string{}
	found := 0
	err := fs.WalkDir(root, ".", func(file string, _ fs.DirEntry, err error) error {
		if err != nil || path.Ext(file) != extension {
			return err
		}
		source, err := fs.ReadFile(root, file)
		imports[file] = importsOf(file, string(source))
		found += len(imports[file])
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if found == 0 {
		t.Fatalf("found no imports in %s", dir)
	}

	checked := map[string]bool{}
	var visit func(file string, importers []string)
	visit = func(file string, importers []string) {
		if start := slices.Index(importers, file); start >= 0 {
			t.Fatalf("import cycle in %s: %s -> %s", dir, strings.Join(importers[start:], " -> "), file)
		}
		if checked[file] {
			return
		}
		for _, imported := range imports[file] {
			visit(imported, append(importers, file))
		}
		checked[file] = true
	}
	for _, file := range slices.Sorted(maps.Keys(imports)) {
		visit(file, nil)
	}
}
