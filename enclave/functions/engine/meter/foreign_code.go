package meter

import "slices"

// A foreign function may be one straight line of a megabyte. So the pass follows the longest path since the last charge, and the
// next charge pays for it.
const (
	perFuel     = 32   // instructions that cost one unit
	longestPath = 256  // instructions without a charge
	callLength  = 16   // instructions that a call counts as; a leaf function so short is not charged
	frameBytes  = 4096 // of code and locals, that count as one more frame of depth
	itemsShift  = 4    // 2⁴ bytes of memory.init, or entries of a table, cost one unit
)

func price(instructions int) int64 { return int64(1 + instructions/perFuel) }

type foreignRewriter struct {
	rewriter
	m           *foreign
	fnCharge    uint32
	fnShortCopy uint32
	gRefs       uint32
	blockTypes  [][]byte // for each type
	widest      int      // the most results of any type
}

func (w *foreignRewriter) code() []byte {
	m := w.m
	out := appendU32(make([]byte, 0, 2*len(m.raw[secCode])), uint32(len(m.bodies))+5)
	add := func(body []byte) { out = append(appendU32(out, uint32(len(body))), body...) }
	var buffer []byte
	for i, b := range m.bodies {
		buffer = w.function(buffer[:0], b, w.blockTypes[m.functions[len(m.Imports)+i]])
		add(buffer)
	}
	add(w.growBody())
	add(w.bulkBody(bulkCopy))
	add(w.bulkBody(bulkFill))
	add(w.chargeBody())
	add(w.shortCopyBody())
	return out
}

// chargeBody pays for a number of items, and leaves the number on the stack: (param n i32) (result i32).
func (w *foreignRewriter) chargeBody() []byte {
	b := appendU32([]byte{0, opGlobalGet}, w.gFuel)
	b = w.pay(append(b, opLocalGet, 0, opI32Const, itemsShift, opI32ShrU, opI64ExtendI32U))
	return append(b, opLocalGet, 0, opEnd)
}

// shortCopyBody is the replacement of memory.copy: (param to i32) (param from i32) (param n i32). Rust copies even single bytes with
// that instruction, for which wazero saves all registers. So up to 16 bytes move as a first and a last word, which may overlap. Both
// are loaded before one is stored.
func (w *foreignRewriter) shortCopyBody() []byte {
	const to, from, n = 0, 1, 2
	b := []byte{0, opLocalGet, n, opI32Const, 17, opI32LtU, opIf, blockEmpty}
	for _, word := range []struct{ size, load, store byte }{{8, 0x29, 0x37}, {4, 0x28, 0x36}, {2, 0x2f, 0x3b}, {1, 0x2d, 0x3a}} {
		last := func(start byte) []byte {
			return []byte{opLocalGet, start, opLocalGet, n, opI32Add, opI32Const, word.size, opI32Sub}
		}
		load, store := []byte{word.load, 0, 0}, []byte{word.store, 0, 0}
		b = slices.Concat(b, []byte{opLocalGet, n, opI32Const, word.size - 1, opI32GtU, opIf, blockEmpty},
			[]byte{opLocalGet, to, opLocalGet, from}, load, last(to), last(from), load, store, store, []byte{opReturn, opEnd})
	}
	b = append(b, opEnd, opLocalGet, to, opLocalGet, from, opLocalGet, n, opCall)
	return append(appendU32(b, w.fnCopy), opEnd)
}

// function rewrites one body. Its entry pays for the instructions behind its last charge. A function that calls adds to the depth
// by its size, which bounds its frame on the native stack.
func (w *foreignRewriter) function(out []byte, b body, blockType []byte) []byte {
	out = append(out, b.locals...)
	if b.calls > 0 || b.instructions > callLength || b.variables > callLength {
		out = w.charge(out, price(min(b.instructions, longestPath)+b.variables/8))
	}
	if b.calls == 0 {
		return w.instructions(out, b.code, nil)
	}
	frames := int64(1 + (len(b.code)+b.calls*w.widest+2*b.variables)/frameBytes)
	out = w.guardDepth(w.addDepth(out, frames))
	leave := w.addDepth(nil, -frames)
	out = append(append(out, opBlock), blockType...) // a branch to the function's own label must pass the decrement
	return append(append(w.instructions(out, b.code, leave), leave...), opEnd)
}

func (w *foreignRewriter) addDepth(out []byte, n int64) []byte {
	out = appendU32(append(out, opGlobalGet), w.gDepth)
	out = appendS64(append(out, opI32Const), n)
	return appendU32(append(out, opI32Add, opGlobalSet), w.gDepth)
}

// label is an open block. Its lengths count instructions since the last charge.
type label struct {
	priceAt int // of a loop: where the output has the price of one turn
	atIf    int // the length at the condition of an if
	atEnd   int // the longest path that branches to the end
}

// instructions copies validated code, and instruments it. leave is put before each return.
func (w *foreignRewriter) instructions(out, code, leave []byte) []byte {
	r, open, length := &reader{b: code}, []label{{}}, 0
	var in instruction
	for r.more() {
		start := r.pos
		w.m.instruction(r, &in)
		if length++; length >= longestPath || in.op == opLoop && length > perFuel {
			out, length = w.charge(out, price(length)), 0
		}
		for _, depth := range in.labels {
			if l := &open[len(open)-1-int(depth)]; l.priceAt != 0 {
				out[l.priceAt] = max(out[l.priceAt], byte(price(length)))
			} else {
				l.atEnd = max(l.atEnd, length)
			}
		}
		out = w.replace(out, &in, code[start:r.pos], leave)
		switch top := &open[len(open)-1]; in.op {
		case opBlock:
			open = append(open, label{})
		case opIf:
			open = append(open, label{atIf: length})
		case opLoop:
			out = append(appendU32(append(out, opGlobalGet), w.gFuel), opI64Const, 1)
			open = append(open, label{priceAt: len(out) - 1})
			out, length = w.pay(out), 0
		case opElse:
			top.atEnd, length = max(top.atEnd, length), top.atIf
		case opEnd:
			open, length = open[:len(open)-1], max(length, top.atIf, top.atEnd)
		case opBr, opBrTable, opReturn, opUnreachable:
			length = 0
		case opCall, opCallInd, opMemoryGrow, opPrefixFC:
			length += callLength
		}
	}
	return out
}

// replace appends what stands for one instruction.
func (w *foreignRewriter) replace(out []byte, in *instruction, raw, leave []byte) []byte {
	call := func(f uint32) []byte { return appendU32(append(out, opCall), f) }
	switch in.op {
	case opCall:
		return call(w.m.shift(in.index))
	case opMemoryGrow:
		return call(w.fnGrow)
	case opMemorySize:
		return appendU32(append(out, opGlobalGet), w.gPages)
	case opRefFunc: // wazero allocates for each one that runs, and keeps that as long as the instance
		return appendU32(append(out, opGlobalGet), w.gRefs+w.m.refGlobal[in.index])
	case opReturn:
		out = append(out, leave...)
	case opPrefixFC:
		switch in.index {
		case bulkCopy:
			return call(w.fnShortCopy)
		case bulkFill:
			return call(w.fnFill)
		case memoryInit, tableInit, tableCopy, tableGrow, tableFill: // the last operand is the number of items
			out = call(w.fnCharge)
		}
	}
	return append(out, raw...)
}
