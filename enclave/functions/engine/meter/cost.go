package meter

import "time"

// wazero's compiler cannot be interrupted, and some of its passes are quadratic. So the cost of a module is estimated from its shape
// beforehand. The factors are fitted to the worst shapes that are known; BenchmarkCompileCost compares them with the compiler.
const (
	maxCompileTime   = 30 * time.Second
	maxCompileMemory = 256 << 20 // bytes for one function; the compiler uses them again for the next
)

// cost estimates the time and the memory that a function takes to compile.
func (m *foreign) cost(b body) (nanoseconds, bytes float64) {
	instructions, loops := float64(b.instructions), float64(b.loops)
	edges := float64(b.blocks+b.branches) + 2*loops + 2*instructions/longestPath // of the control flow, with the charges
	mutable := float64(len(m.mutable))
	merges := edges * (float64(b.variables) + mutable) // each variable may need a value on each edge
	reloads := float64(b.calls) * (mutable + 6)        // each call reloads the mutable globals, also those of the pass
	setup := 25_000 + 50*float64(len(m.types)+m.globals+len(m.refs)+b.variables)
	nanoseconds = setup + 4000*instructions + 20*edges*edges + (1500+50*loops)*merges + 300*reloads
	return nanoseconds, 2000*instructions + 6000*edges + 400*merges + 300*reloads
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
