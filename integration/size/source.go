package main

import (
	"go/ast"
	"go/parser"
	"go/scanner"
	"go/token"
	"io/fs"
	"path"
	"slices"
	"strings"
)

// source is a Go file of the product.
type source struct {
	tokens    map[int]int // the number of tokens that begin on each code line, by line number
	functions []lineRange
}

type lineRange struct{ first, last int }

// outsideProduct reports whether a folder has examples, downloads, or code that only tests use.
func outsideProduct(folder string) bool {
	name := path.Base(folder)
	return folder == "examples" || folder == "integration" || folder != "." && name[0] == '.' ||
		strings.HasSuffix(name, "test") && !strings.HasSuffix(name, "attest") && name != "test" ||
		slices.Contains([]string{"testdata", "testtier", "egoguest", "node_modules", "mkosi.tools"}, name) ||
		strings.HasSuffix(folder, "spiffe/peer")
}

// readSources returns the files of the product by their paths.
func readSources(root fs.FS) (map[string]*source, error) {
	files := map[string]*source{}
	return files, fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && outsideProduct(name):
			return fs.SkipDir
		case !entry.Type().IsRegular() || !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go"):
			return nil
		}
		text, err := fs.ReadFile(root, name)
		if err != nil {
			return err
		}
		positions := token.NewFileSet()
		syntax, err := parser.ParseFile(positions, name, text, parser.ParseComments|parser.SkipObjectResolution)
		if err == nil && !ast.IsGenerated(syntax) {
			files[name] = newSource(positions.File(syntax.Pos()), syntax, text)
		}
		return err
	})
}

func newSource(file *token.File, syntax *ast.File, text []byte) *source {
	s := &source{tokens: map[int]int{}}
	afterImports := syntax.Name.End()
	for _, declaration := range syntax.Decls {
		if group, ok := declaration.(*ast.GenDecl); ok && group.Tok == token.IMPORT {
			afterImports = group.End()
		}
		if function, ok := declaration.(*ast.FuncDecl); ok {
			s.functions = append(s.functions, lineRange{file.Line(function.Pos()), file.Line(function.End())})
		}
	}
	var tokens scanner.Scanner
	tokens.Init(file, text, nil, 0)
	for {
		at, kind, literal := tokens.Scan()
		if kind == token.EOF {
			return s
		}
		if at < afterImports || kind == token.SEMICOLON {
			continue
		}
		first := file.Line(at)
		s.tokens[first]++
		for line := first + 1; line <= first+strings.Count(literal, "\n"); line++ {
			s.tokens[line] = 0 // the rest of a raw string is code too
		}
	}
}

// sizeWithout returns the size of the code outside the omitted ranges.
func (s *source) sizeWithout(omitted []lineRange) size {
	var total size
	for line, tokens := range s.tokens {
		isOmitted := slices.ContainsFunc(omitted, func(r lineRange) bool { return r.first <= line && line <= r.last })
		if !isOmitted {
			total = total.plus(size{lines: 1, tokens: tokens})
		}
	}
	return total
}
