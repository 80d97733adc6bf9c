package engine

import (
	"reflect"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
)

// The shape of a module says little about its machine code and its frames: where branches meet, each local can need a copy. wazero does
// not report either size, so this file reads the lengths of its private fields. Most tests of modules fail if a release renames them.

// machineCodeBytes returns the size of all machine code in the runtime of a module that the Compiler has compiled.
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

// shallowStack is the most native stack of a module that has not gone deep, in bytes.
const shallowStack = 3 << 20

// checkStack ends a module's call whose native stack is too large. It runs wherever a call can wait, so only calls that have a processor can be
// above the limit. The stack of a deep call shares its room with the blocks.
func (st *state) checkStack() {
	if g := st.in.guest; g != nil {
		size := g.stack.bytes() - shallowStack
		if size > 0 && (!st.in.deep() || size+g.blocks.size > max(deepStacks, st.in.engine.limits.Memory/2)) {
			st.halt(ErrStack)
		}
	}
}

// callBytes is what a small call of the module holds beside a script's: blocks, a native stack, and tables.
func (m *module) callBytes() int64 { return int64(2*small + m.InstanceBytes) }

// heldBytes is what a running call holds now. All bytes that host calls have moved may still be in a buffer.
func (st *state) heldBytes() int64 {
	n := st.in.size()
	if g := st.in.guest; g != nil {
		n += int64(g.blocks.heldBytes() + len(g.output) + g.varSize + g.stack.bytes() + st.moved)
	} else if st.in.deep() && !st.in.grown {
		n += deepStacks
	}
	return n
}
