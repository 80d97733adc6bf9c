//go:build linux

package inputstest

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/internal/testing/harness"
)

const module = "github.com/claviger/claviger"

// nameSet holds names as the page of the host's inputs spells them.
type nameSet map[string]bool

// goList returns the lines that 'go list' prints.
func goList(t *testing.T, args ...string) []string {
	t.Helper()
	list := exec.CommandContext(t.Context(), "go", append([]string{"list"}, args...)...)
	list.Dir, list.Stderr = harness.Checkout(), os.Stderr
	out, err := list.Output()
	if err != nil {
		t.Fatalf("go list %s: %v", args, err)
	}
	return strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' })
}

// scanner remembers the inputs of each package.
type scanner map[string]nameSet

// scanLinked returns the inputs of some packages and of all that they link, except the standard library.
func (s scanner) scanLinked(t *testing.T, packages []string) nameSet {
	t.Helper()
	found := nameSet{}
	args := []string{"-deps", "-f", "{{if not .Standard}}{{.ImportPath}} {{.Dir}}{{end}}"}
	for _, line := range goList(t, append(args, packages...)...) {
		path, dir, _ := strings.Cut(line, " ")
		if s[path] == nil {
			s[path] = scanPackage(t, path, dir)
		}
		maps.Copy(found, s[path])
	}
	return found
}

// scanPackage returns the inputs in a package's source, under all build tags. Of a dependency, it returns only the variables.
func scanPackage(t *testing.T, path, dir string) nameSet {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	ours := strings.HasPrefix(path, module)
	var files []*ast.File
	for _, name := range names {
		source, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		readsVariables := bytes.Contains(source, []byte("Getenv")) || bytes.Contains(source, []byte("LookupEnv"))
		skipped := strings.HasSuffix(name, "_test.go") || bytes.Contains(source, []byte("//go:build ignore"))
		if skipped || (!ours && !readsVariables) {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, source, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}
	return scanFiles(files, ours)
}

var (
	ownVariable = regexp.MustCompile(`^CLAVIGER_[A-Z0-9_]*[A-Z0-9]$`)
	anyVariable = regexp.MustCompile(`^([A-Z][A-Z0-9_]*[A-Z0-9]|[a-z]+_proxy)$`)
)

// scanFiles finds variables, flags such as "--name", and types with keys in YAML such as "package.Type".
func scanFiles(files []*ast.File, ours bool) nameSet {
	found := nameSet{}
	constants := stringConstants(files)
	for _, file := range files {
		computesName := false
		for node := range ast.Preorder(file) {
			switch node := node.(type) {
			case *ast.CallExpr:
				if len(node.Args) == 1 && readsVariable(node) {
					name, known := stringValue(node.Args[0], constants)
					found[name] = true
					computesName = computesName || !known
				}
				if argument := flagName(node); argument != nil && ours {
					name, known := stringValue(argument, constants)
					if !known {
						name = "<" + types.ExprString(argument) + ">" // no page has this, so the test fails
					}
					found["--"+name] = true
				}
			case *ast.TypeSpec:
				if ours && slices.ContainsFunc(stringLiterals(node), func(s string) bool { return strings.Contains(s, `yaml:"`) }) {
					found[file.Name.Name+"."+node.Name.Name] = true
				}
			}
		}
		// If a file computes a variable's name, everything in it that looks like one counts.
		for _, text := range stringLiterals(file) {
			if ownVariable.MatchString(text) || (computesName && anyVariable.MatchString(text)) {
				found[text] = true
			}
		}
	}
	delete(found, "")
	return found
}

func readsVariable(call *ast.CallExpr) bool {
	name, _ := call.Fun.(*ast.Ident)
	if selector, ok := call.Fun.(*ast.SelectorExpr); ok {
		name = selector.Sel
	}
	return name != nil && (strings.EqualFold(name.Name, "Getenv") || strings.EqualFold(name.Name, "LookupEnv"))
}

// flagName returns the argument with the flag's name, if a call has the name and arity of a method of pflag that defines a flag.
func flagName(call *ast.CallExpr) ast.Expr {
	selector, ok := call.Fun.(*ast.SelectorExpr)
	if !ok || len(call.Args) < 3 {
		return nil
	}
	method, ok := reflect.TypeFor[*pflag.FlagSet]().MethodByName(selector.Sel.Name)
	if !ok || method.Type.NumIn()-1 != len(call.Args) || strings.HasPrefix(method.Name, "Set") {
		return nil
	}
	if strings.Contains(method.Name, "Var") {
		return call.Args[1]
	}
	return call.Args[0]
}

func stringConstants(files []*ast.File) map[string]string {
	constants := map[string]string{}
	for _, file := range files {
		for node := range ast.Preorder(file) {
			declaration, ok := node.(*ast.GenDecl)
			if !ok || declaration.Tok != token.CONST {
				continue
			}
			for _, spec := range declaration.Specs {
				spec := spec.(*ast.ValueSpec)
				for i, value := range spec.Values {
					if text, known := stringValue(value, nil); known {
						constants[spec.Names[i].Name] = text
					}
				}
			}
		}
	}
	return constants
}

func stringValue(node ast.Node, constants map[string]string) (text string, known bool) {
	switch node := node.(type) {
	case *ast.Ident:
		text, known = constants[node.Name]
	case *ast.BasicLit:
		var err error
		text, err = strconv.Unquote(node.Value)
		known = err == nil
	}
	return text, known
}

func stringLiterals(root ast.Node) (texts []string) {
	for node := range ast.Preorder(root) {
		if text, known := stringValue(node, nil); known {
			texts = append(texts, text)
		}
	}
	return texts
}

// addKeys adds the keys of a file's type to keys, as in "listen.api", and the names of all types that it contains to visited.
func addKeys(keys, visited nameSet, typ reflect.Type, tag, prefix string) {
	for typ.Kind() == reflect.Pointer || typ.Kind() == reflect.Slice {
		typ = typ.Elem()
	}
	visited[typ.String()] = true
	before := len(keys)
	for i := 0; typ.Kind() == reflect.Struct && i < typ.NumField(); i++ {
		field := typ.Field(i)
		name, option, _ := strings.Cut(field.Tag.Get(tag), ",")
		switch {
		case option == "inline":
			addKeys(keys, visited, field.Type, tag, prefix)
		case name == "" && field.IsExported():
			addKeys(keys, visited, field.Type, tag, prefix+strings.ToLower(field.Name)+".")
		case name != "-" && field.IsExported():
			addKeys(keys, visited, field.Type, tag, prefix+name+".")
		}
	}
	if len(keys) == before {
		keys[strings.TrimSuffix(prefix, ".")] = true
	}
}
