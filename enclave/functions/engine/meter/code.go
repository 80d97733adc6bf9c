package meter

import "bytes"

// Opcodes that the pass looks at or emits, §5.4.
const (
	opUnreachable, opBlock, opLoop, opIf, opEnd          = 0x00, 0x02, 0x03, 0x04, 0x0b
	opBr, opBrIf, opBrTable, opReturn, opCall, opCallInd = 0x0c, 0x0d, 0x0e, 0x0f, 0x10, 0x11
	opLocalGet, opLocalTee, opGlobalGet, opGlobalSet     = 0x20, 0x22, 0x23, 0x24
	opMemorySize, opMemoryGrow, opI32Const, opI64Const   = 0x3f, 0x40, 0x41, 0x42
	opI32Eq, opI32LtU, opI32GtU, opI64LtS, opI32Add      = 0x46, 0x49, 0x4b, 0x53, 0x6a
	opI32Sub, opI64Sub, opPrefixFC, blockEmpty           = 0x6b, 0x7d, 0xfc, 0x40
	opI32Load, opI32Eqz, opI32And                        = 0x28, 0x45, 0x71
	opLocalSet, opI32ShrU, opI64ExtendI32U               = 0x21, 0x76, 0xad
)

// The instructions behind opPrefixFC that move any number of bytes.
const bulkCopy, bulkFill = 10, 11

// The functions that the pass defines, in their order. The JavaScript engine has none from fnCharge on.
const (
	fnGrow = iota
	fnSize
	fnCopy
	fnFill
	fnCharge
	fnShortCopy
)

// rewriter holds what the emitted code refers to.
type rewriter struct {
	m                *foreign
	fnRefuel, fnTrap uint32
	fnDefined        uint32   // the first function that the pass defines
	fnRemainders     uint32   // the first of the functions for remainders, or 0
	blockTypes       [][]byte // for each type
	widest           int      // the most results of any type
	meterGlobals
}

// meterGlobals are the indices of the pass's globals.
type meterGlobals struct {
	gFuel, gDepth, gMaxDepth, gPages, gMaxPages, gDenied uint32
	gStackLow, gStackSize                                uint32 // of the JavaScript engine
	gRefs                                                uint32 // the first of those that stand for ref.func
}

// charge emits: fuel -= n; if fuel < 0 { refuel() }.
func (w *rewriter) charge(out []byte, n int64) []byte {
	out = appendU32(append(out, opGlobalGet), w.gFuel)
	return w.pay(appendS64(append(out, opI64Const), n))
}

// pay emits the rest of a charge. Fuel and price are on the operand stack.
func (w *rewriter) pay(out []byte) []byte {
	out = append(out, opI64Sub)
	out = appendU32(append(out, opGlobalSet), w.gFuel)
	out = appendU32(append(out, opGlobalGet), w.gFuel)
	out = append(out, opI64Const, 0, opI64LtS, opIf, blockEmpty)
	out = appendU32(append(out, opCall), w.fnRefuel)
	return append(out, opEnd)
}

// changeDepth emits: depth = depth op frames.
func (w *rewriter) changeDepth(out []byte, op byte, frames int64) []byte {
	out = appendU32(append(out, opGlobalGet), w.gDepth)
	out = appendS64(append(out, opI32Const), frames)
	return appendU32(append(out, op, opGlobalSet), w.gDepth)
}

// guardDepth emits: if depth > max { trap(depth) }. The host may raise max and return.
func (w *rewriter) guardDepth(out []byte) []byte {
	return w.guard(out, TrapDepth, func(out []byte) []byte {
		out = appendU32(append(out, opGlobalGet), w.gDepth)
		out = appendU32(append(out, opGlobalGet), w.gMaxDepth)
		return append(out, opI32GtU)
	})
}

// guardStack emits: if sp - stackLow > stackSize (unsigned) { trap(stack) }. One comparison finds a pointer below the
// stack and one that a large frame (alloca) moved past address zero, which wraps. The host's limit leaves room for LLVM's
// red zone of 128 bytes, which a leaf function may use below the stack pointer without moving it. The host may give the stack
// more room and return.
func (w *rewriter) guardStack(out []byte) []byte {
	return w.guard(out, TrapStack, func(out []byte) []byte {
		out = append(out, opGlobalGet, 0)
		out = appendU32(append(out, opGlobalGet), w.gStackLow)
		out = appendU32(append(out, opI32Sub, opGlobalGet), w.gStackSize)
		return append(out, opI32GtU)
	})
}

