package meter

import "bytes"

// Opcodes that the instrumentation pass inspects or emits; see §5.4 of the WebAssembly Core Specification 2.0.
const (
	opUnreachable   = 0x00
	opNop           = 0x01
	opBlock         = 0x02
	opLoop          = 0x03
	opIf            = 0x04
	opElse          = 0x05
	opEnd           = 0x0b
	opBr            = 0x0c
	opBrIf          = 0x0d
	opBrTable       = 0x0e
	opReturn        = 0x0f
	opCall          = 0x10
	opCallInd       = 0x11
	opDrop          = 0x1a
	opSelect        = 0x1b
	opSelectTyped   = 0x1c
	opLocalGet      = 0x20
	opLocalSet      = 0x21
	opLocalTee      = 0x22
	opGlobalGet     = 0x23
	opGlobalSet     = 0x24
	opTableGet      = 0x25
	opTableSet      = 0x26
	opI32Load       = 0x28
	opMemorySize    = 0x3f
	opMemoryGrow    = 0x40
	opI32Const      = 0x41
	opI64Const      = 0x42
	opF32Const      = 0x43
	opF64Const      = 0x44
	opI32Eqz        = 0x45
	opI32Eq         = 0x46
	opI32LtU        = 0x49
	opI32GtU        = 0x4b
	opI64LtS        = 0x53
	opI32Add        = 0x6a
	opI32Sub        = 0x6b
	opI32And        = 0x71
	opI32ShrU       = 0x76
	opI64Sub        = 0x7d
	opI64ExtendI32U = 0xad
	opRefNull       = 0xd0
	opRefIsNull     = 0xd1
	opRefFunc       = 0xd2
	opPrefixFC      = 0xfc // followed by a second opcode
)

// Second opcodes of the instructions that start with opPrefixFC.
const (
	memoryInit = 8
	dataDrop   = 9
	bulkCopy   = 10 // memory.copy
	bulkFill   = 11 // memory.fill
	tableInit  = 12
	elemDrop   = 13
	tableCopy  = 14
	tableGrow  = 15
	tableSize  = 16
	tableFill  = 17
)

const (
	blockEmpty = 0x40 // the type of a block without parameters and results
	minusOne   = 0x7f // -1 as a signed LEB128, for i32.const
)

// Indices of the helper functions that the pass defines, relative to rewriter.fnDefined. The JavaScript engine gets only
// the first four.
const (
	fnGrow      = iota // see growBody
	fnSize             // see sizeBody
	fnCopy             // see bulkBody
	fnFill             // see bulkBody
	fnCharge           // see chargeBody
	fnShortCopy        // see shortCopyBody
)

// rewriter emits instrumented code. It holds the indices to which that code refers.
type rewriter struct {
	m                *parsedModule
	fnRefuel, fnTrap uint32
	fnDefined        uint32   // index of the first helper function that the pass defines
	fnRemainders     uint32   // index of the first helper function for remainders, or 0 if there are none; see wrongRemainders
	blockTypes       [][]byte // for each function type, the type of a block with the same results
	maxResultCount   int      // the largest number of results of any function type
	meterGlobals
}

// meterGlobals holds the indices of the globals that the pass adds.
type meterGlobals struct {
	gFuel, gDepth, gMaxDepth, gPages, gMaxPages, gDenied uint32
	gStackLow, gStackSize                                uint32 // only in the JavaScript engine
	gRefs                                                uint32 // the first of the globals that replace ref.func instructions
}

// appendCharge emits: fuel -= n; if fuel < 0 { refuel() }.
func (w *rewriter) appendCharge(out []byte, n int64) []byte {
	out = appendU32(append(out, opGlobalGet), w.gFuel)
	return w.appendDeduction(appendS64(append(out, opI64Const), n))
}

// appendDeduction emits the second half of a charge: it subtracts an amount from the fuel, and calls refuel if the result is
// negative. It expects the fuel and the amount on the operand stack.
func (w *rewriter) appendDeduction(out []byte) []byte {
	out = append(out, opI64Sub)
	out = appendU32(append(out, opGlobalSet), w.gFuel)
	out = appendU32(append(out, opGlobalGet), w.gFuel)
	out = append(out, opI64Const, 0, opI64LtS, opIf, blockEmpty)
	out = appendU32(append(out, opCall), w.fnRefuel)
	return append(out, opEnd)
}

