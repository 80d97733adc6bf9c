package faulttest

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// Op is what a client does to a register.
type Op byte

const (
	Read   Op = 0
	Set    Op = 's'
	Append Op = 'a'
	Swap   Op = 'w' // it sets, and answers with what was there before
)

func (o Op) String() string {
	return map[Op]string{Read: "read", Set: "set", Append: "append", Swap: "swap"}[o]
}

// Call is a client's request to the register of a key. Each written value must be unique, and must end with a comma if other values
// may be appended to it.
type Call struct {
	Op         Op
	Key, Value string
}

// Answer is the response to a Call: the register's current value, or for Swap its previous value. Known is false if the outcome of
// a write is unknown.
type Answer struct {
	Value string
	Known bool
}

// Registers is the specification of strings that are set, appended to, swapped and read. The input of an operation is a Call, its
// output an Answer. A history is checked key by key, which is as good as at once, because linearizability is local.
var Registers = porcupine.Model{
	Partition: func(h []porcupine.Operation) [][]porcupine.Operation {
		byKey, order := map[string][]porcupine.Operation{}, []string{}
		for _, o := range h {
			k := o.Input.(Call).Key
			if byKey[k] == nil {
				order = append(order, k)
			}
			byKey[k] = append(byKey[k], o)
		}
		var parts [][]porcupine.Operation
		for _, k := range order {
			parts = append(parts, byKey[k])
		}
		return parts
	},
	Init: func() any { return "" },
	Step: func(state, input, output any) (bool, any) {
		before, in, out := state.(string), input.(Call), output.(Answer)
		now := before
		switch in.Op {
		case Set, Swap:
			now = in.Value
		case Append:
			now += in.Value
		}
		told := now
		if in.Op == Swap {
			told = before
		}
		return !out.Known || out.Value == told, now
	},
	DescribeOperation: func(input, output any) string {
		in, out := input.(Call), output.(Answer)
		if !out.Known {
			out.Value = "?"
		}
		return fmt.Sprintf("%v %s %q → %q", in.Op, in.Key, in.Value, out.Value)
	},
}

// CheckRegisters is like Check with the model Registers. It is faster, and its error lists the relevant operations.
func CheckRegisters(ops []porcupine.Operation) error {
	ops = decided(ops)
	err := Check(Registers, ops)
	if err == ErrNotLinearizable {
		return fmt.Errorf("%w:\n%s", err, culprit(ops))
	}
	return err
}

// decided resolves writes with unknown outcomes, which porcupine would otherwise try in every order. It does not change whether the
// history is linearizable. Every write has a unique token, which stays in the value until the next set. If no client saw the token,
// the write can be treated as not having happened. Otherwise it happened before the first operation that saw it returned, and its
// result is the observed value up to that token.
func decided(h []porcupine.Operation) []porcupine.Operation {
	type token struct{ key, text string }
	type firstSeen struct {
		first int64
		made  string
	}
	seen := map[token]firstSeen{}
	for _, o := range h {
		out := o.Output.(Answer)
		if !out.Known {
			continue
		}
		end := 0
		for text := range strings.SplitAfterSeq(out.Value, ",") {
			k := token{o.Input.(Call).Key, text}
			end += len(text)
			if at, ok := seen[k]; !ok || o.Return < at.first {
				seen[k] = firstSeen{o.Return, out.Value[:end]}
			}
		}
	}
	var out []porcupine.Operation
	for _, o := range h {
		if in := o.Input.(Call); !o.Output.(Answer).Known {
			at, ok := seen[token{in.Key, in.Value}]
			if !ok {
				continue
			}
			o.Return = max(at.first, o.Call)
			if in.Op != Swap {
				o.Output = Answer{at.made, true}
			}
		}
		out = append(out, o)
	}
	return out
}

// culprit finds the first key whose history is not linearizable, and returns its operations up to the first violation.
func culprit(ops []porcupine.Operation) string {
	for _, part := range Registers.Partition(ops) {
		if !refuted(part) {
			continue
		}
		slices.SortFunc(part, func(a, b porcupine.Operation) int { return int(a.Return - b.Return) })
		n := len(part)
		for i := range part {
			if refuted(upTo(part, i+1)) {
				n = i + 1
				break
			}
		}
		text := ""
		for _, o := range upTo(part, n) {
			text += fmt.Sprintf("  [%d, %d] client %d, %v: %s\n", o.Call, o.Return, o.ClientId, o.Metadata, Registers.DescribeOperation(o.Input, o.Output))
		}
		return text
	}
	return ""
}

func refuted(part []porcupine.Operation) bool {
	return porcupine.CheckOperationsTimeout(Registers, part, 5*time.Second) == porcupine.Illegal
}

// upTo returns the history at the time when operation n-1 returned. Operations that were still running have an unknown outcome.
func upTo(byReturn []porcupine.Operation, n int) []porcupine.Operation {
	part := slices.Clone(byReturn[:n])
	end := part[n-1].Return
	for _, o := range byReturn[n:] {
		if o.Call < end && o.Input.(Call).Op != Read {
			o.Return, o.Output = math.MaxInt64, Answer{}
			part = append(part, o)
		}
	}
	return part
}
