package meter

import "time"

// Limits on the cost of compiling a module. wazero's compiler cannot be interrupted, and some of its passes are
// quadratic, so the cost is estimated beforehand from the structure of the module. The factors in compileCost are
// fitted to the worst known cases. BenchmarkCompileCost compares the estimates with the real compiler.
const (
	maxCompileTime   = 30 * time.Second
	maxCompileMemory = 256 << 20 // bytes for one function; the compiler reuses them for the next
)

// edgeCount returns the number of edges in a function's control flow graph. That includes the edges of the fuel checks
// (charges) that this package's instrumentation pass inserts. Each loop and each charge counts as two edges.
func (b body) edgeCount() float64 { return float64(b.blocks + b.branches + 2*(b.loops+b.charges)) }

// maxMerges returns an upper bound on the copies that the compiler inserts where control flow merges. Each variable may
// need one on each edge.
func (m *parsedModule) maxMerges(b body) float64 {
	return b.edgeCount() * float64(b.variables+len(m.mutable))
}

// compileCost estimates the time and the memory that compiling a function takes.
func (m *parsedModule) compileCost(b body) (nanoseconds, bytes float64) {
	instructions := float64(b.instructions)
	loops := float64(b.loops)
	values := float64(b.values)
	edges := b.edgeCount()
	merges := m.maxMerges(b)
	// After each call and each charge, the compiler reloads all mutable globals, including those that the pass adds.
	const addedGlobals = 6
	reloads := float64(b.calls+b.helpers+b.loops+b.charges) * (float64(len(m.mutable)) + addedGlobals)
	setup := 25_000 + 50*float64(len(m.types)+m.globals+len(m.refs)+b.variables)

	nanoseconds = setup + 4000*instructions + 15_000*float64(b.indirect) + 600*values +
		20*edges*edges + (1500+50*loops)*merges + 300*reloads
	bytes = 2000*instructions + 500*values + 6000*edges + 400*merges + 300*reloads
	return nanoseconds, bytes
}

// checkCost refuses a module whose compilation could exceed maxCompileMemory or maxCompileTime.
func (m *parsedModule) checkCost() error {
	total := 0.0
	for i, b := range m.bodies {
		nanoseconds, bytes := m.compileCost(b)
		if bytes > maxCompileMemory {
			return refuse("function %d would take about %.0f MiB to compile, and the limit is %d; split it, or inline less (-Os)",
				len(m.Imports)+i, bytes/(1<<20), maxCompileMemory>>20)
		}
		total += nanoseconds
	}
	if total > float64(maxCompileTime) {
		return refuse("it could take %.0f s to compile, and the limit is %v; leave code out, or split its largest functions", total/1e9, maxCompileTime)
	}
	return nil
}

// operandStack tracks the height of a function's operand stack, because operands cost the compiler as much as locals
// do. The height is correct only for code that is valid and reachable, but no other code is compiled.
type operandStack struct {
	height, highest int
	open            []blockHeights // the enclosing blocks, innermost last
}

// blockHeights are the heights of the operand stack at the start and at the end of a block.
type blockHeights struct{ start, end int }

// applyInstruction updates the height for the next instruction.
func (s *operandStack) applyInstruction(in *instruction) {
	switch in.op {
	case opBlock, opLoop, opIf:
		if in.op == opIf {
			s.height-- // the condition
		}
		s.open = append(s.open, blockHeights{start: s.height, end: s.height + in.stackEffect})
	case opElse:
		if len(s.open) > 0 {
			s.height = s.open[len(s.open)-1].start
		}
	case opEnd:
		if len(s.open) > 0 {
			s.height = s.open[len(s.open)-1].end
			s.open = s.open[:len(s.open)-1]
		}
	default:
		s.height += heightChange(in)
	}
	s.highest = max(s.highest, s.height)
}

// heightChange returns how an instruction changes the height of the operand stack. It does not handle the instructions
// that open or close a block.
func heightChange(in *instruction) int {
	switch in.op {
	case opCall:
		return in.stackEffect
	case opCallInd:
		return in.stackEffect - 1 // it also pops the index into the table
	case opLocalGet, opGlobalGet, opMemorySize, opI32Const, opI64Const, opF32Const, opF64Const, opRefNull, opRefFunc:
		return 1
	case opLocalSet, opGlobalSet, opDrop, opBrIf:
		return -1
	case opSelect, opSelectTyped, opTableSet:
		return -2
	case opPrefixFC:
		switch in.index {
		case tableSize:
			return 1
		case tableGrow:
			return -1
		case memoryInit, bulkCopy, bulkFill, tableInit, tableCopy, tableFill:
			return -3
		}
	}
	if isBinaryOperator(in.op) {
		return -1
	}
	if isStore(in.op) {
		return -2
	}
	return 0
}

// isStore reports whether op is one of the store instructions, from i32.store to i64.store32.
func isStore(op byte) bool { return op >= 0x36 && op <= 0x3e }

// isLoadOrStore reports whether op is one of the memory instructions from i32.load to i64.store32.
func isLoadOrStore(op byte) bool { return op >= opI32Load && op <= 0x3e }

// isBinaryOperator reports whether op is a numeric instruction that pops two values and pushes one.
func isBinaryOperator(op byte) bool {
	switch {
	case op >= 0x46 && op <= 0x4f, // comparisons of i32
		op >= 0x51 && op <= 0x66, // comparisons of i64, f32 and f64
		op >= 0x6a && op <= 0x78, // arithmetic on i32
		op >= 0x7c && op <= 0x8a, // arithmetic on i64
		op >= 0x92 && op <= 0x98, // arithmetic on f32
		op >= 0xa0 && op <= 0xa6: // arithmetic on f64
		return true
	}
	return false
}
