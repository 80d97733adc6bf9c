package meter

import (
	"slices"
	"time"
)

// wazero's compiler cannot be interrupted, and some of its passes are quadratic. So the cost of a module is estimated from its shape
// beforehand. The factors are fitted to the worst shapes that are known; BenchmarkCompileCost compares them with the compiler.
const (
	maxCompileTime   = 30 * time.Second
	maxCompileMemory = 256 << 20 // bytes for one function; the compiler uses them again for the next
)

// edges counts the edges of a function's control flow, with those of the charges.
func (b body) edges() float64 { return float64(b.blocks + b.branches + 2*(b.loops+b.charges)) }

// merges bounds the copies of values: each variable may need one on each edge.
func (m *foreign) merges(b body) float64 { return b.edges() * float64(b.variables+len(m.mutable)) }

// cost estimates the time and the memory that a function takes to compile.
func (m *foreign) cost(b body) (nanoseconds, bytes float64) {
	instructions, loops := float64(b.instructions), float64(b.loops)
	edges, merges, mutable := b.edges(), m.merges(b), float64(len(m.mutable))
	reloads := float64(b.calls+b.helpers+b.loops+b.charges) * (mutable + 6) // each call and each charge reloads the mutable globals, also those of the pass
	setup := 25_000 + 50*float64(len(m.types)+m.globals+len(m.refs)+b.variables)
	values := float64(b.values)
	nanoseconds = setup + 4000*instructions + 15_000*float64(b.indirect) + 600*values + 20*edges*edges + (1500+50*loops)*merges + 300*reloads
	return nanoseconds, 2000*instructions + 500*values + 6000*edges + 400*merges + 300*reloads
}

func (m *foreign) checkCost() error {
	total := 0.0
	for i, b := range m.bodies {
		nanoseconds, bytes := m.cost(b)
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

// operandStack follows the height of a function's operand stack. Operands are as costly to the compiler as locals. The height is right
// for valid code that can be reached, and other code is not compiled.
type operandStack struct {
	height, highest int
	open            [][2]int // for each block, the heights at its beginning and its end
}

func (s *operandStack) follow(in *instruction) {
	op := in.op
	within := func(first, last byte) bool { return op >= first && op <= last }
	switch {
	case op == opBlock, op == opLoop, op == opIf:
		if op == opIf {
			s.height--
		}
		s.open = append(s.open, [2]int{s.height, s.height + in.net})
	case op == opElse && len(s.open) > 0:
		s.height = s.open[len(s.open)-1][0]
	case op == opEnd && len(s.open) > 0:
		s.height, s.open = s.open[len(s.open)-1][1], s.open[:len(s.open)-1]
	case op == opCall:
		s.height += in.net
	case op == opCallInd:
		s.height += in.net - 1
	case op == opLocalGet, op == opGlobalGet, op == opMemorySize, within(opI32Const, opF64Const), op == opRefNull, op == opRefFunc,
		op == opPrefixFC && in.index == tableSize:
		s.height++
	case op == opLocalSet, op == opGlobalSet, op == opDrop, op == opBrIf, op == opPrefixFC && in.index == tableGrow,
		within(0x46, 0x4f), within(0x51, 0x66), within(0x6a, 0x78), within(0x7c, 0x8a), within(0x92, 0x98), within(0xa0, 0xa6): // binary operators
		s.height--
	case op == opSelect, op == opSelectTyped, op == opTableSet, within(0x36, 0x3e): // stores
		s.height -= 2
	case op == opPrefixFC && slices.Contains([]uint32{memoryInit, bulkCopy, bulkFill, tableInit, tableCopy, tableFill}, in.index):
		s.height -= 3
	}
	s.highest = max(s.highest, s.height)
}
