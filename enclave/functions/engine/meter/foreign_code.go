package meter

import (
	"runtime"
	"slices"
)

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

// chargeBody pays for a number of items, and leaves the number on the stack: (param n i32) (result i32).
func (w *rewriter) chargeBody() []byte {
	b := appendU32([]byte{0, opGlobalGet}, w.gFuel)
	b = w.pay(append(b, opLocalGet, 0, opI32Const, itemsShift, opI32ShrU, opI64ExtendI32U))
	return append(b, opLocalGet, 0, opEnd)
}

// shortCopyBody is the replacement of memory.copy: (param to i32) (param from i32) (param n i32). Rust copies even single bytes with
// that instruction, for which wazero saves all registers. So up to 16 bytes move as a first and a last word, which may overlap. Both
// are loaded before one is stored.
func (w *rewriter) shortCopyBody() []byte {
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
	return append(appendU32(b, w.fnDefined+fnCopy), opEnd)
}

// wazero 1.12.0 computes wrong remainders on arm64 when registers are scarce. So there each remainder is a call of a function that has
// only this instruction. The first release of wazero with its commit 89079b91 does not need that.
const wrongRemainders = runtime.GOARCH == "arm64"

// remainders are the opcodes of i32.rem_s, i32.rem_u, i64.rem_s and i64.rem_u.
var remainders = []byte{0x6f, 0x70, 0x81, 0x82}

// function rewrites one body. Its entry pays for the instructions behind its last charge. A function that calls adds to the depth
// by its size. The JavaScript engine has no long straight code, so there a call costs one unit and one frame.
func (w *rewriter) function(out []byte, b body, blockType []byte) []byte {
	out = append(out, b.locals...)
	entry, frames := int64(1), int64(1)
	if !w.m.engine {
		entry = price(min(b.instructions, longestPath) + b.variables/8)
		frames += int64((len(b.code) + b.calls*w.widest + 2*b.variables) / frameBytes)
	}
	if b.calls > 0 || (!w.m.engine && max(b.instructions, b.variables) > callLength) {
		out = w.charge(out, entry)
	}
	if b.calls == 0 {
		return w.instructions(out, b.code, nil)
	}
	out = w.guardDepth(w.changeDepth(out, opI32Add, frames))
	leave := w.changeDepth(nil, opI32Sub, frames)
	out = append(append(out, opBlock), blockType...) // a branch to the function's own label must pass the decrement
	return append(append(w.instructions(out, b.code, leave), leave...), opEnd)
}

// label is an open block. Its lengths count instructions since the last charge.
type label struct {
	loop    bool
	priceAt int // of a loop: where the output has the price of one turn
	atIf    int // the length at the condition of an if
	atEnd   int // the longest path that branches to the end
}

// pathLengths decides where a function is charged. The rewriter and the estimate of the compiler's work both follow it.
type pathLengths struct {
	open   []label
	length int
}

func (p *pathLengths) target(depth uint32) *label { return &p.open[len(p.open)-1-int(depth)] }

// reach returns the price that is due before an instruction, or 0.
func (p *pathLengths) reach(in *instruction) (due int64) {
	if p.length++; p.length >= longestPath || (in.op == opLoop && p.length > perFuel) {
		due, p.length = price(p.length), 0
	}
	return due
}

// pass moves behind an instruction.
func (p *pathLengths) pass(in *instruction) {
	for _, depth := range in.labels {
		if l := p.target(depth); !l.loop {
			l.atEnd = max(l.atEnd, p.length)
		}
	}
	switch top := p.target(0); in.op {
	case opBlock:
		p.open = append(p.open, label{})
	case opIf:
		p.open = append(p.open, label{atIf: p.length})
	case opLoop:
		p.open, p.length = append(p.open, label{loop: true}), 0
	case opElse:
		top.atEnd, p.length = max(top.atEnd, p.length), top.atIf
	case opEnd:
		p.open, p.length = p.open[:len(p.open)-1], max(p.length, top.atIf, top.atEnd)
	case opBr, opBrTable, opReturn, opUnreachable:
		p.length = 0
	case opCall, opCallInd, opMemoryGrow, opPrefixFC:
		p.length += callLength
	}
}

// instructions copies parsed code, and instruments it. leave is put before each return.
func (w *rewriter) instructions(out, code, leave []byte) []byte {
	r, paths := &reader{b: code}, pathLengths{open: []label{{}}}
	var in instruction
	for r.more() {
		start := r.pos
		w.m.instruction(r, &in)
		if !w.m.engine {
			if due := paths.reach(&in); due > 0 {
				out = w.charge(out, due)
			}
			for _, depth := range in.labels {
				if l := paths.target(depth); l.loop {
					out[l.priceAt] = max(out[l.priceAt], byte(price(paths.length)))
				}
			}
		}
		out = w.replace(out, &in, code[start:r.pos], leave)
		if paths.pass(&in); in.op == opLoop {
			out = append(appendU32(append(out, opGlobalGet), w.gFuel), opI64Const, 1)
			paths.target(0).priceAt = len(out) - 1
			out = w.pay(out)
		}
	}
	return out
}

// replace appends what stands for one instruction.
func (w *rewriter) replace(out []byte, in *instruction, raw, leave []byte) []byte {
	call := func(f uint32) []byte { return appendU32(append(out, opCall), f) }
	if w.fnRemainders != 0 && slices.Contains(remainders, in.op) {
		return call(w.fnRemainders + uint32(slices.Index(remainders, in.op)))
	}
	switch in.op {
	case opCall:
		return call(w.m.shift(in.index))
	case opMemoryGrow:
		return call(w.fnDefined + fnGrow)
	case opMemorySize:
		return appendU32(append(out, opGlobalGet), w.gPages)
	case opRefFunc: // wazero allocates for each one that runs, and keeps that as long as the instance
		return appendU32(append(out, opGlobalGet), w.gRefs+w.m.refGlobal[in.index])
	case opGlobalSet:
		if w.m.engine { // its only mutable global is the stack pointer
			return w.guardStack(appendU32(append(out, opGlobalSet), in.index))
		}
	case opReturn:
		out = append(out, leave...)
	case opPrefixFC:
		switch in.index {
		case bulkCopy:
			if w.m.engine {
				return call(w.fnDefined + fnCopy)
			}
			return call(w.fnDefined + fnShortCopy)
		case bulkFill:
			return call(w.fnDefined + fnFill)
		case memoryInit, tableInit, tableCopy, tableGrow, tableFill: // the last operand is the number of items
			out = call(w.fnDefined + fnCharge)
		}
	}
	return append(out, raw...)
}
