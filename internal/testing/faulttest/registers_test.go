package faulttest

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/anishathalye/porcupine"
)

// CheckRegisters accepts exactly the linearizable histories. Each operation has the times of its call and return, then the value that it
// writes, if any, and its result. A return time of 0 means an unknown outcome. An append returns the new value, and a swap the old one.
func TestHistoryChecker(t *testing.T) {
	t.Parallel()
	op := func(op Op, call_, ret int64, value, out string) porcupine.Operation {
		o := porcupine.Operation{Input: Call{op, "k", value}, Output: Answer{out, true}, Call: call_, Return: ret}
		if ret == 0 {
			o.Return, o.Output = math.MaxInt64, Answer{}
		}
		return o
	}
	add := func(c, r int64, v, out string) porcupine.Operation { return op(Append, c, r, v, out) }
	set := func(c, r int64, v string) porcupine.Operation { return op(Set, c, r, v, v) }
	swap := func(c, r int64, v, out string) porcupine.Operation { return op(Swap, c, r, v, out) }
	get := func(c, r int64, out string) porcupine.Operation { return op(Read, c, r, "", out) }
	other := get(3, 4, "")
	other.Input = Call{Read, "another", ""}
	for name, c := range map[string]struct {
		history []porcupine.Operation
		good    bool
	}{
		"empty":                         {nil, true},
		"one after the other":           {[]porcupine.Operation{add(1, 2, "a,", "a,"), get(3, 4, "a,"), add(5, 6, "b,", "a,b,"), get(7, 8, "a,b,")}, true},
		"a read during a write, either": {[]porcupine.Operation{add(1, 6, "a,", "a,"), get(2, 3, ""), get(4, 5, "a,")}, true},
		"writes at once, any order":     {[]porcupine.Operation{add(1, 4, "a,", "b,a,"), add(2, 3, "b,", "b,")}, true},
		"a stale read":                  {[]porcupine.Operation{set(1, 2, "a,"), get(3, 4, "")}, false},
		"a stale read of another key":   {[]porcupine.Operation{set(1, 2, "a,"), other}, true},
		"reads that go back":            {[]porcupine.Operation{add(1, 8, "a,", "a,"), get(2, 3, "a,"), get(4, 5, "")}, false},
		"a read of the future":          {[]porcupine.Operation{get(1, 2, "a,"), set(3, 4, "a,")}, false},
		"a lost write":                  {[]porcupine.Operation{add(1, 2, "a,", "a,"), add(3, 4, "b,", "b,")}, false},
		"a write that happened twice":   {[]porcupine.Operation{add(1, 2, "a,", "a,"), get(3, 4, "a,a,")}, false},
		"unknown, and it happened":      {[]porcupine.Operation{add(1, 0, "a,", ""), get(3, 4, ""), get(5, 6, "a,")}, true},
		"unknown, and it did not":       {[]porcupine.Operation{add(1, 0, "a,", ""), add(3, 4, "b,", "b,")}, true},
		"unknown, and seen early":       {[]porcupine.Operation{get(1, 2, "a,"), add(3, 0, "a,", "")}, false},
		"unknown, and overwritten":      {[]porcupine.Operation{add(1, 0, "a,", ""), set(3, 4, "b,"), get(5, 6, "b,")}, true},
		"unknown, and late":             {[]porcupine.Operation{add(1, 0, "a,", ""), set(3, 4, "b,"), get(5, 6, "b,"), get(7, 8, "b,a,")}, true},
		"swaps in order":                {[]porcupine.Operation{swap(1, 2, "a", ""), swap(3, 4, "b", "a"), get(5, 6, "b")}, true},
		"swaps at once":                 {[]porcupine.Operation{swap(1, 9, "a", "b"), swap(2, 8, "b", "")}, true},
		"a lost swap":                   {[]porcupine.Operation{swap(1, 2, "a", ""), swap(3, 4, "b", "")}, false},
		"a stale read after a swap":     {[]porcupine.Operation{swap(1, 2, "a", ""), swap(3, 4, "b", "a"), get(5, 6, "a")}, false},
		"two swaps of one value":        {[]porcupine.Operation{swap(1, 9, "a", ""), swap(2, 8, "b", "")}, false},
		"a value from nowhere":          {[]porcupine.Operation{get(1, 2, "x")}, false},
		"unknown, and it was undone":    {[]porcupine.Operation{add(1, 0, "a,", ""), get(3, 4, "a,"), get(5, 6, "")}, false},
	} {
		err := CheckRegisters(c.history)
		if (err == nil) != c.good {
			t.Errorf("%s: CheckRegisters = %v, want linearizable: %t", name, err, c.good)
		}
		if err != nil && !strings.Contains(err.Error(), "client 0") {
			t.Errorf("%s: no operation is named: %v", name, err)
		}
	}
}

