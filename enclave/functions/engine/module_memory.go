package engine

import (
	"reflect"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
)

// The size of a module's machine code and stack frames cannot be predicted well from its WebAssembly, because each local
// variable may need a copy wherever branches merge. wazero reports neither size, so this file reads the lengths of its
// private fields by reflection. Most tests of modules fail if a release of wazero renames those fields.

// machineCodeBytes returns the size of all machine code in a module's runtime. It works only in Compiler mode.
func machineCodeBytes(compiled wazero.CompiledModule) (n int) {
	engine := reflect.ValueOf(compiled).Elem().FieldByName("compiledEngine").Elem().Elem()
	for _, module := range engine.FieldByName("sortedCompiledModules").Seq2() {
		n += module.Elem().FieldByName("executable").Len()
	}
	return n
}

// nativeStack is the slice in which wazero keeps the frames of a running function. It doubles when it is full.
type nativeStack struct {
	slice     reflect.Value
	itemBytes int
}

func nativeStackOf(f api.Function) nativeStack {
	slice := reflect.ValueOf(f).Elem().FieldByName("stack")
	return nativeStack{slice, int(slice.Type().Elem().Size())}
}

func (s nativeStack) bytes() int { return s.slice.Cap() * s.itemBytes }

// shallowStackBytes is the largest native stack that a module may use unless its call counts as deep, which means that it
// has nested more than shallowDepth frames.
const shallowStackBytes = 3 << 20

// checkStack halts a module's call if its native stack is too large. It runs at every point where a call can block, so
// only calls that hold a processor can be over the limit. In a deep call, the stack and the Extism blocks share one
// allowance.
func (st *callState) checkStack() {
	g := st.in.guest
	if g == nil {
		return
	}
	excess := g.stack.bytes() - shallowStackBytes
	if excess <= 0 {
		return
	}
	allowance := max(deepStackBytes, st.in.engine.limits.Memory/2)
	if !st.in.isDeep() || excess+g.blocks.size > allowance {
		st.halt(ErrStack)
	}
}

// callBytes returns the memory that a small call of this module needs beyond what a script's call needs. It covers the
// Extism blocks, the native stack and the tables.
func (m *module) callBytes() int64 { return int64(2*smallCallBytes + m.InstanceBytes) }

// heldBytes returns an upper estimate of the memory that the running call holds now. For a module, it includes all bytes
// that host calls have transferred, because they may still be in a buffer.
func (st *callState) heldBytes() int64 {
	n := st.in.size()
	if g := st.in.guest; g != nil {
		n += int64(g.blocks.heldBytes() + len(g.output) + g.varSize + g.stack.bytes() + st.hostBytes)
	} else if st.in.isDeep() && !st.in.hasDeepStacks {
		n += deepStackBytes
	}
	return n
}
