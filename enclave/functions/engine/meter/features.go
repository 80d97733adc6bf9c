package meter

import "fmt"

// feature is a part of WebAssembly that the pass does not support.
type feature struct{ name, remedy string }

var (
	featureSIMD       = feature{"SIMD", "build with -mno-simd128 (clang), -C target-feature=-simd128 (Rust) or --disable simd (AssemblyScript)"}
	featureThreads    = feature{"threads", "build for wasm32-wasip1, with -mno-atomics (clang) or -C target-feature=-atomics (Rust)"}
	featureExceptions = feature{"exception handling", "build with -fno-exceptions (clang) or -C panic=abort (Rust)"}
	featureTailCalls  = feature{"tail calls", "build with -mno-tail-call (clang) or -C target-feature=-tail-call (Rust)"}
	featureGC         = feature{"garbage collection or typed references", "build with -mno-gc (clang), or with a compiler that keeps objects in linear memory"}
	featureMemory64   = feature{"64-bit memory", "build with --target=wasm32-wasip1"}
	featureMemories   = feature{"multiple memories", "build with -mno-multimemory (clang) or -C target-feature=-multimemory (Rust)"}
	featureConstants  = feature{"extended constant expressions", "build with -mno-extended-const (clang) or -C target-feature=-extended-const (Rust)"}
	featureWide       = feature{"wide arithmetic", "build with -mno-wide-arithmetic (clang) or -C target-feature=-wide-arithmetic (Rust)"}
	featureComponents = feature{"the component model", "build with --target=wasm32-wasip1, not wasip2"}
	featureLinking    = feature{"an imported memory, table or global", "link without --import-memory, --import-table and -shared"}
)

// lacks fails the reader because the module uses f.
func (r *reader) lacks(f feature) {
	if r.err == nil {
		r.err = refuse("it uses %s, which is not supported; %s", f.name, f.remedy)
	}
}

// count reads the length of a vector. Every item takes a byte at least, so a later reader can allocate by it.
func (r *reader) count(things string, limit int) uint32 {
	n := r.u32()
	if uint64(n) > uint64(len(r.b)-r.pos) {
		r.fail("truncated")
	}
	r.atMost(uint64(n), things, limit)
	if r.err != nil {
		return 0
	}
	return n
}

func (r *reader) atMost(n uint64, things string, limit int) {
	if r.err == nil && n > uint64(limit) {
		r.err = refuse("it has %d %s, and the limit is %d", n, things, limit)
	}
}

// index reads an index into a space of n things.
func (r *reader) index(thing string, n int) uint32 {
	i := r.u32()
	if uint64(i) >= uint64(n) {
		r.fail(fmt.Sprintf("invalid: %s %d does not exist,", thing, i))
		return 0
	}
	return i
}

const typeF32, typeF64, typeV128, typeFuncRef, typeExternRef, typeExnRef = 0x7d, 0x7c, 0x7b, 0x70, 0x6f, 0x69

func (r *reader) valueType() byte {
	t := r.byte()
	switch {
	case t == typeI32, t == typeI64, t == typeF32, t == typeF64, t == typeFuncRef, t == typeExternRef:
	case t == typeV128:
		r.lacks(featureSIMD)
	case t == typeExnRef:
		r.lacks(featureExceptions)
	case t >= 0x63 && t <= 0x74:
		r.lacks(featureGC)
	default:
		r.fail("unknown type")
	}
	return t
}

// More opcodes.
const (
	opElse, opSelectTyped, opTableGet, opTableSet = 0x05, 0x1c, 0x25, 0x26
	opNop, opDrop, opSelect                       = 0x01, 0x1a, 0x1b
	opF32Const, opF64Const                        = 0x43, 0x44
	opRefNull, opRefIsNull, opRefFunc             = 0xd0, 0xd1, 0xd2
)

// More instructions behind opPrefixFC.
const memoryInit, dataDrop, tableInit, elemDrop, tableCopy, tableGrow, tableSize, tableFill = 8, 9, 12, 13, 14, 15, 16, 17

// instruction is one instruction of a foreign module.
type instruction struct {
	op     byte
	index  uint32   // of a function or a global; behind opPrefixFC the second opcode
	labels []uint32 // of a branch
	net    int      // results less parameters, of a call or a block
	values int      // results and parameters, of a call
}

