// Package wasmtest writes small WebAssembly modules for tests. Instructions are the bytes of the binary format, in strings.
package wasmtest

import (
	"encoding/binary"
	"strings"
)

// Function is a function of a Module. Types are strings such as I32+I64.
type Function struct {
	Module, Name    string // of an import, or of an export; a function without a name is not exported
	Params, Results string
	Locals          int // of type i32
	Code            string
}

// Value types.
const I32, I64 = "\x7f", "\x7e"

// Module has the sections that most tests need. Each function has a type of its own, with the function's index.
type Module struct {
	Imports, Functions []Function
	// The entries of other sections. A module without Memories has one page.
	Tables, Memories, Globals, Elements, Data []string
	Start                                     string // the index of a function
}

// U returns an unsigned LEB128.
func U(n int) string { return string(binary.AppendUvarint(nil, uint64(n))) }

// Sized prefixes s with its length.
func Sized(s string) string { return U(len(s)) + s }

// Vector prefixes the entries with their count.
func Vector(entries ...string) string { return U(len(entries)) + strings.Join(entries, "") }

// Bytes returns the binary format.
func (m Module) Bytes() []byte {
	var types, imports, functions, exports, bodies []string
	for i, f := range append(m.Imports[:len(m.Imports):len(m.Imports)], m.Functions...) {
		types = append(types, "\x60"+Sized(f.Params)+Sized(f.Results))
		if i < len(m.Imports) {
			imports = append(imports, Sized(f.Module)+Sized(f.Name)+"\x00"+U(i))
			continue
		}
		functions, bodies = append(functions, U(i)), append(bodies, Sized(Vector(U(f.Locals)+I32)+f.Code+"\x0b"))
		if f.Name != "" {
			exports = append(exports, Sized(f.Name)+"\x00"+U(i))
		}
	}
	if m.Memories == nil {
		m.Memories = []string{"\x00\x01"}
	}
	section := func(id string, entries []string) string { return id + Sized(Vector(entries...)) }
	out := "\x00asm\x01\x00\x00\x00" + section("\x01", types) + section("\x02", imports) + section("\x03", functions) +
		section("\x04", m.Tables) + section("\x05", m.Memories) + section("\x06", m.Globals) + section("\x07", exports)
	if m.Start != "" {
		out += "\x08" + Sized(m.Start)
	}
	out += section("\x09", m.Elements) + "\x0c" + Sized(U(len(m.Data))) + section("\x0a", bodies) + section("\x0b", m.Data)
	return []byte(out)
}

// Merging returns a function with one i32 parameter and the given number of nested blocks. At the end of each block, a compiler
// must merge different values of all locals. The code in then runs after the blocks.
func Merging(locals, blocks int, then string) Function {
	var set, use string
	for i := range locals {
		set, use = set+"\x20\x00\x28\x02\x00\x21"+U(i+1), use+"\x20\x00\x20"+U(i+1)+"\x36\x02\x00"
	}
	return Function{Params: I32, Locals: locals, Code: set + strings.Repeat("\x02\x40\x20\x00\x0d\x00", blocks) + set + strings.Repeat("\x0b", blocks) + then + use}
}
