package main

import (
	"bytes"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
)

// helpers are the functions of wasm2go that may reach the memory in any way. They were reviewed with aot.Translator.
var helpers = []string{
	"load16", "load32", "load64", "store16", "store32", "store64", "memory_copy", "memory_fill", "memory_init", "memory_grow",
	"Slice", "Grow", "Xmemory",
}

// guarded are all names that lead to the memory or to its marks.
var guarded = append([]string{"mem", "memory", "wasmMemory", "unsafe", "reflect", "Written", "markAt", "markSize"}, helpers...)

// destinations says for each helper that writes which argument is the address. The last argument of a bulk operation is the size.
var destinations = map[string]int{"store16": 1, "store32": 1, "store64": 1, "memory_copy": 1, "memory_fill": 1, "memory_init": 2}

// marker copies the translated code, and puts a mark before each write.
type marker struct {
	source []byte
	file   *token.File
	out    bytes.Buffer
	copied int                 // bytes of source
	known  map[*ast.Ident]bool // guarded names in a form that only reads, or that has its mark
}

// markWrites returns code in which each write to the memory sets its marks in Module.Written first. It fails at any use of the
// memory that it does not know, because a write without a mark would stay for the next call.
func markWrites(source []byte) ([]byte, error) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, codeFile, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	m := &marker{source: source, file: files.File(file.Pos()), known: map[*ast.Ident]bool{}}
	ast.Inspect(file, func(node ast.Node) bool {
		if name, ok := node.(*ast.Ident); ok && err == nil && !m.known[name] && slices.Contains(guarded, name.Name) {
			err = fmt.Errorf("%s: the translation uses %s in an unknown way, which may write without a mark", files.Position(name.Pos()), name)
		}
		return m.visit(node)
	})
	if err != nil {
		return nil, err
	}
	return append(m.out.Bytes(), source[m.copied:]...), nil
}

// visit accepts the known forms, and reports whether the node's children need a check. It sees a node before its children.
func (m *marker) visit(node ast.Node) bool {
	switch node := node.(type) {
	case *ast.FuncDecl:
		return !slices.Contains(helpers, node.Name.Name)
	case *ast.TypeSpec:
		if fields, ok := node.Type.(*ast.StructType); ok && node.Name.Name == "Module" {
			m.replace(fields.Fields.Closing, fields.Fields.Closing, "Written Marks\n")
		}
		return !slices.Contains([]string{"Module", "Memory", "wasmMemory"}, node.Name.Name)
	case *ast.CallExpr:
		m.acceptReads(node)
	case *ast.ExprStmt:
		if call, ok := node.X.(*ast.CallExpr); ok {
			m.markCall(call)
		}
	case *ast.AssignStmt:
		if len(node.Lhs) == 1 && (node.Tok == token.ASSIGN || node.Tok == token.DEFINE) {
			m.markAssignment(node)
		}
	}
	return true
}

// acceptReads accepts loads, the memory's size, and single bytes as arguments.
func (m *marker) acceptReads(call *ast.CallExpr) {
	if f, ok := call.Fun.(*ast.Ident); ok && slices.Contains([]string{"load16", "load32", "load64", "len"}, f.Name) {
		m.known[f] = m.acceptMemory(call.Args[0])
	}
	for _, arg := range call.Args {
		if element, ok := arg.(*ast.IndexExpr); ok {
			m.acceptMemory(element.X)
		}
	}
}

func (m *marker) markCall(call *ast.CallExpr) {
	f, ok := call.Fun.(*ast.Ident)
	if !ok || destinations[f.Name] == 0 || !m.acceptMemory(call.Args[0]) {
		return
	}
	m.known[f] = true
	at, size := call.Args[destinations[f.Name]], call.Args[len(call.Args)-1]
	if f.Name[0] == 's' {
		m.markStore(call, at)
		return
	}
	m.replace(call.Pos(), call.End(), fmt.Sprintf("{ markAt, markSize := %s, %s; m.Written.Add(uint64(markAt), uint64(markSize)); %smarkAt%smarkSize) }",
		m.text(at.Pos(), at.End()), m.text(size.Pos(), size.End()), m.text(call.Pos(), at.Pos()), m.text(at.End(), size.Pos())))
}

// markAssignment marks the store of a byte. It also accepts a function's own view of the memory, and the first memory of a module.
func (m *marker) markAssignment(s *ast.AssignStmt) {
	if element, ok := s.Lhs[0].(*ast.IndexExpr); ok && m.acceptMemory(element.X) {
		m.markStore(s, element.Index)
		return
	}
	left, right := m.text(s.Lhs[0].Pos(), s.Lhs[0].End()), s.Rhs[0]
	if (left == "mem" && m.acceptMemory(right)) || (left == "m.memory" && bytes.HasPrefix(m.source[m.file.Offset(right.Pos()):], []byte("make([]byte, "))) {
		m.acceptMemory(s.Lhs[0])
	}
}

// markStore marks the block of a store's first byte. The mark is no call, because Go hardly inlines into large functions.
func (m *marker) markStore(store ast.Node, at ast.Expr) {
	m.replace(store.Pos(), store.End(), fmt.Sprintf("{ markAt := %s; m.Written[uint16(markAt>>BlockBits)] = 1; %smarkAt%s }",
		m.text(at.Pos(), at.End()), m.text(store.Pos(), at.Pos()), m.text(at.End(), store.End())))
}

// acceptMemory reports whether an expression is the whole memory, and accepts this use of it.
func (m *marker) acceptMemory(e ast.Expr) bool {
	switch m.text(e.Pos(), e.End()) {
	case "mem":
		m.known[e.(*ast.Ident)] = true
	case "m.memory":
		m.known[e.(*ast.SelectorExpr).Sel] = true
	default:
		return false
	}
	return true
}

func (m *marker) text(from, to token.Pos) string {
	return string(m.source[m.file.Offset(from):m.file.Offset(to)])
}

// replace panics if two replacements overlap.
func (m *marker) replace(from, to token.Pos, text string) {
	m.out.Write(m.source[m.copied:m.file.Offset(from)])
	m.out.WriteString(text)
	m.copied = m.file.Offset(to)
}
