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

// rewriter holds what the emitted code refers to.
type rewriter struct {
	firstDefined uint32 // function indices from here on are shifted
	shift        uint32
	fnRefuel     uint32
	fnTrap       uint32
	fnGrow       uint32
	fnSize       uint32
	fnCopy       uint32
	fnFill       uint32
	gFuel        uint32
	gDepth       uint32
	gMaxDepth    uint32
	gStackLow    uint32
	gStackSize   uint32
	gPages       uint32
	gMaxPages    uint32
	gDenied      uint32
}

func (w *rewriter) fn(i uint32) uint32 {
	if i >= w.firstDefined {
		return i + w.shift
	}
	return i
}

// body rewrites one function body (locals and expression, without its size).
func (w *rewriter) body(in []byte, result byte) ([]byte, error) {
	r := &reader{b: in}
	groups := r.u32()
	for i := uint32(0); i < groups && r.err == nil; i++ {
		r.u32()
		r.byte()
	}
	if r.err != nil {
		return nil, r.err
	}
	out := append([]byte(nil), in[:r.pos]...)
	calls, err := hasCalls(in[r.pos:])
	if err != nil {
		return nil, err
	}
	if calls {
		// The whole body becomes a block, so that a branch to the function's own label also passes the decrement.
		out = w.enter(out)
		out = append(out, opBlock, result)
	}
	if out, err = w.expression(out, r, calls); err != nil {
		return nil, err
	}
	if calls {
		out = w.leave(out)
		out = append(out, opEnd)
	}
	return out, r.end()
}

// hasCalls reports whether an expression calls anything. A function that does not, and has no loop, runs a bounded
// number of instructions and is paid for by its caller.
func hasCalls(expr []byte) (bool, error) {
	r := &reader{b: expr}
	for r.more() {
		switch op := r.byte(); op {
		case opCall, opCallInd:
			return true, nil
		default:
			r.skipImmediates(op)
		}
	}
	return false, r.err
}

// expression copies instructions up to and including the end that closes the function, instrumenting on the way.
func (w *rewriter) expression(out []byte, r *reader, counted bool) ([]byte, error) {
	for depth := 1; depth > 0 && r.err == nil; {
		start := r.pos
		op := r.byte()
		switch op {
		case opCall:
			out = appendU32(append(out, opCall), w.fn(r.u32()))
			continue
		case opMemorySize:
			r.byte()
			out = appendU32(append(out, opGlobalGet), w.gPages)
			continue
		case opMemoryGrow:
			r.byte()
			out = appendU32(append(out, opCall), w.fnGrow)
			continue
		case opGlobalSet:
			index := r.u32()
			out = appendU32(append(out, opGlobalSet), index)
			if index == 0 {
				out = w.guardStack(out)
			}
			continue
		case opPrefixFC:
			if bulk := w.bulk(r); bulk != 0 {
				out = appendU32(append(out, opCall), bulk)
				continue
			}
		case opReturn:
			if counted {
				out = w.leave(out)
			}
		case opEnd:
			depth--
		case opBlock, opIf, opLoop:
			depth++
		}
		r.skipImmediates(op)
		out = append(out, r.b[start:r.pos]...)
		if op == opLoop {
			out = w.charge(out, 1)
		}
	}
	return out, r.err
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

// enter emits the fuel charge and: depth += 1; if depth > max { trap(depth) }. The host may raise max and return.
func (w *rewriter) enter(out []byte) []byte {
	out = w.charge(out, 1)
	out = appendU32(append(out, opGlobalGet), w.gDepth)
	out = append(out, opI32Const, 1, opI32Add)
	return w.guardDepth(appendU32(append(out, opGlobalSet), w.gDepth))
}

func (w *rewriter) guardDepth(out []byte) []byte {
	return w.guard(out, TrapDepth, func(out []byte) []byte {
		out = appendU32(append(out, opGlobalGet), w.gDepth)
		out = appendU32(append(out, opGlobalGet), w.gMaxDepth)
		return append(out, opI32GtU)
	})
}

func (w *rewriter) leave(out []byte) []byte {
	out = appendU32(append(out, opGlobalGet), w.gDepth)
	out = append(out, opI32Const, 1, opI32Sub)
	return appendU32(append(out, opGlobalSet), w.gDepth)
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

// bulk returns the function that stands for memory.copy or memory.fill, and moves past the instruction. For others it is 0.
func (w *rewriter) bulk(r *reader) uint32 {
	ahead := *r
	switch ahead.u32() {
	case bulkCopy:
		r.skipPrefixed()
		return w.fnCopy
	case bulkFill:
		r.skipPrefixed()
		return w.fnFill
	}
	return 0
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

// skipImmediates moves past the operands of op, refusing what the pass does not know.
func (r *reader) skipImmediates(op byte) {
	switch {
	case op == opBlock || op == opLoop || op == opIf:
		r.skipLEB(5) // block type: s33
	case op == opBr || op == opBrIf || op == opCall || op >= opLocalGet && op <= opGlobalSet:
		r.u32()
	case op == opBrTable:
		for n := r.u32(); n > 0 && r.err == nil; n-- {
			r.u32()
		}
		r.u32()
	case op == opCallInd:
		r.u32()
		r.u32()
	case op >= 0x28 && op <= 0x3e: // loads and stores: align, offset
		r.u32()
		r.u32()
	case op == opMemorySize || op == opMemoryGrow:
		r.byte()
	case op == opI32Const:
		r.skipLEB(5)
	case op == opI64Const:
		r.skipLEB(10)
	case op == 0x43:
		r.take(4)
	case op == 0x44:
		r.take(8)
	case op == opPrefixFC:
		r.skipPrefixed()
	case op <= 0x01, op == 0x05, op == opEnd, op == opReturn, op == 0x1a, op == 0x1b, op >= 0x45 && op <= 0xc4:
	default:
		r.fail("unknown opcode")
	}
}

func (r *reader) skipPrefixed() {
	switch sub := r.u32(); {
	case sub <= 7: // saturating conversions
	case sub == 10: // memory.copy
		r.take(2)
	case sub == 11: // memory.fill
		r.take(1)
	default: // memory.init and table instructions would change state that a snapshot does not hold
		r.fail("unsupported bulk instruction")
	}
}
