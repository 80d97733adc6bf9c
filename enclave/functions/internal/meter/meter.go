package meter

import (
	"bytes"
	"slices"
)

// ModuleName is the import module of the functions that this package's instrumentation ("the pass") adds.
const ModuleName = "claviger"

// Names of the imports that the pass adds. ImportCall has the signature of a QuickJS C function, and ImportReject has
// that of QuickJS's promise rejection tracker.
const (
	ImportRefuel = "refuel" // () → ()
	ImportTrap   = "trap"   // (code i32) → ()
	ImportCall   = "call"   // (ctx i32, this i64, argc i32, argv i32) → i64
	ImportReject = "reject" // (ctx i32, promise i64, reason i64, handled i32, opaque i32) → ()
)

// Names of the globals that the pass exports in addition to the module's own. All are mutable.
const (
	GlobalStackPointer = "claviger.sp"         // i32: the module's own stack pointer
	GlobalStackLow     = "claviger.stack_low"  // i32: setting the stack pointer below it traps; starts at 0
	GlobalStackSize    = "claviger.stack_size" // i32: setting the stack pointer above stack_low + stack_size traps; starts at 2³²-1
	GlobalFuel         = "claviger.fuel"       // i64: starts at 0
	GlobalDepth        = "claviger.depth"      // i32: the current call depth
	GlobalMaxDepth     = "claviger.max_depth"  // i32: starts at 0, so nothing runs before it is set
	GlobalPages        = "claviger.pages"      // i32: the result of memory.size, in pages of 64 KiB
	GlobalMaxPages     = "claviger.max_pages"  // i32: memory.grow beyond it returns -1, unless the host raises it
	GlobalDenied       = "claviger.denied"     // i32: 1 once memory.grow has been refused
)

// Trap is the code that the trap import receives.
type Trap uint32

// The reasons to trap.
const (
	TrapStack Trap = 1 // the stack in linear memory is exhausted; the host may enlarge it and return
	TrapDepth Trap = 2 // calls are nested too deeply; the host may raise the limit and return
	TrapPages Trap = 3 // memory.grow would exceed max_pages; the host may raise the limit, and returns in any case
)

// Result is the rewritten JavaScript engine.
type Result struct {
	Wasm       []byte // identical on every machine
	Compilable []byte // Wasm, plus any workaround that wazero's compiler needs on this machine
	CallSlot   uint32 // index of ImportCall in the function table, which C code uses as a function pointer
	RejectSlot uint32 // index of ImportReject in the function table
	SizeSlot   uint32 // index of a function (block i32) → (bytes i32) that returns the size of a dlmalloc block
	MemoryMin  uint32 // initial memory, in pages
}

// Correction is a patch that replaces instructions of the input. The new instructions must have the same effect on the
// operand stack as the old ones.
type Correction struct {
	Fault    string // describes the bug that the patch fixes
	Old, New []byte // the bytes of Old must occur exactly once in the functions of the module
}

// RewriteCorrected applies the corrections to the JavaScript engine and instruments the result. It does not validate
// the input, which must therefore be a pinned module.
func RewriteCorrected(wasm []byte, corrections []Correction) (*Result, error) {
	m := &parsedModule{isEngine: true}
	if err := m.parse(wasm, corrections); err != nil {
		return nil, err
	}
	tableLength, err := m.checkEngine()
	if err != nil {
		return nil, err
	}
	m.addTableEntries(tableLength)
	m.addGlobals()
	res := &Result{
		Wasm:       m.rewrite(false),
		CallSlot:   tableLength,
		RejectSlot: tableLength + 1,
		SizeSlot:   tableLength + 2,
		MemoryMin:  m.MemoryMin,
	}
	res.Compilable = res.Wasm
	if wrongRemainders {
		res.Compilable = m.rewrite(true)
	}
	return res, nil
}

// addTableEntries extends the JavaScript engine's function table, which has tableLength entries, by three: ImportCall,
// ImportReject and the helper fnSize.
func (m *parsedModule) addTableEntries(tableLength uint32) {
	const added = 3
	firstImport := uint32(len(m.Imports))
	callImport := firstImport + 2 // see addedImports
	rejectImport := firstImport + 3
	sizeHelper := m.outputIndex(uint32(len(m.functions))) + fnSize

	// Add an active element segment that puts the three functions at the end of the table.
	segment := appendS64([]byte{0, opI32Const}, int64(tableLength))
	segment = append(segment, opEnd, added)
	for _, function := range []uint32{callImport, rejectImport, sizeHelper} {
		segment = appendU32(segment, function)
	}
	m.out[secElement] = extendVector(m.out[secElement], segment)

	table := []byte{1, typeFuncRef, 1}                    // one table of functions, with a maximum size
	table = appendU32(table, tableLength+added)           // the minimum size
	m.out[secTable] = appendU32(table, tableLength+added) // the maximum size
}

// checkEngine refuses a JavaScript engine with state that a snapshot would miss. It returns the length of the function
// table.
func (m *parsedModule) checkEngine() (slots uint32, err error) {
	if m.SingleUse || m.Start || m.raw[secDataCount] != nil {
		return 0, refuse("it has a start function, passive segments, or code that changes a table")
	}
	if !slices.Equal(m.mutable, []uint32{0}) { // global 0 is where LLVM puts the stack pointer
		return 0, refuse("global 0 is not the only mutable one")
	}
	r := &reader{b: m.out[secTable]}
	hasOneFunctionTable := r.u32() == 1 && r.byte() == typeFuncRef
	slots, maxSlots := r.readLimits(0)
	if !hasOneFunctionTable || slots != maxSlots {
		return 0, refuse("want one function table that cannot grow")
	}
	return slots, nil
}

// applyCorrections patches the code section. It fails unless the old instructions of each correction occur exactly once.
func (m *parsedModule) applyCorrections(corrections []Correction) error {
	found := make([]int, len(corrections))
	r := &reader{b: m.raw[secCode]}
	n := r.u32()
	const roomForPatches = 2 << 10 // bytes
	out := appendU32(make([]byte, 0, len(r.b)+roomForPatches), n)
	for i := uint32(0); i < n && r.err == nil; i++ {
		body := r.readBytes(int(r.u32()))
		for i, c := range corrections {
			if count := bytes.Count(body, c.Old); count > 0 { // ReplaceAll would also copy a body without a match
				found[i] += count
				body = bytes.ReplaceAll(body, c.Old, c.New)
			}
		}
		out = append(appendU32(out, uint32(len(body))), body...)
	}
	if err := r.expectEnd(); err != nil {
		return err
	}
	for i, c := range corrections {
		if found[i] != 1 {
			return refuse("%s: the instructions occur %d times, want once", c.Fault, found[i])
		}
	}
	m.raw[secCode] = out
	return nil
}