func (in *instruction) calls(t funcType) { in.net, in.values = t.net(), len(t.params)+len(t.results) }

// instruction reads the next instruction into in. It refuses an index of a function, type or global that the module does not have,
// because the pass puts its own there.
func (m *foreign) instruction(r *reader, in *instruction) {
	op := r.byte()
	*in = instruction{op: op, labels: in.labels[:0]}
	switch op {
	case opBlock, opLoop, opIf:
		in.net = m.blockType(r)
	case opBr, opBrIf:
		in.labels = append(in.labels, r.u32())
	case opBrTable:
		for range r.count("targets in one br_table", maxTargets) + 1 {
			in.labels = append(in.labels, r.u32())
		}
	case opCall, opRefFunc:
		if in.index = r.index("function", len(m.functions)); r.err == nil {
			in.calls(m.types[m.functions[in.index]])
		}
	case opCallInd:
		if t := r.index("type", len(m.types)); r.err == nil {
			in.calls(m.types[t])
		}
		r.u32()
	case opGlobalGet, opGlobalSet:
		in.index = r.index("global", m.globals)
	case opTableGet, opTableSet, opLocalGet, opLocalSet, opLocalTee:
		r.u32()
	case opSelectTyped:
		if r.byte() != 1 {
			r.fail("invalid select")
		}
		r.valueType()
	case opRefNull:
		r.valueType()
	case opUnreachable, opNop, opElse, opEnd, opReturn, opDrop, opSelect, opRefIsNull:
	case opMemorySize, opMemoryGrow:
		r.memoryZero()
	case opPrefixFC:
		in.index = r.prefixed()
	case 0x06, 0x07, 0x08, 0x09, 0x0a, 0x18, 0x19, 0x1f:
		r.lacks(featureExceptions)
	case 0x12, 0x13:
		r.lacks(featureTailCalls)
	case 0x14, 0x15, 0xd3, 0xd4, 0xd5, 0xd6, 0xfb:
		r.lacks(featureGC)
	case 0xfd:
		r.lacks(featureSIMD)
	case 0xfe:
		r.lacks(featureThreads)
	default:
		r.skipImmediates(op)
	}
}

// skipImmediates moves past the operands of a load, a store or a numeric instruction. It refuses all others.
func (r *reader) skipImmediates(op byte) {
	switch {
	case op >= 0x28 && op <= 0x3e: // loads and stores: align, offset
		r.u32()
		r.u32()
	case op == opI32Const:
		r.skipLEB(5)
	case op == opI64Const:
		r.skipLEB(10)
	case op == opF32Const:
		r.take(4)
	case op == opF64Const:
		r.take(8)
	case op < 0x45 || op > 0xc4:
		r.fail("unknown opcode")
	}
}

// blockType reads nothing, a value type, or the index of a function type. The index is a signed number, §5.4.1.
func (m *foreign) blockType(r *reader) (net int) {
	ahead := *r
	switch first := ahead.byte(); {
	case first == blockEmpty:
		r.byte()
	case first&0xc0 == 0x40:
		r.valueType()
		return 1
	default:
		if t := r.index("type", len(m.types)); r.err == nil && r.b[r.pos-1]&0x40 == 0 {
			return m.types[t].net()
		}
		r.fail("invalid block type")
	}
	return 0
}

func (r *reader) memoryZero() {
	if r.byte() != 0 {
		r.lacks(featureMemories)
	}
}

// prefixed reads the rest of an instruction that begins with opPrefixFC, and returns its second opcode.
func (r *reader) prefixed() uint32 {
	sub := r.u32()
	switch sub {
	case 0, 1, 2, 3, 4, 5, 6, 7: // saturating conversions
	case memoryInit:
		r.u32()
		r.memoryZero()
	case bulkCopy:
		r.memoryZero()
		r.memoryZero()
	case bulkFill:
		r.memoryZero()
	case dataDrop, elemDrop, tableGrow, tableSize, tableFill:
		r.u32()
	case tableInit, tableCopy:
		r.u32()
		r.u32()
	case 19, 20, 21, 22:
		r.lacks(featureWide)
	default:
		r.fail("unknown opcode")
	}
	return sub
}
