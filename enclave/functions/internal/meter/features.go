package meter

import "fmt"

// feature is a WebAssembly extension that this package does not support, with advice on how to build a module without it.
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

// failUnsupported records the error that the module uses f, unless the reader has already failed.
func (r *reader) failUnsupported(f feature) {
	if r.err == nil {
		r.err = refuse("it uses %s, which is not supported; %s", f.name, f.remedy)
	}
}

// vectorLength reads the length of a vector, which must not exceed limit. The argument things names the items in the
// error message. Every item takes at least one byte, so the length is also checked against the remaining input. A later
// parser can therefore safely allocate that many items.
func (r *reader) vectorLength(things string, limit int) uint32 {
	n := r.u32()
	if uint64(n) > uint64(len(r.b)-r.pos) {
		r.fail("truncated")
	}
	r.checkLimit(uint64(n), things, limit)
	if r.err != nil {
		return 0
	}
	return n
}

// checkLimit fails the reader if n exceeds limit. The error message uses things as the name of what is being counted.
func (r *reader) checkLimit(n uint64, things string, limit int) {
	if r.err == nil && n > uint64(limit) {
		r.err = refuse("it has %d %s, and the limit is %d", n, things, limit)
	}
}

// readIndex reads an index, which must be less than n. The error message uses thing as the name of what is indexed.
func (r *reader) readIndex(thing string, n int) uint32 {
	i := r.u32()
	if uint64(i) >= uint64(n) {
		r.fail(fmt.Sprintf("invalid: %s %d does not exist,", thing, i))
		return 0
	}
	return i
}

// Type codes of the binary format, §5.3.
const (
	typeI32       = 0x7f
	typeI64       = 0x7e
	typeF32       = 0x7d
	typeF64       = 0x7c
	typeV128      = 0x7b
	typeFuncRef   = 0x70
	typeExternRef = 0x6f
	typeExnRef    = 0x69
	typeFunc      = 0x60 // starts a function type
)

// valueType reads a value type, and refuses those of unsupported features.
func (r *reader) valueType() byte {
	t := r.byte()
	switch {
	case t == typeI32, t == typeI64, t == typeF32, t == typeF64, t == typeFuncRef, t == typeExternRef:
	case t == typeV128:
		r.failUnsupported(featureSIMD)
	case t == typeExnRef:
		r.failUnsupported(featureExceptions)
	case t >= 0x63 && t <= 0x74: // the remaining reference types
		r.failUnsupported(featureGC)
	default:
		r.fail("unknown type")
	}
	return t
}

// instruction is one decoded instruction.
type instruction struct {
	op          byte
	index       uint32   // the index of a function or a global; after opPrefixFC, the second opcode
	labels      []uint32 // the targets of a branch
	stackEffect int      // for a call or a block, the number of results minus the number of parameters
	values      int      // for a call, the number of parameters plus the number of results
}

// setCallType records the type of the function that the instruction calls.
func (in *instruction) setCallType(t funcType) {
	in.stackEffect = t.stackEffect()
	in.values = len(t.params) + len(t.results)
}

