package engine

import (
	"cmp"
	"context"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// maxGrowth is the factor by which a count may grow for ten times the input. It allows for a sort; quadratic work would reach 100.
const maxGrowth = 18

// workCounts measures work without a clock. Unlike Usage, it has the exact fuel, and every call of the host.
type workCounts struct{ Fuel, HostCalls float64 }

// countingScript runs a script, and tells the counts of the running call.
type countingScript struct {
	javaScript
	state *callState
}

func (c *countingScript) run(ctx context.Context, p *Program, st *callState, function string, args []byte) ([]byte, error) {
	c.state = st
	return c.javaScript.run(ctx, p, st, function, args)
}

func (c *countingScript) readCounts() any {
	unusedFuel := int64(int32(c.state.in.fuel.Get()))
	return workCounts{Fuel: float64(c.state.fuelSlices*fuelSlice - unusedFuel), HostCalls: float64(c.state.operations)}
}

func (s *builtinSuite) countWork(t *testing.T, row string, size int) workCounts {
	t.Helper()
	var readings [2]workCounts
	s.callHarness(t, &readings, "countRow", row, size)
	work := workCounts{readings[1].Fuel - readings[0].Fuel, readings[1].HostCalls - readings[0].HostCalls}
	if work.Fuel <= 0 || work.HostCalls <= 0 {
		t.Fatalf("%s at size %d counted %+v, want at least the work of reading the meter", row, size, work)
	}
	return work
}

func TestBuiltinsGrowWithTheirInput(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := loadBuiltinSuite(t)
	script := &countingScript{}
	s.program.code = script
	s.meter = script.readCounts
	for _, row := range s.rows {
		t.Run(row.Name, func(t *testing.T) {
			small := s.countWork(t, row.Name, row.Size)
			large := s.countWork(t, row.Name, 10*row.Size)
			t.Logf("size %d: %+v, size %d: %+v", row.Size, small, 10*row.Size, large)
			allowed := cmp.Or(row.Growth, maxGrowth)
			if growth := large.Fuel / small.Fuel; growth > allowed {
				t.Errorf("ten times the size takes %.1f times the fuel, want at most %.0f", growth, allowed)
			}
			allowedCalls := maxGrowth * small.HostCalls
			if row.Bulk {
				allowedCalls = small.HostCalls
			}
			if large.HostCalls > allowedCalls {
				t.Errorf("ten times the size takes %.0f host calls, want at most %.0f", large.HostCalls, allowedCalls)
			}
			if row.Twin.Name == "" {
				return
			}
			twin := s.countWork(t, row.Twin.Name, 10*row.Size)
			if times := large.Fuel / twin.Fuel; times > row.Twin.Times {
				t.Errorf("it takes %.1f times the fuel of %q, want at most %.1f", times, row.Twin.Name, row.Twin.Times)
			}
		})
	}
}

func TestEverySuppliedBuiltinHasARow(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	var found struct {
		Supplied int
		Unused   []string
	}
	loadBuiltinSuite(t).callHarness(t, &found, "findUnused")
	t.Logf("the prelude supplies %d functions", found.Supplied)
	if found.Supplied < 300 {
		t.Errorf("found %d functions of the prelude, want at least 300", found.Supplied)
	}
	for _, name := range found.Unused {
		t.Errorf("no row uses %s; add one in testdata/builtins", name)
	}
}
