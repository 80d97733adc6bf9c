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

// ExportStart is the name under which the output exports the start function of a foreign module, which is an untrusted
// module from a tenant.
const ExportStart = "claviger.start"

// Module is a rewritten foreign module. It imports ImportRefuel and ImportTrap, and exports all globals of this package
// except the three for the stack. In this file, the input is the original module, and the output is the rewritten one.
type Module struct {
	Wasm          []byte
	Imports       []Function // the functions that the input imports
	Exports       []Function // the functions that the input exports
	Globals       []string   // export names of the input's mutable globals, in order
	Start         bool       // the host must call ExportStart before anything else
	MemoryMin     uint32     // initial memory, in pages
	Size          Size       // bytes that wazero retains for the compiled module
	Compiling     Size       // further bytes that wazero needs during compilation
	InstanceBytes int        // bytes of the tables and segments of each instance
	// SingleUse reports that the code can change tables, segments or references. Memory and Globals are then not the whole
	// state of an instance, so the instance cannot be reset.
	SingleUse bool
}

// Function is an imported or exported function. Params and Results hold type codes of the binary format.
type Function struct {
	Module, Name    string
	Params, Results []byte
}

// RewriteForeign validates and instruments an untrusted module. It returns ErrModule for a module that is invalid, uses an
// unsupported feature, or would take too long to compile. Its own running time is linear in the size of the input.
func RewriteForeign(wasm []byte) (*Module, error) {
	m, err := parseAndValidate(wasm)
	if err != nil {
		return nil, err
	}
	m.addGlobals()
	m.Wasm = m.rewrite(wrongRemainders)
	m.estimateSizes()
	out := m.Module // return a copy, so that the parsed module can be garbage collected
	return &out, nil
}

func parseAndValidate(wasm []byte) (*parsedModule, error) {
	m := &parsedModule{}
	if err := m.parse(wasm, nil); err != nil {
		return nil, err
	}
	if err := m.checkCost(); err != nil {
		return nil, err
	}
	return m, validate(assembleModule(&m.raw))
}

// assembleModule encodes a module from the contents of its sections, indexed by section ID.
func assembleModule(sections *[secTag][]byte) []byte {
	out := bytes.Clone(magic)
	for _, id := range sectionOrder {
		if sections[id] != nil {
			out = appendSection(out, id, sections[id])
		}
	}
	return out
}

// stopAfterValidation is a listener factory that aborts a compilation by panicking. wazero has no API to validate a module
// without compiling it, but it requests listeners after validating and before compiling.
type stopAfterValidation struct{}

func (stopAfterValidation) NewFunctionListener(api.FunctionDefinition) experimental.FunctionListener {
	panic(stopAfterValidation{})
}

// validate checks a module against §3 of the specification. The limits on the module's structure must have been checked
// first.
func validate(wasm []byte) (err error) {
	ctx := experimental.WithFunctionListenerFactory(context.Background(), stopAfterValidation{})
	config := wazero.NewRuntimeConfigInterpreter().WithCoreFeatures(api.CoreFeaturesV2).WithDebugInfoEnabled(false)
	r := wazero.NewRuntimeWithConfig(ctx, config)
	defer r.Close(ctx)
	defer func() {
		if stop := recover(); stop != nil && stop != (stopAfterValidation{}) {
			err = refuse("invalid: the validator failed")
		}
	}()
	if _, err := r.CompileModule(ctx, wasm); err != nil {
		return refuse("invalid: %.300s", err.Error())
	}
	return nil
}

// The pass appends its types, functions and globals to those of the input, and its imports to the input's imports. A valid
// input cannot refer to any of these additions, and no table of a foreign module contains an added function.
func (m *parsedModule) rewrite(callRemainders bool) []byte {
	firstImport := uint32(len(m.Imports))
	w := &rewriter{
		m:            m,
		fnRefuel:     firstImport,
		fnTrap:       firstImport + 1,
		fnDefined:    m.outputIndex(uint32(len(m.functions))),
		meterGlobals: m.added,
	}
	added := &additions{firstType: uint32(len(m.types))}
	m.addImports(added)
	w.addHelpers(added, callRemainders)
	w.addBlockTypes(added)

	m.out[secType] = extendVector(m.raw[secType], added.types...)
	m.out[secImport] = extendVector(m.raw[secImport], added.imports...)
	m.out[secFunction] = extendVector(m.raw[secFunction], added.functions...)
	m.out[secExport] = extendVector(nil, m.exports...)
	m.out[secCode] = w.codeSection(added.bodies)
	return assembleModule(&m.out)
}

// additions collects the encoded entries that the pass appends to the sections of a module.
type additions struct {
	firstType                         uint32 // the index of types[0] in the output
	types, imports, functions, bodies [][]byte
}

// addType adds a function type, and returns its index.
func (a *additions) addType(params, results []byte) uint32 {
	a.types = append(a.types, slices.Concat([]byte{typeFunc, byte(len(params))}, params, []byte{byte(len(results))}, results))
	return a.firstType + uint32(len(a.types)) - 1
}

func (a *additions) addFunction(typeIndex uint32, body []byte) {
	a.functions = append(a.functions, appendU32(nil, typeIndex))
	a.bodies = append(a.bodies, append(appendU32(nil, uint32(len(body))), body...))
}