// appendDepthChange emits: depth = depth op frames, where op is an addition or a subtraction.
func (w *rewriter) appendDepthChange(out []byte, op byte, frames int64) []byte {
	out = appendU32(append(out, opGlobalGet), w.gDepth)
	out = appendS64(append(out, opI32Const), frames)
	return appendU32(append(out, op, opGlobalSet), w.gDepth)
}

// appendDepthGuard emits: if depth > max { trap(depth) }. The host may raise max and return.
func (w *rewriter) appendDepthGuard(out []byte) []byte {
	return w.appendGuard(out, TrapDepth, func(out []byte) []byte {
		out = appendU32(append(out, opGlobalGet), w.gDepth)
		out = appendU32(append(out, opGlobalGet), w.gMaxDepth)
		return append(out, opI32GtU)
	})
}

// appendStackGuard emits: if sp - stackLow > stackSize (unsigned) { trap(stack) }. This one comparison detects both a
// pointer below the stack, and a pointer that a large frame (alloca) has wrapped around past address zero. The host's
// limit must leave room for LLVM's red zone of 128 bytes, which a leaf function may use below the stack pointer without
// moving it. The host may enlarge the stack and return.
func (w *rewriter) appendStackGuard(out []byte) []byte {
	return w.appendGuard(out, TrapStack, func(out []byte) []byte {
		out = append(out, opGlobalGet, 0) // global 0 is the stack pointer
		out = appendU32(append(out, opGlobalGet), w.gStackLow)
		out = appendU32(append(out, opI32Sub, opGlobalGet), w.gStackSize)
		return append(out, opI32GtU)
	})
}

// appendGuard emits: if condition { trap(code); if condition { unreachable } }. The host's trap function either panics, or
// raises the limit and returns.
func (w *rewriter) appendGuard(out []byte, code Trap, appendCondition func([]byte) []byte) []byte {
	out = append(appendCondition(out), opIf, blockEmpty)
	out = appendS64(append(out, opI32Const), int64(code))
	out = appendU32(append(out, opCall), w.fnTrap)
	out = append(appendCondition(out), opIf, blockEmpty)
	return append(out, opUnreachable, opEnd, opEnd)
}

// growBody returns the body of the function that replaces memory.grow: (param n i32) (result i32) (local wanted i32).
//
// Like every function body, it starts with the number of declarations of locals. The helpers without locals start with 0.
func (w *rewriter) growBody() []byte {
	const n, wanted = 0, 1 // indices of the locals
	// deny emits: if the condition on the operand stack holds { denied = 1; return -1 }.
	deny := func(b []byte) []byte {
		b = append(b, opIf, blockEmpty, opI32Const, 1)
		b = appendU32(append(b, opGlobalSet), w.gDenied)
		return append(b, opI32Const, minusOne, opReturn, opEnd)
	}
	b := []byte{1, 1, typeI32} // one declaration, of one local of type i32
	// if n > 65536 { deny }, so that pages + n cannot overflow
	b = appendS64(append(b, opLocalGet, n, opI32Const), 65536)
	b = deny(append(b, opI32GtU))
	// wanted = pages + n; if wanted > maxPages { trap(pages); if wanted > maxPages { deny } }
	b = appendU32(append(b, opGlobalGet), w.gPages)
	b = appendU32(append(b, opLocalGet, n, opI32Add, opLocalTee, wanted, opGlobalGet), w.gMaxPages)
	b = append(b, opI32GtU, opIf, blockEmpty, opI32Const, byte(TrapPages))
	b = appendU32(append(b, opCall), w.fnTrap)
	b = appendU32(append(b, opLocalGet, wanted, opGlobalGet), w.gMaxPages)
	b = append(deny(append(b, opI32GtU)), opEnd)
	// if wanted > memory.size { if memory.grow(wanted - memory.size) == -1 { deny } }
	b = append(b, opLocalGet, wanted, opMemorySize, 0, opI32GtU, opIf, blockEmpty)
	b = append(b, opLocalGet, wanted, opMemorySize, 0, opI32Sub, opMemoryGrow, 0, opI32Const, minusOne, opI32Eq)
	b = append(deny(b), opEnd)
	// old = pages; pages = wanted; return old
	b = appendU32(append(b, opGlobalGet), w.gPages)
	b = appendU32(append(b, opLocalGet, wanted, opGlobalSet), w.gPages)
	return append(b, opEnd)
}