// readInstruction decodes the next instruction, and overwrites *in with it. It refuses an index beyond the module's
// functions, types or globals, because the instrumentation adds its own functions, types and globals at those indices.
func (m *parsedModule) readInstruction(r *reader, in *instruction) {
	op := r.byte()
	*in = instruction{op: op, labels: in.labels[:0]}
	switch op {
	case opBlock, opLoop, opIf:
		in.stackEffect = m.readBlockType(r)
	case opBr, opBrIf:
		in.labels = append(in.labels, r.u32())
	case opBrTable:
		for range r.vectorLength("targets in one br_table", maxTargets) + 1 { // the default target follows the vector
			in.labels = append(in.labels, r.u32())
		}
	case opCall, opRefFunc:
		in.index = r.readIndex("function", len(m.functions))
		if r.err == nil {
			in.setCallType(m.types[m.functions[in.index]])
		}
	case opCallInd:
		if t := r.readIndex("type", len(m.types)); r.err == nil {
			in.setCallType(m.types[t])
		}
		r.u32() // the table
	case opGlobalGet, opGlobalSet:
		in.index = r.readIndex("global", m.globals)
	case opTableGet, opTableSet, opLocalGet, opLocalSet, opLocalTee:
		r.u32()
	case opSelectTyped:
		if r.byte() != 1 { // the number of result types, which must be 1
			r.fail("invalid select")
		}
		r.valueType()
	case opRefNull:
		r.valueType()
	case opUnreachable, opNop, opElse, opEnd, opReturn, opDrop, opSelect, opRefIsNull: // these have no immediates
	case opMemorySize, opMemoryGrow:
		r.expectMemoryZero()
	case opPrefixFC:
		in.index = r.readPrefixed()
	case 0x06, 0x07, 0x08, 0x09, 0x0a, 0x18, 0x19, 0x1f:
		r.failUnsupported(featureExceptions)
	case 0x12, 0x13:
		r.failUnsupported(featureTailCalls)
	case 0x14, 0x15, 0xd3, 0xd4, 0xd5, 0xd6, 0xfb:
		r.failUnsupported(featureGC)
	case 0xfd:
		r.failUnsupported(featureSIMD)
	case 0xfe:
		r.failUnsupported(featureThreads)
	default:
		r.skipImmediates(op)
	}
}

// skipImmediates skips the immediates of a load, a store or a numeric instruction. It refuses any other opcode.
func (r *reader) skipImmediates(op byte) {
	switch {
	case isLoadOrStore(op): // alignment and offset
		r.u32()
		r.u32()
	case op == opI32Const:
		r.skipLEB(5) // the longest LEB128 of 32 bits
	case op == opI64Const:
		r.skipLEB(10) // the longest LEB128 of 64 bits
	case op == opF32Const:
		r.readBytes(4)
	case op == opF64Const:
		r.readBytes(8)
	case op < 0x45 || op > 0xc4: // outside the range of the numeric instructions that have no immediates
		r.fail("unknown opcode")
	}
}

// readBlockType reads the type of a block, and returns its effect on the height of the operand stack. The type is
// empty, a value type, or the index of a function type. That index is encoded as a signed number, and must not be
// negative (§5.4.1).
func (m *parsedModule) readBlockType(r *reader) (stackEffect int) {
	const signBit = 0x40 // in the last byte of a signed LEB128
	ahead := *r          // a copy, to peek at the next byte
	switch first := ahead.byte(); {
	case first == blockEmpty:
		r.byte()
	case first&0xc0 == signBit: // a negative number of one byte is a value type
		r.valueType()
		return 1
	default:
		t := r.readIndex("type", len(m.types))
		if r.err == nil && r.b[r.pos-1]&signBit == 0 { // the last byte of the index shows that it is not negative
			return m.types[t].stackEffect()
		}
		r.fail("invalid block type")
	}
	return 0
}

// expectMemoryZero reads a memory index, which must be 0.
func (r *reader) expectMemoryZero() {
	if r.byte() != 0 {
		r.failUnsupported(featureMemories)
	}
}

// readPrefixed reads the rest of an instruction that starts with opPrefixFC, and returns its second opcode.
func (r *reader) readPrefixed() uint32 {
	sub := r.u32()
	switch sub {
	case 0, 1, 2, 3, 4, 5, 6, 7: // saturating conversions
	case memoryInit:
		r.u32()
		r.expectMemoryZero()
	case bulkCopy:
		r.expectMemoryZero()
		r.expectMemoryZero()
	case bulkFill:
		r.expectMemoryZero()
	case dataDrop, elemDrop, tableGrow, tableSize, tableFill:
		r.u32()
	case tableInit, tableCopy:
		r.u32()
		r.u32()
	case 19, 20, 21, 22:
		r.failUnsupported(featureWide)
	default:
		r.fail("unknown opcode")
	}
	return sub
}
