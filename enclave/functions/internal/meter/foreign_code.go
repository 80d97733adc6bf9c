package meter

import (
	"runtime"
	"slices"
)

// A function of a foreign (untrusted) module may consist of a megabyte of straight-line code, so charging fuel only at loops
// and calls is not enough. The instrumentation pass tracks the longest path since the previous charge, and the next charge
// pays for that path.
const (
	instructionsPerFuel = 32   // instructions that cost one unit of fuel
	maxUnchargedPath    = 256  // instructions after which the pass inserts a charge
	callLength          = 16   // instructions that a call counts as; a leaf function of at most this length is not charged
	frameBytes          = 4096 // bytes of code and locals that count as one additional frame of depth
	itemsShift          = 4    // 2⁴ bytes of memory.init, or entries of a table, cost one unit of fuel
)

// fuelFor returns the fuel that a path of the given length costs.
func fuelFor(instructions int) int64 { return int64(1 + instructions/instructionsPerFuel) }

// chargeBody returns the body of a function that charges for n items and returns n: (param n i32) (result i32).
func (w *rewriter) chargeBody() []byte {
	b := appendU32([]byte{0, opGlobalGet}, w.gFuel) // the leading 0 declares no locals
	b = w.appendDeduction(append(b, opLocalGet, 0, opI32Const, itemsShift, opI32ShrU, opI64ExtendI32U))
	return append(b, opLocalGet, 0, opEnd)
}

// shortCopyBody returns the body of the function that replaces memory.copy in a foreign module: (param to i32)
// (param from i32) (param n i32).
//
// Rust uses memory.copy even for single bytes, and wazero saves all registers for that instruction. So the function
// copies up to 16 bytes as two words, the first and the last, which may overlap. It loads both before it stores either.
// It passes longer copies to fnCopy.
func (w *rewriter) shortCopyBody() []byte {
	const to, from, n = 0, 1, 2 // indices of the parameters
	words := []struct{ size, load, store byte }{
		{8, 0x29, 0x37}, // i64.load, i64.store
		{4, 0x28, 0x36}, // i32.load, i32.store
		{2, 0x2f, 0x3b}, // i32.load16_u, i32.store16
		{1, 0x2d, 0x3a}, // i32.load8_u, i32.store8
	}
	// if n < 17 {
	b := []byte{0, opLocalGet, n, opI32Const, 17, opI32LtU, opIf, blockEmpty}
	for _, word := range words {
		// lastWord emits: start + n - size.
		lastWord := func(start byte) []byte {
			return []byte{opLocalGet, start, opLocalGet, n, opI32Add, opI32Const, word.size, opI32Sub}
		}
		load := []byte{word.load, 0, 0} // the zeros are the alignment and the offset
		store := []byte{word.store, 0, 0}
		b = slices.Concat(b,
			[]byte{opLocalGet, n, opI32Const, word.size - 1, opI32GtU, opIf, blockEmpty}, // if n >= size {
			[]byte{opLocalGet, to, opLocalGet, from}, load,                               // load the first word
			lastWord(to), lastWord(from), load, // load the last word
			store, store, // store both
			[]byte{opReturn, opEnd}, // return }
		)
	}
	// }; fnCopy(to, from, n)
	b = append(b, opEnd, opLocalGet, to, opLocalGet, from, opLocalGet, n, opCall)
	return append(appendU32(b, w.fnDefined+fnCopy), opEnd)
}

// wrongRemainders enables a workaround for wazero 1.12.0, which computes wrong remainders on arm64 when registers are
// scarce. The pass then replaces each remainder instruction with a call of a function that contains only that
// instruction. The workaround can be removed with the first release of wazero that contains its commit 89079b91.
const wrongRemainders = runtime.GOARCH == "arm64"

// remainderOps are the opcodes of i32.rem_s, i32.rem_u, i64.rem_s and i64.rem_u.
var remainderOps = []byte{0x6f, 0x70, 0x81, 0x82}

// appendFunction appends the instrumented form of one function body.
//
// In a foreign module, the charge at the entry pays in advance for the instructions after the function's last charge,
// and a function that makes calls adds to the depth in proportion to its size. The JavaScript engine has no long
// straight-line code, so there a function that makes calls always costs one unit of fuel and one frame.
func (w *rewriter) appendFunction(out []byte, b body, blockType []byte) []byte {
	out = append(out, b.locals...)
	entryFuel := int64(1)
	frames := int64(1)
	if !w.m.isEngine {
		// Eight variables cost as much fuel as one instruction.
		entryFuel = fuelFor(min(b.instructions, maxUnchargedPath) + b.variables/8)
		// Estimate the size of the function's frame from its code, the results of its calls, and its variables.
		frameSize := len(b.code) + b.calls*w.maxResultCount + 2*b.variables
		frames += int64(frameSize / frameBytes)
	}
	isLongForeign := !w.m.isEngine && max(b.instructions, b.variables) > callLength
	if b.calls > 0 || isLongForeign {
		out = w.appendCharge(out, entryFuel)
	}
	if b.calls == 0 { // a leaf function does not count towards the depth
		return w.appendInstructions(out, b.code, nil)
	}

	out = w.appendDepthChange(out, opI32Add, frames)
	out = w.appendDepthGuard(out)
	decrementDepth := w.appendDepthChange(nil, opI32Sub, frames)
	// Wrap the body in a block, so that a branch to the function's own label also reaches the decrement.
	out = append(out, opBlock)
	out = append(out, blockType...)
	out = w.appendInstructions(out, b.code, decrementDepth) // the body's own end instruction closes the block
	out = append(out, decrementDepth...)
	return append(out, opEnd)
}