// Compiled code cannot be interrupted within an instruction, so a long copy or fill is split into pieces. Each piece
// takes a few tens of microseconds, and is charged before it starts.
const (
	bulkPiece     = 256 << 10 // bytes
	bulkFuelShift = 8         // 2⁸ bytes cost one unit of fuel, because they take about as long as one iteration of a short loop
)

// bulkBody returns the body of the function that replaces memory.copy or memory.fill: (param to i32) (param from i32)
// (param n i32). For a fill, the second parameter is the value. An operation that is out of bounds traps after some pieces
// have been written, and not before the first as the specification demands. That is harmless, because no instance is used
// after a trap.
func (w *rewriter) bulkBody(instruction byte) []byte {
	const to, from, n = 0, 1, 2 // indices of the parameters
	pushPieceSize := appendS64([]byte{opI32Const}, bulkPiece)
	var b []byte
	emit := func(fragments ...[]byte) { b = append(b, bytes.Join(fragments, nil)...) }
	move := []byte{opPrefixFC, instruction, 0} // the original instruction, with one memory index for a fill and two for a copy
	if instruction == bulkCopy {
		move = append(move, 0)
	}
	charge := func(length []byte) {
		b = appendU32(append(b, opGlobalGet), w.gFuel)
		emit(length, []byte{opI32Const, bulkFuelShift, opI32ShrU, opI64ExtendI32U})
		b = w.appendDeduction(b)
	}

	// loop { if n <= piece { charge(n); move(to, from, n); return }; charge(piece)
	emit([]byte{0, opLoop, blockEmpty, opLocalGet, n}, pushPieceSize, []byte{opI32GtU, opI32Eqz, opIf, blockEmpty})
	charge([]byte{opLocalGet, n})
	emit([]byte{opLocalGet, to, opLocalGet, from, opLocalGet, n}, move, []byte{opReturn, opEnd})
	charge(pushPieceSize)
	if instruction == bulkCopy {
		// If the target starts inside the source, the last piece must be copied first:
		// if to - from < n (unsigned) { n -= piece; move(to + n, from + n, piece); continue }
		emit([]byte{opLocalGet, to, opLocalGet, from, opI32Sub, opLocalGet, n, opI32LtU, opIf, blockEmpty})
		emit([]byte{opLocalGet, n}, pushPieceSize, []byte{opI32Sub, opLocalSet, n})
		emit([]byte{opLocalGet, to, opLocalGet, n, opI32Add, opLocalGet, from, opLocalGet, n, opI32Add}, pushPieceSize, move, []byte{opBr, 1, opEnd})
	}
	// move(to, from, piece); to += piece; n -= piece; for a copy, also from += piece; continue }
	emit([]byte{opLocalGet, to, opLocalGet, from}, pushPieceSize, move)
	emit([]byte{opLocalGet, to}, pushPieceSize, []byte{opI32Add, opLocalSet, to, opLocalGet, n}, pushPieceSize, []byte{opI32Sub, opLocalSet, n})
	if instruction == bulkCopy {
		emit([]byte{opLocalGet, from}, pushPieceSize, []byte{opI32Add, opLocalSet, from})
	}
	return append(b, opBr, 0, opEnd, opEnd)
}

// sizeBody returns the body of a function that gives the usable size of a heap block of dlmalloc: (param block i32)
// (result i32). The word before the block holds the size, including that word, with flags in its low three bits.
func sizeBody() []byte {
	const minusEight = 0x78 // as a signed LEB128
	// if block == 0 { return 0 }
	b := []byte{0, opLocalGet, 0, opI32Eqz, opIf, blockEmpty, opI32Const, 0, opReturn, opEnd}
	// return (load(block - 4) & -8) - 4
	b = append(b, opLocalGet, 0, opI32Const, 4, opI32Sub, opI32Load, 2, 0) // the load has an alignment of 2² bytes and an offset of 0
	return append(b, opI32Const, minusEight, opI32And, opI32Const, 4, opI32Sub, opEnd)
}
