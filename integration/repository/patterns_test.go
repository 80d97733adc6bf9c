package repository

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/testing/harness"
)

// isProduct reports whether users run a package's code, unlike that of tests, examples and the tools of a build.
func isProduct(dir string) bool {
	top, _, _ := strings.Cut(dir, "/")
	isTool := slices.Contains([]string{"integration", "examples"}, top) || dir == "deploy/inventory" || strings.HasSuffix(dir, "/generate")
	isForTests := strings.HasPrefix(dir, "internal/testing/") || (strings.HasSuffix(dir, "test") && !strings.HasSuffix(dir, "attest"))
	return !isTool && !isForTests
}

// isCallOf reports whether a call is one of a package's functions whose name begins with prefix.
func isCallOf(call *ast.CallExpr, pkg, prefix string) bool {
	function, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return false
	}
	from, ok := function.X.(*ast.Ident)
	return ok && from.Name == pkg && strings.HasPrefix(function.Sel.Name, prefix)
}

// callsBeforeMain returns the calls in a file's variable declarations and init functions. It does not follow them.
func callsBeforeMain(file *ast.File) (calls []*ast.CallExpr) {
	var visit func(ast.Node) bool
	visit = func(node ast.Node) bool {
		switch n := node.(type) {
		case *ast.FuncDecl:
			return n.Name.Name == "init" && n.Recv == nil
		case *ast.FuncLit:
			return false
		case *ast.CallExpr:
			calls = append(calls, n)
			if literal, ok := n.Fun.(*ast.FuncLit); ok {
				ast.Inspect(literal.Body, visit)
			}
		}
		return true
	}
	ast.Inspect(file, visit)
	return calls
}

// evaluatePattern joins the literals and the package's constants in an expression. Any other operand counts as a letter.
func evaluatePattern(expr ast.Expr, constants map[string]ast.Expr) string {
	switch e := expr.(type) {
	case *ast.BasicLit:
		text, _ := strconv.Unquote(e.Value)
		return text
	case *ast.BinaryExpr:
		return evaluatePattern(e.X, constants) + evaluatePattern(e.Y, constants)
	case *ast.Ident:
		return evaluatePattern(constants[e.Name], constants)
	}
	return "x"
}

// findPatternFaults returns the eager and the malformed patterns in the files of one package, and counts the lazy ones.
func findPatternFaults(fset *token.FileSet, files []*ast.File) (faults []string, lazy int) {
	constants := map[string]ast.Expr{}
	var calls []*ast.CallExpr
	for _, file := range files {
		calls = append(calls, callsBeforeMain(file)...)
		for _, decl := range file.Decls {
			if group, ok := decl.(*ast.GenDecl); ok && group.Tok == token.CONST {
				for _, spec := range group.Specs {
					if constant := spec.(*ast.ValueSpec); len(constant.Values) > 0 {
						constants[constant.Names[0].Name] = constant.Values[0]
					}
				}
			}
		}
	}
	for _, call := range calls {
		at := fset.Position(call.Pos()).String()
		switch {
		case isCallOf(call, "regexp", "MustCompile"), isCallOf(call, "regexp", "Compile"):
			faults = append(faults, at+" compiles a pattern before main; use lazyregexp.New")
		case isCallOf(call, "lazyregexp", "New"):
			lazy++
			if _, err := regexp.Compile(evaluatePattern(call.Args[0], constants)); err != nil {
				faults = append(faults, at+": "+err.Error())
			}
		}
	}
	return faults, lazy
}

func TestNoPatternIsCompiledBeforeMain(t *testing.T) {
	t.Parallel()
	packages, err := repo.ReadPackages(harness.Checkout())
	if err != nil {
		t.Fatal(err)
	}
	checked := 0
	for _, p := range packages {
		hasPatterns := slices.Contains(p.Imports, "regexp") || slices.Contains(p.Imports, repo.Module+"/internal/lazyregexp")
		if !hasPatterns || !isProduct(p.Path) {
			continue
		}
		fset := token.NewFileSet()
		faults, lazy := findPatternFaults(fset, parsePackage(t, fset, p.Path))
		for _, fault := range faults {
			t.Error(fault)
		}
		checked += lazy
	}
	if checked == 0 {
		t.Error("found no lazy pattern")
	}
}

// parsePackage parses the files of a package, without its tests.
func parsePackage(t *testing.T, fset *token.FileSet, dir string) (files []*ast.File) {
	t.Helper()
	names, err := filepath.Glob(harness.Checkout(dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(fset, name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}
	return files
}

func TestPatternCheckerFindsEachFault(t *testing.T) {
	t.Parallel()
	for code, want := range map[string]int{
		`var a = regexp.MustCompile("a")`:                              1,
		`var a = []rule{{regexp.MustCompile("a")}}`:                    1,
		`var a = func() any { return regexp.MustCompile("a") }()`:      1,
		`func init() { a, _ = regexp.Compile("a") }`:                   1,
		`const c = "("; var a = lazyregexp.New("a" + c)`:               1,
		`const c = "("; var a = lazyregexp.New(c + "a)")`:              0,
		`var a = sync.OnceValue(func() { regexp.MustCompile("a") })`:   0,
		`func find() bool { return regexp.MustCompile("a").Match(b) }`: 0,
	} {
		fset := token.NewFileSet()
		file, err := parser.ParseFile(fset, "p.go", "package p; "+code, 0)
		if err != nil {
			t.Fatal(err)
		}
		if faults, _ := findPatternFaults(fset, []*ast.File{file}); len(faults) != want {
			t.Errorf("%s: got the faults %q, want %d", code, faults, want)
		}
	}
}