// label is an open block. Its path lengths count the instructions since the previous charge.
type label struct {
	loop         bool
	chargeOffset int // for a loop, the offset in the output of the one-byte constant that holds the fuel of an iteration
	atIf         int // for an if, the path length at its condition
	atEnd        int // the longest path that branches to the end of the block
}

// pathLengths tracks the longest path since the previous charge, and so decides where a function is charged. Both the
// rewriter and the estimate of the compiler's work use it.
type pathLengths struct {
	open   []label
	length int
}

// labelAt returns the block that a branch with the given depth targets.
func (p *pathLengths) labelAt(depth uint32) *label { return &p.open[len(p.open)-1-int(depth)] }

// chargeBefore counts an instruction, and returns the fuel that must be charged before it, or 0.
func (p *pathLengths) chargeBefore(in *instruction) (due int64) {
	p.length++
	longPathEntersLoop := in.op == opLoop && p.length > instructionsPerFuel
	if p.length >= maxUnchargedPath || longPathEntersLoop {
		due = fuelFor(p.length)
		p.length = 0
	}
	return due
}

// advancePast applies the control flow of an instruction, so that p describes the position after it.
func (p *pathLengths) advancePast(in *instruction) {
	for _, depth := range in.labels {
		if l := p.labelAt(depth); !l.loop {
			l.atEnd = max(l.atEnd, p.length)
		}
	}
	top := p.labelAt(0)
	switch in.op {
	case opBlock:
		p.open = append(p.open, label{})
	case opIf:
		p.open = append(p.open, label{atIf: p.length})
	case opLoop:
		p.open = append(p.open, label{loop: true})
		p.length = 0
	case opElse:
		top.atEnd = max(top.atEnd, p.length)
		p.length = top.atIf
	case opEnd:
		p.length = max(p.length, top.atIf, top.atEnd)
		p.open = p.open[:len(p.open)-1]
	case opBr, opBrTable, opReturn, opUnreachable: // no path continues to the next instruction
		p.length = 0
	case opCall, opCallInd, opMemoryGrow, opPrefixFC:
		p.length += callLength
	}
}

// appendInstructions appends an instrumented copy of code, which must have been parsed before. It inserts the instructions
// in decrementDepth before each return instruction.
func (w *rewriter) appendInstructions(out, code, decrementDepth []byte) []byte {
	r := &reader{b: code}
	paths := pathLengths{open: []label{{}}} // the function itself is the outermost block
	var in instruction
	for r.hasMore() {
		start := r.pos
		w.m.readInstruction(r, &in)
		if !w.m.isEngine {
			if due := paths.chargeBefore(&in); due > 0 {
				out = w.appendCharge(out, due)
			}
			// A branch back to a loop raises the loop's charge to cover the path that leads to the branch.
			for _, depth := range in.labels {
				if l := paths.labelAt(depth); l.loop {
					out[l.chargeOffset] = max(out[l.chargeOffset], byte(fuelFor(paths.length)))
				}
			}
		}
		out = w.appendReplacement(out, &in, code[start:r.pos], decrementDepth)
		paths.advancePast(&in)
		if in.op == opLoop { // charge each iteration one unit, which later branches may raise
			out = append(appendU32(append(out, opGlobalGet), w.gFuel), opI64Const, 1)
			paths.labelAt(0).chargeOffset = len(out) - 1
			out = w.appendDeduction(out)
		}
	}
	return out
}

// appendReplacement appends the code that replaces one instruction. Most instructions are copied unchanged from their raw
// encoding.
func (w *rewriter) appendReplacement(out []byte, in *instruction, raw, decrementDepth []byte) []byte {
	call := func(f uint32) []byte { return appendU32(append(out, opCall), f) }
	if w.fnRemainders != 0 && slices.Contains(remainderOps, in.op) {
		return call(w.fnRemainders + uint32(slices.Index(remainderOps, in.op)))
	}
	switch in.op {
	case opCall:
		return call(w.m.outputIndex(in.index))
	case opMemoryGrow:
		return call(w.fnDefined + fnGrow)
	case opMemorySize:
		return appendU32(append(out, opGlobalGet), w.gPages)
	case opRefFunc: // wazero allocates each time that ref.func runs, and keeps the allocation as long as the instance
		return appendU32(append(out, opGlobalGet), w.gRefs+w.m.refGlobal[in.index])
	case opGlobalSet:
		if w.m.isEngine { // the engine's only mutable global is the stack pointer
			return w.appendStackGuard(appendU32(append(out, opGlobalSet), in.index))
		}
	case opReturn:
		out = append(out, decrementDepth...)
	case opPrefixFC:
		switch in.index {
		case bulkCopy:
			if w.m.isEngine {
				return call(w.fnDefined + fnCopy)
			}
			return call(w.fnDefined + fnShortCopy)
		case bulkFill:
			return call(w.fnDefined + fnFill)
		case memoryInit, tableInit, tableCopy, tableGrow, tableFill: // the last operand is the number of items
			out = call(w.fnDefined + fnCharge) // charge for the items; the instruction itself is appended below
		}
	}
	return append(out, raw...)
}
