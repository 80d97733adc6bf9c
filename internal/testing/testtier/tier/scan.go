package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/build"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
)

// test names a test function or a subtest.
type test struct{ pkg, name string }

func (t test) String() string { return t.pkg + " " + t.name }

// marks are the functions of testtier that put a test into a tier.
var marks = map[tier][]string{long: {"testtier.Long", "testtier.Asked"}, release: {"testtier.Release"}}

// ownTags are the build tags that the scripts in .ci test with.
var ownTags = []string{"aot", "ego", "race", "sqlite3_dotlk"}

var testName = regexp.MustCompile(`^Test($|[^a-z])`)

// scan returns the test functions of the module in dir. All are in the short tier, where they run or skip themselves. A test is also in
// another tier if it reaches the mark of that tier, directly or through functions of its package.
func scan(dir string) (map[tier][]test, error) {
	list := exec.Command("go", "list", "-json=ImportPath,Dir,TestGoFiles,XTestGoFiles,IgnoredGoFiles", "./...")
	list.Dir, list.Stderr = dir, os.Stderr
	raw, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	tiers := map[tier][]test{}
	for packages := json.NewDecoder(bytes.NewReader(raw)); packages.More(); {
		var p struct {
			ImportPath, Dir                           string
			TestGoFiles, XTestGoFiles, IgnoredGoFiles []string
		}
		if err := packages.Decode(&p); err != nil {
			return nil, err
		}
		if err := checkIgnored(p.Dir, p.IgnoredGoFiles); err != nil {
			return nil, err
		}
		names, uses, err := parse(p.Dir, slices.Concat(p.TestGoFiles, p.XTestGoFiles))
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			tiers[short] = append(tiers[short], test{p.ImportPath, name})
			reached := map[string]bool{}
			uses.visit(name, reached)
			for t, functions := range marks {
				if slices.ContainsFunc(functions, func(f string) bool { return reached[f] }) {
					tiers[t] = append(tiers[t], test{p.ImportPath, name})
				}
			}
		}
	}
	return tiers, nil
}

// checkIgnored refuses tests behind a build tag that nothing sets. Tests for other systems are fine.
func checkIgnored(dir string, files []string) error {
	for _, file := range files {
		compiled := false
		for _, system := range []string{"linux", "darwin", "windows"} {
			for _, arch := range []string{"amd64", "arm64"} {
				c := build.Default
				c.GOOS, c.GOARCH, c.BuildTags = system, arch, ownTags
				match, err := c.MatchFile(dir, file)
				if err != nil {
					return err
				}
				compiled = compiled || match
			}
		}
		if compiled {
			continue
		}
		names, _, err := parse(dir, []string{file})
		if err != nil {
			return err
		}
		if len(names) > 0 {
			return fmt.Errorf("%s: %s is in no tier, because no run has its build tags", filepath.Join(dir, file), names[0])
		}
	}
	return nil
}

// graph has the names that each function mentions. A method is ".name". Types are ignored, so a test may seem to reach more than it does.
// Such a test runs in two tiers.
type graph map[string][]string

func (g graph) visit(name string, reached map[string]bool) {
	if reached[name] {
		return
	}
	reached[name] = true
	for _, next := range g[name] {
		g.visit(next, reached)
	}
}

func parse(dir string, files []string) (tests []string, uses graph, err error) {
	uses = graph{}
	for _, file := range files {
		parsed, err := parser.ParseFile(token.NewFileSet(), filepath.Join(dir, file), nil, parser.SkipObjectResolution)
		if err != nil {
			return nil, nil, err
		}
		for _, decl := range parsed.Decls {
			f, ok := decl.(*ast.FuncDecl)
			if !ok || f.Body == nil {
				continue
			}
			name := f.Name.Name
			if f.Recv != nil {
				name = "." + name
			}
			if testName.MatchString(name) && name != "TestMain" {
				tests = append(tests, name)
			}
			uses[name] = append(uses[name], mentions(f.Body)...)
		}
	}
	return tests, uses, nil
}

func mentions(node ast.Node) (names []string) {
	ast.Inspect(node, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.Ident:
			names = append(names, n.Name)
		case *ast.SelectorExpr:
			if x, ok := n.X.(*ast.Ident); ok && x.Name == "testtier" {
				names = append(names, "testtier."+n.Sel.Name)
			} else {
				names = append(append(names, "."+n.Sel.Name), mentions(n.X)...)
			}
			return false
		}
		return true
	})
	return names
}
