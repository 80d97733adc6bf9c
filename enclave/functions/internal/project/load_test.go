package project

import (
	"context"
	"errors"
	"testing"

	"github.com/claviger/claviger/enclave/functions/engine"
)

// crowdedCompiler is a Runner that reserves all free memory when its compilation ends, as concurrent requests could.
type crowdedCompiler struct {
	stub
	budget *engine.Budget
	taken  int64
}

func (c *crowdedCompiler) Compile(_ context.Context, b engine.Bundle) (release func(), err error) {
	err = errors.Join(b.Reserve(1<<20, 8<<20), b.Reserve(1<<20, 0))
	c.taken = c.budget.Limit() - c.budget.Used()
	c.budget.Reserve(c.taken)
	return func() {}, err
}

// Other requests take all free memory just as a compilation ends. The load must still succeed with the memory that it has already reserved,
// and release all of it afterwards.
func TestCompiledModuleKeepsMemoryForItsLoad(t *testing.T) {
	t.Parallel()
	pl := testProject(t).pool
	before, compiler := pl.Budget.Used(), &crowdedCompiler{budget: pl.Budget}
	pl.Runner = compiler
	_, free, err := pl.evaluateBundle(t.Context(), engine.Bundle{}, 0)
	if err != nil {
		t.Fatal(err)
	}
	free()
	if left := pl.Budget.Used() - compiler.taken - before; left != 0 {
		t.Errorf("%d bytes of the budget stay reserved, want 0", left)
	}
	if !pl.newCode.TryAcquire(pl.Budget.Limit() / 2) {
		t.Error("the load did not release its share of newCode")
	}
}
