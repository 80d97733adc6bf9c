package meter

import (
	"bytes"
	"slices"
)

// ModuleName is the import module of the functions that the pass adds.
const ModuleName = "claviger"

// Names of the added imports. Refuel is () → (), Trap is (code i32) → (), Call has the signature of a QuickJS C
// function, (ctx i32, this i64, argc i32, argv i32) → i64, and Reject that of its tracker of rejected promises,
// (ctx i32, promise i64, reason i64, handled i32, opaque i32) → ().
const (
	ImportRefuel = "refuel"
	ImportTrap   = "trap"
	ImportCall   = "call"
	ImportReject = "reject"
)

// Names of the exported globals, beside those of the module. All are mutable.
const (
	GlobalStackPointer = "claviger.sp"         // i32: the module's own stack pointer
	GlobalStackLow     = "claviger.stack_low"  // i32: a write of the stack pointer below it traps; starts at 0
	GlobalStackSize    = "claviger.stack_size" // i32: and so does one beyond stack_low + stack_size; starts at 2³²-1
	GlobalFuel         = "claviger.fuel"       // i64: starts at 0
	GlobalDepth        = "claviger.depth"      // i32: present nesting
	GlobalMaxDepth     = "claviger.max_depth"  // i32: starts at 0, so nothing runs before it is set
	GlobalPages        = "claviger.pages"      // i32: what memory.size answers, in pages of 64 KiB
	GlobalMaxPages     = "claviger.max_pages"  // i32: memory.grow beyond it answers -1, unless the host allows more
	GlobalDenied       = "claviger.denied"     // i32: 1 once a growth was refused
)

// Trap is the code that the trap import receives.
type Trap uint32

// The reasons to trap.
const (
	TrapStack Trap = 1 // the stack in linear memory is used up; the host may give it more room and return
	TrapDepth Trap = 2 // calls are nested too deep; the host may allow more and return
	TrapPages Trap = 3 // memory.grow beyond max_pages; the host may allow more, and returns in any case
)

// Result is a rewritten module.
type Result struct {
	Wasm       []byte // the same on every machine
	Compilable []byte // Wasm, with what wazero's compiler needs on this machine
	CallSlot   uint32 // index of the call import in the function table: a C function pointer
	RejectSlot uint32 // the same of the reject import
	SizeSlot   uint32 // the same of a function, (block i32) → (bytes i32), for modules whose allocator is dlmalloc
	MemoryMin  uint32 // initial memory, in pages
}

// Correction replaces instructions of the input by others with the same effect on the operand stack.
type Correction struct {
	Fault    string // what the instructions do wrong
	Old, New []byte // Old must occur exactly once in the functions of the module
}

// Rewrite validates and instruments a build of the JavaScript engine. It refuses, with ErrModule, what it does not fully understand.
// The module can call the added imports through its table. Use [RewriteForeign] for code of others.
func Rewrite(wasm []byte) (*Result, error) {
	if _, err := validated(wasm); err != nil {
		return nil, err
	}
	return RewriteCorrected(wasm, nil)
}

// RewriteCorrected makes the corrections and instruments the result. It does not validate, so the input must be a pinned module.
func RewriteCorrected(wasm []byte, corrections []Correction) (*Result, error) {
	m := &foreign{engine: true}
	if err := m.parse(wasm, corrections); err != nil {
		return nil, err
	}
	slot, err := m.checkEngine()
	if err != nil {
		return nil, err
	}
	// The table gets three more slots: the two imports for C code, and the function that tells the size of a block.
	imports, size := uint32(len(m.Imports)), m.shift(uint32(len(m.functions)))+fnSize
	segment := append(appendS64([]byte{0, opI32Const}, int64(slot)), opEnd, 3)
	m.out[secElement] = extended(m.out[secElement], appendU32(appendU32(appendU32(segment, imports+2), imports+3), size))
	m.out[secTable] = appendU32(appendU32([]byte{1, typeFuncRef, 1}, slot+3), slot+3)
	m.addGlobals()
	res := &Result{Wasm: m.rewrite(false), CallSlot: slot, RejectSlot: slot + 1, SizeSlot: slot + 2, MemoryMin: m.MemoryMin}
	if res.Compilable = res.Wasm; wrongRemainders {
		res.Compilable = m.rewrite(true)
	}
	return res, nil
}

// checkEngine refuses state that the snapshot of an instance would miss, and returns the size of the function table.
func (m *foreign) checkEngine() (slots uint32, err error) {
	if m.SingleUse || m.Start || m.raw[secDataCount] != nil {
		return 0, refuse("it has a start function, passive segments, or code that changes a table")
	}
	if !slices.Equal(m.mutable, []uint32{0}) { // LLVM puts the stack pointer there
		return 0, refuse("global 0 is not the only mutable one")
	}
	r := &reader{b: m.out[secTable]}
	one := r.u32() == 1 && r.byte() == typeFuncRef
	slots, most := r.limits(0)
	if !one || slots != most {
		return 0, refuse("want one function table that cannot grow")
	}
	return slots, nil
}

// correct replaces instructions in the code section.
func (m *foreign) correct(corrections []Correction) error {
	found := make([]int, len(corrections))
	r := &reader{b: m.raw[secCode]}
	n := r.u32()
	out := appendU32(make([]byte, 0, len(r.b)+1<<10), n)
	for i := uint32(0); i < n && r.err == nil; i++ {
		body := r.take(int(r.u32()))
		for i, c := range corrections {
			found[i] += bytes.Count(body, c.Old)
			body = bytes.ReplaceAll(body, c.Old, c.New)
		}
		out = append(appendU32(out, uint32(len(body))), body...)
	}
	if err := r.end(); err != nil {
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
