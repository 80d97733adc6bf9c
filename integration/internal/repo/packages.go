package repo

import (
	"cmp"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Package has the facts about one package that the import rules need.
type Package struct {
	Path       string   // relative to the module
	Imports    []string // full import paths
	ClockReads []string // positions that read the clock
}

// ReadPackages parses all files below root except tests, whatever their build tags, and returns the packages in the order of their paths.
func ReadPackages(root string) ([]Package, error) {
	packages := map[string]*Package{}
	fset := token.NewFileSet()
	err := filepath.WalkDir(root, func(file string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, file)
		if err != nil {
			return err
		}
		rel = filepath.ToSlash(rel)
		base := path.Base(rel)
		if d.IsDir() {
			if rel != "." && (base == "testdata" || base == "node_modules" || base == "mkosi.tools" || strings.HasPrefix(base, ".") || strings.HasPrefix(base, "_") || isNestedModule(file)) {
				return filepath.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(base, ".go") || strings.HasSuffix(base, "_test.go") {
			return nil
		}
		return addFile(fset, packages, rel, file)
	})
	var out []Package
	for _, p := range packages {
		out = append(out, *p)
	}
	slices.SortFunc(out, func(a, b Package) int { return cmp.Compare(a.Path, b.Path) })
	return out, err
}

func isNestedModule(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "go.mod"))
	return err == nil
}

func addFile(fset *token.FileSet, packages map[string]*Package, rel, file string) error {
	parsed, err := parser.ParseFile(fset, file, nil, 0)
	if err != nil {
		return err
	}
	dir := path.Dir(rel)
	if packages[dir] == nil {
		packages[dir] = &Package{Path: dir}
	}
	p := packages[dir]
	for _, spec := range parsed.Imports {
		imp, err := strconv.Unquote(spec.Path.Value)
		if err != nil {
			return err
		}
		p.Imports = append(p.Imports, imp)
	}
	p.ClockReads = append(p.ClockReads, ClockReads(fset, parsed)...)
	return nil
}

// ClockReads returns the positions in file that call or mention time.Now and the functions that call it.
// A renamed import is followed; a dot import of time counts as a read, because what it hides cannot be told.
func ClockReads(fset *token.FileSet, file *ast.File) []string {
	name := ""
	for _, spec := range file.Imports {
		if spec.Path.Value != `"time"` {
			continue
		}
		name = "time"
		if spec.Name != nil {
			name = spec.Name.Name
		}
	}
	var at []string
	if name == "." {
		at = append(at, fset.Position(file.Pos()).String())
	}
	ast.Inspect(file, func(n ast.Node) bool {
		sel, ok := n.(*ast.SelectorExpr)
		if !ok {
			return true
		}
		if x, ok := sel.X.(*ast.Ident); ok && name != "" && x.Name == name {
			switch sel.Sel.Name {
			case "Now", "Since", "Until", "After", "AfterFunc", "Tick", "NewTimer", "NewTicker", "Sleep":
				at = append(at, fset.Position(sel.Pos()).String())
			}
		}
		return true
	})
	return at
}