// addImports adds the pass's imports: four for the JavaScript engine, and only the first two for a foreign module. It always
// adds the types of all four.
func (m *parsedModule) addImports(added *additions) {
	types := map[string]uint32{}
	types[ImportRefuel] = added.addType(nil, nil)
	types[ImportTrap] = added.addType([]byte{typeI32}, nil)
	types[ImportCall] = added.addType([]byte{typeI32, typeI64, typeI32, typeI32}, []byte{typeI64})
	types[ImportReject] = added.addType([]byte{typeI32, typeI64, typeI64, typeI32, typeI32}, nil)
	for _, name := range m.addedImports() {
		entry := appendName(appendName(nil, ModuleName), name)
		entry = appendU32(append(entry, kindFunc), types[name])
		added.imports = append(added.imports, entry)
	}
}

// addHelpers adds the helper functions, in the order of fnGrow and the following constants.
func (w *rewriter) addHelpers(added *additions, callRemainders bool) {
	unaryType := added.addType([]byte{typeI32}, []byte{typeI32})
	bulkType := added.addType([]byte{typeI32, typeI32, typeI32}, nil)
	added.addFunction(unaryType, w.growBody())
	added.addFunction(unaryType, sizeBody())
	added.addFunction(bulkType, w.bulkBody(bulkCopy))
	added.addFunction(bulkType, w.bulkBody(bulkFill))
	if !w.m.isEngine {
		added.addFunction(unaryType, w.chargeBody())
		added.addFunction(bulkType, w.shortCopyBody())
	}
	if callRemainders {
		w.fnRemainders = w.fnDefined + uint32(len(added.functions))
		for n, t := range []byte{typeI32, typeI32, typeI64, typeI64} { // the operand types of remainderOps
			binaryType := added.addType([]byte{t, t}, []byte{t})
			// The body declares no locals, and applies the remainder instruction to its two parameters.
			added.addFunction(binaryType, []byte{0, opLocalGet, 0, opLocalGet, 1, remainderOps[n], opEnd})
		}
	}
}

// addBlockTypes determines, for each function type, the type of the block in which appendFunction wraps a body. A block
// with several results needs a new function type.
func (w *rewriter) addBlockTypes(added *additions) {
	for _, ft := range w.m.types {
		block := []byte{blockEmpty}
		if len(ft.results) == 1 {
			block = ft.results
		} else if len(ft.results) > 1 {
			block = appendS64(nil, int64(added.addType(nil, ft.results)))
		}
		w.blockTypes = append(w.blockTypes, block)
		w.maxResultCount = max(w.maxResultCount, len(ft.results))
	}
}

// codeSection returns the code section, with the instrumented bodies of the input followed by the bodies that the pass adds.
func (w *rewriter) codeSection(added [][]byte) []byte {
	m := w.m
	out := appendU32(make([]byte, 0, 2*len(m.raw[secCode])), uint32(len(m.bodies)+len(added)))
	var body []byte
	for i, b := range m.bodies {
		typeIndex := m.functions[len(m.Imports)+i]
		body = w.appendFunction(body[:0], b, w.blockTypes[typeIndex])
		out = append(appendU32(out, uint32(len(body))), body...)
	}
	return append(out, bytes.Join(added, nil)...)
}

// addGlobals adds the pass's own globals, and exports all mutable globals, so that the host can set and reset them.
func (m *parsedModule) addGlobals() {
	var entries [][]byte
	// addMutable adds a mutable global with the given type and initial value, and returns its index.
	addMutable := func(t, constOp byte, value int64) uint32 {
		entries = append(entries, append(appendS64([]byte{t, 1, constOp}, value), opEnd)) // the flag 1 means mutable
		return uint32(m.globals + len(entries) - 1)
	}
	exportGlobal := func(name string, index uint32) uint32 {
		m.addExport(name, kindGlobal, index)
		return index
	}

	g := &m.added
	if m.isEngine {
		exportGlobal(GlobalStackPointer, 0) // the stack pointer is the engine's global 0
		g.gStackLow = exportGlobal(GlobalStackLow, addMutable(typeI32, opI32Const, 0))
		g.gStackSize = exportGlobal(GlobalStackSize, g.gStackLow+7) // gStackSize is created last, seven globals after gStackLow
	}
	g.gFuel = exportGlobal(GlobalFuel, addMutable(typeI64, opI64Const, 0))
	g.gDepth = exportGlobal(GlobalDepth, addMutable(typeI32, opI32Const, 0))
	g.gMaxDepth = exportGlobal(GlobalMaxDepth, addMutable(typeI32, opI32Const, 0))
	g.gPages = exportGlobal(GlobalPages, addMutable(typeI32, opI32Const, int64(m.MemoryMin)))
	g.gMaxPages = exportGlobal(GlobalMaxPages, addMutable(typeI32, opI32Const, 0))
	g.gDenied = exportGlobal(GlobalDenied, addMutable(typeI32, opI32Const, 0))
	if m.isEngine {
		addMutable(typeI32, opI32Const, -1) // gStackSize
	} else {
		for n, i := range m.mutable {
			m.Globals = append(m.Globals, ModuleName+".global."+strconv.Itoa(int(i)))
			exportGlobal(m.Globals[n], i)
		}
	}

	// Add an immutable global for each function that the code names in ref.func; see appendReplacement.
	g.gRefs = uint32(m.globals + len(entries))
	for _, f := range m.refs {
		entries = append(entries, append(appendU32([]byte{typeFuncRef, 0, opRefFunc}, m.outputIndex(f)), opEnd)) // the flag 0 means immutable
	}
	m.out[secGlobal] = extendVector(m.out[secGlobal], entries...)
}

// extendVector appends encoded entries to an encoded vector, and updates its length. A nil vector counts as empty.
func extendVector(vector []byte, entries ...[]byte) []byte {
	r := &reader{b: vector}
	out := appendU32(nil, r.u32()+uint32(len(entries)))
	return append(append(out, vector[r.pos:]...), bytes.Join(entries, nil)...)
}
