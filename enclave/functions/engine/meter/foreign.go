package meter

import (
	"bytes"
	"context"
	"strconv"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/experimental"
)

// ExportStart is the name under which the output exports the start function of a foreign module.
const ExportStart = "claviger.start"

// Module is a rewritten foreign module. It imports ImportRefuel and ImportTrap, and exports the globals from GlobalFuel on.
type Module struct {
	Wasm      []byte
	Imports   []Function // of the input
	Exports   []Function // of the input
	Globals   []string   // export names of the input's mutable globals, in their order
	Start     bool       // the host has to call ExportStart first
	MemoryMin uint32     // initial memory, in pages
	Size      Size
	// SingleUse says that the code changes tables, segments or references. Memory and Globals are then not all of an instance's state.
	SingleUse bool
}

// Function is an import or an export. Its types are those of the binary format.
type Function struct {
	Module, Name    string
	Params, Results []byte
}

// RewriteForeign validates and instruments a module that nobody vouches for. It refuses, with ErrModule, a module that is invalid,
// uses an unsupported feature, or would take too long to compile. Its own work is linear in the size of the input.
func RewriteForeign(wasm []byte) (*Module, error) {
	m, err := validated(wasm)
	if err != nil {
		return nil, err
	}
	m.Wasm = m.rewrite()
	m.Size = m.size()
	out := m.Module // a copy, so that the outline can go
	return &out, nil
}

func validated(wasm []byte) (*foreign, error) {
	m, err := parseForeign(wasm)
	if err != nil {
		return nil, err
	}
	if err := m.checkCost(); err != nil {
		return nil, err
	}
	return m, validate(assemble(&m.raw))
}

func assemble(sections *[secTag][]byte) []byte {
	out := bytes.Clone(magic)
	for _, id := range sectionOrder {
		if sections[id] != nil {
			out = appendSection(out, id, sections[id])
		}
	}
	return out
}

// isValid ends a compilation. wazero cannot validate without compiling, but it asks for listeners between the two.
type isValid struct{}

func (isValid) NewFunctionListener(api.FunctionDefinition) experimental.FunctionListener {
	panic(isValid{})
}

// validate applies §3 of the specification to a module whose shape is bounded.
func validate(wasm []byte) (err error) {
	ctx := experimental.WithFunctionListenerFactory(context.Background(), isValid{})
	r := wazero.NewRuntimeWithConfig(ctx, wazero.NewRuntimeConfigInterpreter().WithCoreFeatures(api.CoreFeaturesV2).WithDebugInfoEnabled(false))
	defer r.Close(ctx)
	defer func() {
		if stop := recover(); stop != nil && stop != (isValid{}) {
			err = refuse("invalid: the validator failed")
		}
	}()
	if _, err := r.CompileModule(ctx, wasm); err != nil {
		return refuse("invalid: %.300s", err.Error())
	}
	return nil
}

// rewrite returns the output. The pass's types, functions and globals stand behind those of the input, and its imports behind the input's
// imports. A valid input names none of them, and no table holds one.
func (m *foreign) rewrite() []byte {
	imports, defined, g := uint32(len(m.Imports)), uint32(len(m.functions))+2, uint32(m.globals)
	w := &foreignRewriter{m: m, fnCharge: defined + 3, fnShortCopy: defined + 4, gRefs: g + 6, rewriter: rewriter{
		fnRefuel: imports, fnTrap: imports + 1, fnGrow: defined, fnCopy: defined + 1, fnFill: defined + 2,
		gFuel: g, gDepth: g + 1, gMaxDepth: g + 2, gPages: g + 3, gMaxPages: g + 4, gDenied: g + 5,
	}}
	t := uint32(len(m.types))
	types := [][]byte{{0x60, 0, 0}, {0x60, 1, typeI32, 0}, {0x60, 1, typeI32, 1, typeI32}, {0x60, 3, typeI32, typeI32, typeI32, 0}}
	for _, ft := range m.types { // the type of a block around a function's body
		block := []byte{blockEmpty}
		if len(ft.results) == 1 {
			block = ft.results
		} else if len(ft.results) > 1 {
			block = appendS64(nil, int64(t)+int64(len(types)))
			types = append(types, append([]byte{0x60, 0, byte(len(ft.results))}, ft.results...))
		}
		w.blockTypes, w.widest = append(w.blockTypes, block), max(w.widest, len(ft.results))
	}
	imported := func(name string, t uint32) []byte {
		return appendU32(append(appendName(appendName(nil, ModuleName), name), kindFunc), t)
	}
	m.out[secType] = extended(m.raw[secType], types...)
	m.out[secImport] = extended(m.raw[secImport], imported(ImportRefuel, t), imported(ImportTrap, t+1))
	m.out[secFunction] = extended(m.raw[secFunction], appendU32(nil, t+2), appendU32(nil, t+3), appendU32(nil, t+3), appendU32(nil, t+2), appendU32(nil, t+3))
	m.out[secGlobal] = extended(m.out[secGlobal], m.addGlobals()...)
	m.out[secExport] = extended(nil, m.exports...)
	m.out[secCode] = w.code()
	return assemble(&m.out)
}

// addGlobals exports the mutable globals, and returns the entries of the pass's own.
func (m *foreign) addGlobals() (entries [][]byte) {
	for i, name := range []string{GlobalFuel, GlobalDepth, GlobalMaxDepth, GlobalPages, GlobalMaxPages, GlobalDenied} {
		entry := []byte{typeI32, 1, opI32Const, 0, opEnd}
		switch name {
		case GlobalFuel:
			entry = []byte{typeI64, 1, opI64Const, 0, opEnd}
		case GlobalPages:
			entry = append(appendS64(entry[:3], int64(m.MemoryMin)), opEnd)
		}
		entries = append(entries, entry)
		m.export(name, kindGlobal, uint32(m.globals+i))
	}
	for _, f := range m.refs {
		entries = append(entries, append(appendU32([]byte{typeFuncRef, 0, opRefFunc}, m.shift(f)), opEnd))
	}
	for _, i := range m.mutable {
		name := ModuleName + ".global." + strconv.Itoa(int(i))
		m.Globals = append(m.Globals, name)
		m.export(name, kindGlobal, i)
	}
	return entries
}

// extended returns a vector that was parsed, or none, with more entries.
func extended(vector []byte, entries ...[]byte) []byte {
	r := &reader{b: vector}
	out := appendU32(nil, r.u32()+uint32(len(entries)))
	return append(append(out, vector[r.pos:]...), bytes.Join(entries, nil)...)
}
