package meter

import (
	"bytes"
	"context"
	"slices"
	"strconv"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/experimental"
)

// ExportStart is the name under which the output exports the start function of a foreign module.
const ExportStart = "claviger.start"

// Module is a rewritten foreign module. It imports ImportRefuel and ImportTrap, and exports the globals from GlobalFuel on.
type Module struct {
	Wasm          []byte
	Imports       []Function // of the input
	Exports       []Function // of the input
	Globals       []string   // export names of the input's mutable globals, in their order
	Start         bool       // the host has to call ExportStart first
	MemoryMin     uint32     // initial memory, in pages
	Size          Size
	Compiling     Size // what wazero needs beside Size while it compiles
	InstanceBytes int  // of the tables and segments of each instance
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
	m.addGlobals()
	m.Wasm = m.rewrite(wrongRemainders)
	m.estimateSizes()
	out := m.Module // a copy, so that the outline can go
	return &out, nil
}

func validated(wasm []byte) (*foreign, error) {
	m := &foreign{}
	if err := m.parse(wasm, nil); err != nil {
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
// imports. A valid input names none of them, and no table of a foreign module holds one.
func (m *foreign) rewrite(callRemainders bool) []byte {
	first, t := uint32(len(m.Imports)), uint32(len(m.types))
	w := &rewriter{m: m, fnRefuel: first, fnTrap: first + 1, fnDefined: m.shift(uint32(len(m.functions))), meterGlobals: m.added}
	const i, I = typeI32, typeI64
	// The types of the imports come first.
	types := [][]byte{{0x60, 0, 0}, {0x60, 1, i, 0}, {0x60, 4, i, I, i, i, 1, I}, {0x60, 5, i, I, I, i, i, 0}, {0x60, 1, i, 1, i}, {0x60, 3, i, i, i, 0}}
	addType := func(params, results []byte) uint32 {
		types = append(types, slices.Concat([]byte{0x60, byte(len(params))}, params, []byte{byte(len(results))}, results))
		return t + uint32(len(types)) - 1
	}
	var imports, functions, bodies [][]byte
	for n, name := range m.addedImports() {
		imports = append(imports, appendU32(append(appendName(appendName(nil, ModuleName), name), kindFunc), t+uint32(n)))
	}
	define := func(t uint32, body []byte) {
		functions, bodies = append(functions, appendU32(nil, t)), append(bodies, append(appendU32(nil, uint32(len(body))), body...))
	}
	define(t+4, w.growBody())
	define(t+4, sizeBody())
	define(t+5, w.bulkBody(bulkCopy))
	define(t+5, w.bulkBody(bulkFill))
	if !m.engine {
		define(t+4, w.chargeBody())
		define(t+5, w.shortCopyBody())
	}
	if callRemainders {
		w.fnRemainders = w.fnDefined + uint32(len(functions))
		for n, v := range []byte{i, i, I, I} {
			define(addType([]byte{v, v}, []byte{v}), []byte{0, opLocalGet, 0, opLocalGet, 1, remainders[n], opEnd})
		}
	}
	for _, ft := range m.types { // the type of a block around a function's body
		block := []byte{blockEmpty}
		if len(ft.results) == 1 {
			block = ft.results
		} else if len(ft.results) > 1 {
			block = appendS64(nil, int64(addType(nil, ft.results)))
		}
		w.blockTypes, w.widest = append(w.blockTypes, block), max(w.widest, len(ft.results))
	}
	m.out[secType], m.out[secImport] = extended(m.raw[secType], types...), extended(m.raw[secImport], imports...)
	m.out[secFunction], m.out[secExport] = extended(m.raw[secFunction], functions...), extended(nil, m.exports...)
	m.out[secCode] = w.codeSection(bodies)
	return assemble(&m.out)
}

// codeSection returns the rewritten bodies, followed by those of the pass.
func (w *rewriter) codeSection(added [][]byte) []byte {
	m := w.m
	out := appendU32(make([]byte, 0, 2*len(m.raw[secCode])), uint32(len(m.bodies)+len(added)))
	var body []byte
	for i, b := range m.bodies {
		body = w.function(body[:0], b, w.blockTypes[m.functions[len(m.Imports)+i]])
		out = append(appendU32(out, uint32(len(body))), body...)
	}
	return append(out, bytes.Join(added, nil)...)
}

// addGlobals adds the pass's own globals, and exports all mutable ones.
func (m *foreign) addGlobals() {
	var entries [][]byte
	add := func(t, op byte, value int64) uint32 {
		entries = append(entries, append(appendS64([]byte{t, 1, op}, value), opEnd))
		return uint32(m.globals + len(entries) - 1)
	}
	exported := func(name string, index uint32) uint32 {
		m.export(name, kindGlobal, index)
		return index
	}
	g := &m.added
	if m.engine {
		exported(GlobalStackPointer, 0)
		g.gStackLow = exported(GlobalStackLow, add(typeI32, opI32Const, 0))
		g.gStackSize = exported(GlobalStackSize, g.gStackLow+7) // behind the next six
	}
	g.gFuel = exported(GlobalFuel, add(typeI64, opI64Const, 0))
	g.gDepth = exported(GlobalDepth, add(typeI32, opI32Const, 0))
	g.gMaxDepth = exported(GlobalMaxDepth, add(typeI32, opI32Const, 0))
	g.gPages = exported(GlobalPages, add(typeI32, opI32Const, int64(m.MemoryMin)))
	g.gMaxPages = exported(GlobalMaxPages, add(typeI32, opI32Const, 0))
	g.gDenied = exported(GlobalDenied, add(typeI32, opI32Const, 0))
	if m.engine {
		add(typeI32, opI32Const, -1)
	} else {
		for n, i := range m.mutable {
			m.Globals = append(m.Globals, ModuleName+".global."+strconv.Itoa(int(i)))
			exported(m.Globals[n], i)
		}
	}
	g.gRefs = uint32(m.globals + len(entries))
	for _, f := range m.refs {
		entries = append(entries, append(appendU32([]byte{typeFuncRef, 0, opRefFunc}, m.shift(f)), opEnd))
	}
	m.out[secGlobal] = extended(m.out[secGlobal], entries...)
}

// extended returns a vector that was parsed, or none, with more entries.
func extended(vector []byte, entries ...[]byte) []byte {
	r := &reader{b: vector}
	out := appendU32(nil, r.u32()+uint32(len(entries)))
	return append(append(out, vector[r.pos:]...), bytes.Join(entries, nil)...)
}