// Forty appends with unknown outcomes have too many orders to try. The checker must infer their order from the final read.
func TestManyUnknownWritesAreDecided(t *testing.T) {
	t.Parallel()
	var h History
	value := ""
	for i := range 40 {
		token := fmt.Sprintf("%d,", i)
		h.Add(porcupine.Operation{ClientId: i, Input: Call{Append, "k", token}, Output: Answer{}, Call: h.Tick(), Return: math.MaxInt64})
		value = token + value
	}
	for _, seen := range []string{value, value + "x,"} {
		ops := append(h.Operations(), porcupine.Operation{Input: Call{Read, "k", ""}, Output: Answer{seen, true}, Call: 1000, Return: 1001})
		err := Check(Registers, decided(ops))
		if (err == nil) != (seen == value) {
			t.Errorf("a read of %s after writes that made %s: %v, want linearizable: %t", seen, value, err, seen == value)
		}
		if err != nil && err != ErrNotLinearizable {
			t.Errorf("a read of %s: %v, want no error or ErrNotLinearizable", seen, err)
		}
	}
}

// Simplifying a history with decided does not change porcupine's verdict, and keeps long histories with many unknown outcomes
// checkable.
func TestDecided(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(1, 2))
	answers := map[bool]int{}
	for range 4000 {
		ops := randomHistory(r, 3+r.IntN(7), 3)
		want := porcupine.CheckOperations(Registers, ops)
		if answers[want]++; porcupine.CheckOperations(Registers, decided(ops)) != want {
			t.Fatalf("accepted %v, want %v:\n%+v", !want, want, ops)
		}
	}
	if answers[true] < 400 || answers[false] < 400 {
		t.Errorf("too one-sided to mean anything: %v", answers)
	}
	for _, last := range []string{"", "from nowhere"} {
		ops := randomHistory(r, 2000, 10)
		if last != "" {
			ops = append(ops, porcupine.Operation{Input: Call{}, Call: 1 << 40, Output: Answer{last, true}, Return: 1<<40 + 1})
		}
		err := Check(Registers, decided(ops))
		if err != nil && err != ErrNotLinearizable {
			t.Errorf("check %d operations: %v, want a verdict", len(ops), err)
		}
		if last != "" && err == nil {
			t.Error("a read of a value that was never written is accepted, want ErrNotLinearizable")
		}
	}
}

// randomHistory returns n operations on one register. Each write has an unknown outcome with probability 1/unknown. If n is below 20,
// some results may be wrong.
func randomHistory(r *rand.Rand, n, unknown int) (ops []porcupine.Operation) {
	state, at := "", int64(0)
	for i := range n {
		at += 10
		in := Call{Op: []Op{Read, Set, Append, Swap, Swap, Swap}[r.IntN(6)]}
		before, after := state, state
		if in.Op != Read {
			in.Value = fmt.Sprintf("%d,", i)
			after = in.Value
			if in.Op == Append {
				after = before + in.Value
			}
		}
		out := Answer{after, true}
		if in.Op == Swap {
			out.Value = before
		}
		o := porcupine.Operation{Call: at - r.Int64N(25), Return: at + r.Int64N(25)}
		if in.Op != Read && r.IntN(unknown) == 0 {
			out, o.Return = Answer{}, math.MaxInt64
			if r.IntN(2) == 0 {
				after = before // it has not happened
			}
		} else if n < 20 && r.IntN(2*n) == 0 {
			out.Value = fmt.Sprintf("%d,", r.IntN(n))
		}
		state = after
		o.Input, o.Output = in, out
		ops = append(ops, o)
	}
	return ops
}
