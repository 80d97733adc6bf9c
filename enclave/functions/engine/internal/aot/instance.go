package aot

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/tetratelabs/wazero/api"
)

// instance is a WebAssembly module that has been translated to Go, with its state. Only one goroutine may use it at a time.
// The generated bindings add a method for each import.
type instance struct {
	api.Module // the instance of MemoryModule, which owns the memory and has no exports
	host       []api.GoModuleFunction
	ctx        context.Context // of the running call

	memory    Memory
	view      *[]byte                  // the translated code's view of the memory
	functions func(name string) export // looks up an exported function; returns the zero export for an unknown name
	globals   map[string]api.Global    // by export name, with each dot replaced by an underscore
}

// export is an exported function. Its implementation reads the parameters from the stack, and writes the results there.
type export struct {
	params, results int
	call            func(stack []uint64)
}

var errClosed = errors.New("the instance is closed")

// syncMemory updates the translated code's view of the memory, which may have grown or moved.
func (in *instance) syncMemory() { *in.view = in.memory.bytes() }

// Memory implements api.Module. The result is a [*Memory].
func (in *instance) Memory() api.Memory { return &in.memory }

// GrowMemory implements memory.grow for the translated code.
func (in *instance) GrowMemory(pages, _ int64) int64 {
	before, ok := in.memory.Grow(uint32(pages))
	if !ok {
		return -1
	}
	in.syncMemory()
	return int64(before)
}

// CallHost calls the import with the given index, and returns its result if it has one.
func (in *instance) CallHost(index int, stack ...uint64) uint64 {
	in.host[index].Call(in.ctx, in, stack)
	in.syncMemory()
	if len(stack) == 0 {
		return 0
	}
	return stack[0]
}

// Close implements api.Module. It first removes the translated code's view of the memory, because another instance may
// reuse that memory.
func (in *instance) Close(ctx context.Context) error {
	*in.view = nil
	return in.Module.Close(ctx)
}

// ExportedFunction implements api.Module.
func (in *instance) ExportedFunction(name string) api.Function {
	e := in.functions(name)
	if e.call == nil {
		return nil
	}
	return &function{in: in, export: e}
}

// ExportedGlobal implements api.Module.
func (in *instance) ExportedGlobal(name string) api.Global {
	return in.globals[strings.ReplaceAll(name, ".", "_")]
}

// function implements api.Function.
type function struct {
	api.Function // always nil; embedded only to satisfy the interface's unexported method, which nothing calls
	export
	in *instance
}

// Definition returns nil, because the translation has no function definitions.
func (f *function) Definition() api.FunctionDefinition { return nil }

func (f *function) Call(ctx context.Context, params ...uint64) ([]uint64, error) {
	if len(params) != f.params {
		return nil, fmt.Errorf("%d parameters, want %d", len(params), f.params)
	}
	stack := make([]uint64, max(f.params, f.results))
	copy(stack, params)
	if err := f.CallWithStack(ctx, stack); err != nil {
		return nil, err
	}
	return stack[:f.results], nil
}

// CallWithStack implements api.Function. It returns a trap, or the panic of a host function, as an error. It is reentrant,
// so host functions may call it.
func (f *function) CallWithStack(ctx context.Context, stack []uint64) (err error) {
	in := f.in
	if in.IsClosed() {
		return errClosed
	}
	outer := in.ctx
	defer func() {
		in.ctx = outer
		switch cause := recover().(type) {
		case nil:
		case error:
			err = fmt.Errorf("trap: %w", cause)
		default:
			err = fmt.Errorf("trap: %v", cause)
		}
	}()
	in.ctx = ctx
	in.syncMemory()
	f.call(stack)
	return nil
}

// Global32 implements api.MutableGlobal for an i32.
type Global32 struct {
	api.MutableGlobal // always nil; embedded only for the interface's unexported method
	At                *int32
}

func (g *Global32) Type() api.ValueType { return api.ValueTypeI32 }
func (g *Global32) Get() uint64         { return uint64(uint32(*g.At)) }
func (g *Global32) Set(v uint64)        { *g.At = int32(v) }
func (g *Global32) String() string      { return fmt.Sprintf("global(%d)", *g.At) }

// Global64 implements api.MutableGlobal for an i64.
type Global64 struct {
	api.MutableGlobal // always nil; embedded only for the interface's unexported method
	At                *int64
}

func (g *Global64) Type() api.ValueType { return api.ValueTypeI64 }
func (g *Global64) Get() uint64         { return uint64(*g.At) }
func (g *Global64) Set(v uint64)        { *g.At = int64(v) }
func (g *Global64) String() string      { return fmt.Sprintf("global(%d)", *g.At) }
