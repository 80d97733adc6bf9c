package engine

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/meter"
	"github.com/tetratelabs/wazero/api"
)

// export names a function of the JavaScript engine's C API.
type export int

const (
	fnInitialize export = iota
	fnMalloc
	fnFree
	fnNewRuntime
	fnSetMemoryLimit
	fnSetMaxStackSize
	fnNewContext
	fnNewCFunction2
	fnEval
	fnEvalFunction
	fnCall
	fnModuleNamespace
	fnGetPropertyStr
	fnGetException
	fnFreeValue
	fnRunGC
	fnNewStringLen
	fnToCStringLen2
	fnFreeCString
	fnPromiseState
	fnPromiseResult
	fnExecutePendingJob
	fnTypedArrayType
	fnGetUint8Array
	fnNewUint8ArrayCopy
	fnHasException
	fnDupValue
	fnSetRejectionTracker
	fnSetGCThreshold
	fnIsJobPending
	fnClassID
	fnCount
)

var exportNames = [fnCount]string{
	"_initialize", "malloc", "free", "JS_NewRuntime", "JS_SetMemoryLimit", "JS_SetMaxStackSize", "JS_NewContext",
	"JS_NewCFunction2", "JS_Eval", "JS_EvalFunction", "JS_Call", "JS_GetModuleNamespace", "JS_GetPropertyStr",
	"JS_GetException", "JS_FreeValue", "JS_RunGC", "JS_NewStringLen", "JS_ToCStringLen2", "JS_FreeCString",
	"JS_PromiseState", "JS_PromiseResult", "JS_ExecutePendingJob", "JS_GetTypedArrayType", "JS_GetUint8Array",
	"JS_NewUint8ArrayCopy", "JS_HasException", "JS_DupValue", "JS_SetHostPromiseRejectionTracker", "JS_SetGCThreshold",
	"JS_IsJobPending", "JS_GetClassID",
}

// value is a JSValue of the 32-bit engine. The upper 32 bits are the tag, and the lower 32 bits are a pointer or an
// integer.
type value = uint64

// Tags of quickjs.h.
const (
	tagStringRope = -6
	tagSymbol     = -8
	tagString     = -7
	tagModule     = -3
	tagObject     = -1
	tagInt        = 0
	tagBool       = 1
	tagNull       = 2
	tagUndefined  = 3
	tagException  = 6
)

const (
	jsUndefined = value(tagUndefined) << 32
	jsException = value(tagException) << 32
	uint8Array  = 2 // JSTypedArrayEnum: JS_TYPED_ARRAY_UINT8
)

func tagOf(v value) int32 { return int32(v >> 32) }

func mkInt(i int32) value { return value(uint32(i)) }

// linearMemory is the part of api.Memory that aot.Memory implements.
type linearMemory interface {
	Size() uint32
	Grow(pages uint32) (before uint32, ok bool)
	Read(at, size uint32) ([]byte, bool)
	ReadUint32Le(at uint32) (uint32, bool)
	ReadUint64Le(at uint32) (uint64, bool)
	Write(at uint32, data []byte) bool
	WriteUint32Le(at, v uint32) bool
	WriteUint64Le(at uint32, v uint64) bool
}

// instance is one sandbox: a module instance with its memory. One goroutine uses it at a time.
type instance struct {
	engine *Engine
	mod    api.Module
	mem    linearMemory
	guest  *guest // nil for JavaScript
	// fns and nestedFns cache the exported functions, which are looked up on first use because most calls need few of
	// them. A wazero function owns its native stack and is not reentrant, so host functions that call back into the
	// engine use nestedFns. A third level cannot occur, because those callbacks never run script code.
	fns, nestedFns [fnCount]api.Function
	// stack and nestedStack hold the arguments and the result at each of the two levels. A local array would escape to
	// the heap.
	stack, nestedStack [6]uint64

	stackBottom   uint32 // the lowest value that stackLow may reach
	hasDeepStacks bool   // the native stacks may have grown to deepStackBytes

	// These are the globals that package meter exports.
	sp, stackLow, stackSize, fuel, depth, maxDepth, pages, maxPages, denied api.MutableGlobal
}

// newInstance creates an uninitialised instance of the JavaScript engine.
func (e *Engine) newInstance(ctx context.Context) (*instance, error) {
	mod, err := e.instantiateScriptEngine(ctx)
	if err != nil {
		return nil, fmt.Errorf("engine: instantiate: %w", err)
	}
	in := &instance{engine: e, mod: mod, mem: mod.Memory()}
	for name, g := range map[string]*api.MutableGlobal{
		meter.GlobalStackPointer: &in.sp,
		meter.GlobalStackLow:     &in.stackLow,
		meter.GlobalStackSize:    &in.stackSize,
		meter.GlobalFuel:         &in.fuel,
		meter.GlobalDepth:        &in.depth,
		meter.GlobalMaxDepth:     &in.maxDepth,
		meter.GlobalPages:        &in.pages,
		meter.GlobalMaxPages:     &in.maxPages,
		meter.GlobalDenied:       &in.denied,
	} {
		m, ok := mod.ExportedGlobal(name).(api.MutableGlobal)
		if !ok {
			return nil, fmt.Errorf("engine: the JavaScript engine does not export %s", name)
		}
		*g = m
	}
	in.maxPages.Set(uint64(e.limits.Memory / pageSize))
	in.maxDepth.Set(uint64(e.maxDepth))
	return in, nil
}