// guard emits: if beyond { trap(code); if beyond { unreachable } }. The host panics, or returns when it has moved the limit.
func (w *rewriter) guard(out []byte, code Trap, beyond func([]byte) []byte) []byte {
	out = append(beyond(out), opIf, blockEmpty)
	out = appendS64(append(out, opI32Const), int64(code))
	out = appendU32(append(out, opCall), w.fnTrap)
	out = append(beyond(out), opIf, blockEmpty)
	return append(out, opUnreachable, opEnd, opEnd)
}

// growBody is the replacement of memory.grow: (param n i32) (result i32) (local wanted i32).
func (w *rewriter) growBody() []byte {
	const n, wanted = 0, 1
	deny := func(b []byte) []byte {
		b = append(b, opIf, blockEmpty, opI32Const, 1)
		b = appendU32(append(b, opGlobalSet), w.gDenied)
		return append(b, opI32Const, 0x7f, opReturn, opEnd)
	}
	b := []byte{1, 1, typeI32} // one local
	// if n > 65536 { deny }: then pages + n cannot wrap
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
	b = append(b, opLocalGet, wanted, opMemorySize, 0, opI32Sub, opMemoryGrow, 0, opI32Const, 0x7f, opI32Eq)
	b = append(deny(b), opEnd)
	// old = pages; pages = wanted; return old
	b = appendU32(append(b, opGlobalGet), w.gPages)
	b = appendU32(append(b, opLocalGet, wanted, opGlobalSet), w.gPages)
	return append(b, opEnd)
}

// Compiled code cannot be interrupted within an instruction, so a long copy is made in pieces. Each takes some ten microseconds
// and is paid for before it begins.
const (
	bulkPiece   = 256 << 10 // bytes
	bulkPerFuel = 8         // 2⁸ bytes cost one unit: they take about as long as a turn of a short loop
)

// bulkBody is the replacement of memory.copy or memory.fill: (param to i32) (param from i32, or the value) (param n i32). One
// that is out of bounds traps after some pieces instead of before the first. No instance is used after a trap.
func (w *rewriter) bulkBody(instruction byte) []byte {
	const to, from, n = 0, 1, 2
	piece := appendS64([]byte{opI32Const}, bulkPiece)
	var b []byte
	emit := func(pieces ...[]byte) { b = append(b, bytes.Join(pieces, nil)...) }
	move := []byte{opPrefixFC, instruction, 0}
	if instruction == bulkCopy {
		move = append(move, 0)
	}
	pay := func(length []byte) {
		b = appendU32(append(b, opGlobalGet), w.gFuel)
		emit(length, []byte{opI32Const, bulkPerFuel, opI32ShrU, opI64ExtendI32U})
		b = w.pay(b)
	}
	// loop { if n <= piece { pay(n); move(to, from, n); return }
	emit([]byte{0, opLoop, blockEmpty, opLocalGet, n}, piece, []byte{opI32GtU, opI32Eqz, opIf, blockEmpty})
	pay([]byte{opLocalGet, n})
	emit([]byte{opLocalGet, to, opLocalGet, from, opLocalGet, n}, move, []byte{opReturn, opEnd})
	pay(piece)
	if instruction == bulkCopy {
		// if to - from < n (unsigned) { the target begins within the source, whose end has to go first:
		//   n -= piece; move(to + n, from + n, piece); continue }
		emit([]byte{opLocalGet, to, opLocalGet, from, opI32Sub, opLocalGet, n, opI32LtU, opIf, blockEmpty})
		emit([]byte{opLocalGet, n}, piece, []byte{opI32Sub, opLocalSet, n})
		emit([]byte{opLocalGet, to, opLocalGet, n, opI32Add, opLocalGet, from, opLocalGet, n, opI32Add}, piece, move, []byte{opBr, 1, opEnd})
	}
	// move(to, from, piece); to += piece; n -= piece; and for a copy from += piece }
	emit([]byte{opLocalGet, to, opLocalGet, from}, piece, move)
	emit([]byte{opLocalGet, to}, piece, []byte{opI32Add, opLocalSet, to, opLocalGet, n}, piece, []byte{opI32Sub, opLocalSet, n})
	if instruction == bulkCopy {
		emit([]byte{opLocalGet, from}, piece, []byte{opI32Add, opLocalSet, from})
	}
	return append(b, opBr, 0, opEnd, opEnd)
}

// sizeBody tells how many bytes of a block of dlmalloc's its owner may use: (param block i32) (result i32). The word before
// the block has its size with that word, and flags in the low bits.
func sizeBody() []byte {
	b := []byte{0, opLocalGet, 0, opI32Eqz, opIf, blockEmpty, opI32Const, 0, opReturn, opEnd}
	b = append(b, opLocalGet, 0, opI32Const, 4, opI32Sub, opI32Load, 2, 0)
	return append(b, opI32Const, 0x78, opI32And, opI32Const, 4, opI32Sub, opEnd) // & -8 - 4
}
