package main

import (
	"bytes"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
)

// reviewedHelpers are the helper functions that wasm2go emits and that may access the memory freely. Their code was
// reviewed for the version aot.Translator.
var reviewedHelpers = []string{
	"load16", "load32", "load64", "store16", "store32", "store64", "memory_copy", "memory_fill", "memory_init", "memory_grow",
	"Slice", "Grow", "Xmemory",
}

// guardedNames are all identifiers through which code could reach the memory or its marks, which record the blocks that
// have been written. Each use must have a known form.
var guardedNames = append([]string{"mem", "memory", "wasmMemory", "unsafe", "reflect", "Written", "markAt", "markSize"}, reviewedHelpers...)

// addressArguments maps each helper that writes memory to the index of its destination argument. For the bulk operations,
// the last argument is the size.
var addressArguments = map[string]int{
	"store16": 1, "store32": 1, "store64": 1,
	"memory_copy": 1, "memory_fill": 1, "memory_init": 2,
}

// marker copies the translated code. Before each write to the memory, it inserts a statement that marks the block.
type marker struct {
	source   []byte
	file     *token.File
	out      bytes.Buffer
	copied   int                 // length of the prefix of source that has been processed
	accepted map[*ast.Ident]bool // uses of guarded names that only read, or whose write has been marked
}

// markWrites rewrites the translated code so that each write to the memory first sets its marks in Module.Written. It
// fails on any use of the memory that it does not recognise, because an unmarked write would survive into the next
// call.
func markWrites(source []byte) ([]byte, error) {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, codeFile, source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	m := &marker{source: source, file: files.File(file.Pos()), accepted: map[*ast.Ident]bool{}}
	ast.Inspect(file, func(node ast.Node) bool {
		name, isIdent := node.(*ast.Ident)
		isUnknownUse := isIdent && !m.accepted[name] && slices.Contains(guardedNames, name.Name)
		if isUnknownUse && err == nil {
			err = fmt.Errorf("%s: the translation uses %s in an unknown way, which may write without a mark", files.Position(name.Pos()), name)
		}
		return m.visit(node)
	})
	if err != nil {
		return nil, err
	}
	return append(m.out.Bytes(), source[m.copied:]...), nil
}

// visit accepts and marks the known forms of memory access in a node, and reports whether the node's children must be
// checked. It is called for a node before its children, so it accepts an identifier before markWrites checks it.
func (m *marker) visit(node ast.Node) bool {
	switch node := node.(type) {
	case *ast.FuncDecl:
		return !slices.Contains(reviewedHelpers, node.Name.Name)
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

// acceptReads accepts the read-only uses of the memory in a call: a load, len of the memory, and a single byte as an
// argument.
func (m *marker) acceptReads(call *ast.CallExpr) {
	if f, ok := call.Fun.(*ast.Ident); ok && slices.Contains([]string{"load16", "load32", "load64", "len"}, f.Name) {
		m.accepted[f] = m.acceptMemory(call.Args[0])
	}
	for _, arg := range call.Args {
		if element, ok := arg.(*ast.IndexExpr); ok {
			m.acceptMemory(element.X)
		}
	}
}

// markCall marks the write of a call to one of the helpers in addressArguments.
func (m *marker) markCall(call *ast.CallExpr) {
	f, ok := call.Fun.(*ast.Ident)
	if !ok || addressArguments[f.Name] == 0 || !m.acceptMemory(call.Args[0]) { // an index of 0 means that f is not in the map
		return
	}
	m.accepted[f] = true
	address := call.Args[addressArguments[f.Name]]
	isStore := f.Name[0] == 's' // store16, store32 or store64
	if isStore {
		m.markStore(call, address)
		return
	}

	// For a bulk operation, evaluate the address and the size once, mark the range, and pass both to the original call.
	size := call.Args[len(call.Args)-1]
	beforeAddress := m.sourceText(call.Pos(), address.Pos())
	beforeSize := m.sourceText(address.End(), size.Pos())
	m.replace(call.Pos(), call.End(), fmt.Sprintf("{ markAt, markSize := %s, %s; m.Written.Add(uint64(markAt), uint64(markSize)); %smarkAt%smarkSize) }",
		m.sourceText(address.Pos(), address.End()), m.sourceText(size.Pos(), size.End()), beforeAddress, beforeSize))
}

// markAssignment marks the store of a single byte. It also accepts two assignments that write nothing into the memory:
// a function's definition of its local alias "mem", and the initial allocation of m.memory.
func (m *marker) markAssignment(s *ast.AssignStmt) {
	if element, ok := s.Lhs[0].(*ast.IndexExpr); ok && m.acceptMemory(element.X) {
		m.markStore(s, element.Index)
		return
	}
	left := m.sourceText(s.Lhs[0].Pos(), s.Lhs[0].End())
	right := s.Rhs[0]
	definesAlias := left == "mem" && m.acceptMemory(right)
	allocatesMemory := left == "m.memory" && bytes.HasPrefix(m.source[m.file.Offset(right.Pos()):], []byte("make([]byte, "))
	if definesAlias || allocatesMemory {
		m.acceptMemory(s.Lhs[0])
	}
}

// markStore marks the block that contains the first byte of a store. It emits the assignment directly instead of a call,
// because Go rarely inlines calls into large functions.
func (m *marker) markStore(store ast.Node, at ast.Expr) {
	m.replace(store.Pos(), store.End(), fmt.Sprintf("{ markAt := %s; m.Written[uint16(markAt>>BlockBits)] = 1; %smarkAt%s }",
		m.sourceText(at.Pos(), at.End()), m.sourceText(store.Pos(), at.Pos()), m.sourceText(at.End(), store.End())))
}

// acceptMemory accepts e as a known use if e denotes the whole memory, and reports whether it does.
func (m *marker) acceptMemory(e ast.Expr) bool {
	switch m.sourceText(e.Pos(), e.End()) {
	case "mem":
		m.accepted[e.(*ast.Ident)] = true
	case "m.memory":
		m.accepted[e.(*ast.SelectorExpr).Sel] = true
	default:
		return false
	}
	return true
}

func (m *marker) sourceText(from, to token.Pos) string {
	return string(m.source[m.file.Offset(from):m.file.Offset(to)])
}

// replace copies the source that precedes start, and then writes text in place of source[start:end]. It panics if the
// range overlaps or precedes an earlier replacement.
func (m *marker) replace(start, end token.Pos, text string) {
	m.out.Write(m.source[m.copied:m.file.Offset(start)])
	m.out.WriteString(text)
	m.copied = m.file.Offset(end)
}
