package engine

import (
	"context"
	"fmt"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"

	"github.com/claviger/claviger/enclave/functions/engine/internal/aot"
	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
)

// maxFrames limits the call depth of the JavaScript engine when it is compiled or translated. A frame needs up to a few
// kilobytes. wazero's native stack is limited to 50 MB, and Go's stack to 1 GB.
const maxFrames = 20_000

// Translated reports whether the JavaScript engine runs as Go code that was translated from WebAssembly ahead of time.
// A build with the tag aot contains that code, and uses it in every Mode.
func (e *Engine) Translated() bool { return e.translation != nil }

// linkScriptEngine connects the translated JavaScript engine to the host modules. Without a translation, it only checks
// that the compiled module has all required exports.
func (e *Engine) linkScriptEngine(wasm []byte, translated bool) (err error) {
	if translated {
		e.translation, err = aot.Link(e.runtime, wasm)
		if err != nil {
			return fmt.Errorf("engine: %w", err)
		}
		return nil
	}
	for _, name := range exportNames {
		if e.compiled.ExportedFunctions()[name] == nil {
			return fmt.Errorf("engine: the JavaScript engine does not export %s", name)
		}
	}
	return nil
}

// instantiateScriptEngine creates an instance of the JavaScript engine's module. With a translation, wazero's instance
// only provides the memory.
func (e *Engine) instantiateScriptEngine(ctx context.Context) (api.Module, error) {
	config := wazero.NewModuleConfig().WithName("").WithStartFunctions()
	mod, err := e.runtime.InstantiateModule(e.withAllocator(ctx), e.compiled, config)
	if err != nil || !e.Translated() {
		return mod, err
	}
	translated, err := e.translation.Instantiate(mod)
	if err != nil {
		_ = mod.Close(ctx)
	}
	return translated, err
}

// runScript calls a function that executes a tenant's JavaScript. Translated code recurses on the Go stack, which can grow
// to several MiB and shrinks only slowly. It therefore runs in a coroutine with its own stack. Otherwise the goroutine
// of every idle connection could retain a large stack.
func (st *callState) runScript(ctx context.Context, run func()) {
	if !st.in.engine.Translated() {
		run()
		return
	}
	engineapi.OnOwnStack(ctx, func() bool {
		run()
		// Report whether the stack stayed small enough to keep. A load always reports false, because it may have reset its
		// instance, which erases the record of its depth.
		isLoad := st.host == nil
		return !isLoad && !st.in.isDeep()
	})
}

// scriptMode returns the Mode to which the Engine's images (stored snapshots) are bound. The translation behaves exactly
// like the Compiler, so the two share images.
func (e *Engine) scriptMode() Mode {
	if e.Translated() {
		return Compiler
	}
	return e.mode
}