// close destroys the instance. If its memory is on Go's heap, close wipes it, because the garbage collector would leave
// the contents there for a while. close also zeroes the struct, so that any later use panics. Without that, a stale use
// could read and write the data of another program, whose instance may get the same memory.
func (in *instance) close(ctx context.Context) {
	if !in.engine.usesMappings() {
		if view, ok := in.mem.Read(0, uint32(in.pages.Get())*pageSize); ok {
			clear(view)
		}
	}
	mod := in.mod
	*in = instance{}
	_ = mod.Close(ctx)
}

// In addition to its linear memory, an instance has some tables, and the native stacks of its functions. These stacks
// double as the code recurses, up to many megabytes, and never shrink. A call that nested deeper than shallowDepth may
// have grown them beyond instanceOverhead. An idle instance keeps the grown stacks if the budget allows, because the next
// deep call would otherwise spend most of its time growing them again.
const (
	instanceOverhead = 3 << 20  // bytes of the tables and of shallow native stacks
	deepStackBytes   = 32 << 20 // two native stacks at their largest
	shallowDepth     = 400      // frames
)

// allowDeepCalls raises the limit on the call depth from shallowDepth to the engine's maximum.
func (in *instance) allowDeepCalls() { in.maxDepth.Set(uint64(in.engine.maxDepth)) }

// isDeep reports whether a call has exceeded shallowDepth since the instance was last reset.
func (in *instance) isDeep() bool { return in.maxDepth.Get() != shallowDepth } // a call that exceeds the limit raises it; see allowDeepCalls

// size returns the number of bytes that an idle instance is charged against the budget.
func (in *instance) size() int64 {
	n := instanceBytes(int64(in.mem.Size()))
	if in.hasDeepStacks {
		n += deepStackBytes
	}
	if in.guest != nil {
		n += int64(in.guest.module.InstanceBytes)
	}
	return n
}

// instanceBytes estimates the size of an instance with the given bytes of linear memory. The buffer behind that memory
// may be a quarter larger.
func instanceBytes(memory int64) int64 { return memory + memory/4 + instanceOverhead }

// dropNativeStacks frees the native stacks that scripts can grow, by discarding the functions that own them.
func (in *instance) dropNativeStacks() {
	in.hasDeepStacks = false
	for _, fn := range []export{fnCall, fnExecutePendingJob} {
		in.fns[fn] = nil
	}
}

// call calls an exported function of the JavaScript engine from outside any host function. An error means that the
// instance trapped or was halted, and must not be used again.
func (in *instance) call(ctx context.Context, fn export, args ...uint64) (uint64, error) {
	return in.invokeFunction(ctx, &in.fns, &in.stack, fn, args)
}

// reenter calls back into the JavaScript engine from a host function. A trap in the callback also ends the outer call.
func (in *instance) reenter(ctx context.Context, fn export, args ...uint64) uint64 {
	v, err := in.invokeFunction(ctx, &in.nestedFns, &in.nestedStack, fn, args)
	if err != nil {
		st := stateOf(ctx)
		st.halt(st.classifyFailure(err))
	}
	return v
}

func (in *instance) invokeFunction(ctx context.Context, cache *[fnCount]api.Function, stack *[6]uint64, fn export, args []uint64) (uint64, error) {
	if cache[fn] == nil {
		cache[fn] = in.mod.ExportedFunction(exportNames[fn])
	}
	n := copy(stack[:], args)
	clear(stack[n:])
	if err := cache[fn].CallWithStack(ctx, stack[:]); err != nil {
		return 0, err
	}
	return stack[0], nil
}

// copyIn copies b and a terminating NUL into a new heap block of the instance, and returns its address. The caller frees
// the block. The address is 0 if memory is exhausted.
func (in *instance) copyIn(ctx context.Context, b []byte) (uint32, error) {
	p, err := in.call(ctx, fnMalloc, uint64(len(b)+1))
	if err != nil || uint32(p) == 0 {
		return 0, err
	}
	ptr := uint32(p)
	if !in.mem.Write(ptr, b) || !in.mem.Write(ptr+uint32(len(b)), zeros[:1]) {
		return 0, ErrTrap
	}
	return ptr, nil
}
