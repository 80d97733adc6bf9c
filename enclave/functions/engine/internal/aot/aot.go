package aot

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
)

// Translator is the version of wasm2go whose output was reviewed for the guarantees of this package. The generator refuses
// any other version.
const Translator = "v0.4.22"

// ErrStale means that the generated code is not the translation of the engine's module.
var ErrStale = errors.New("the translated JavaScript engine is stale: run 'go generate ./enclave/functions/engine/internal/aot', and build again")

// Digest identifies the translation of a module.
func Digest(wasm []byte) string {
	sum := sha256.Sum256(append([]byte("claviger/functions/engine/aot/v2\x00"+Translator+"\x00"), wasm...))
	return hex.EncodeToString(sum[:])
}

// bindings connect this package with the generated code, which is the JavaScript engine translated from WebAssembly to Go.
// The generator writes them.
type bindings struct {
	digest  string
	imports []importName
	start   func(*instance) // creates the translated module, and connects the instance to its memory, functions and globals
}

type importName struct{ module, name string }

// Engine creates translated instances. It is safe for concurrent use.
type Engine struct {
	host []api.GoModuleFunction // in the order of bindings.imports
}

// Link connects the translation of wasm with the host modules of a runtime. It returns ErrStale unless this build contains
// the translation of exactly that module; see [Linked].
func Link(r wazero.Runtime, wasm []byte) (*Engine, error) {
	if generated.digest != Digest(wasm) {
		return nil, ErrStale
	}
	e := &Engine{}
	for _, name := range generated.imports {
		f := hostFunction(r, name)
		if f == nil {
			return nil, fmt.Errorf("the host does not provide %s.%s", name.module, name.name)
		}
		e.host = append(e.host, f)
	}
	return e, nil
}

// hostFunction returns the Go function that implements an import in r, or nil if there is none.
func hostFunction(r wazero.Runtime, name importName) api.GoModuleFunction {
	module := r.Module(name.module)
	if module == nil {
		return nil
	}
	definition := module.ExportedFunctionDefinitions()[name.name]
	if definition == nil {
		return nil
	}
	f, _ := definition.GoFunction().(api.GoModuleFunction)
	return f
}

// MemoryModule returns a WebAssembly module that has one memory with the given initial number of pages.
//
// The module also has an empty start function, so that instantiating it executes compiled code. In an enclave without an
// executable heap, wazero's compiler then crashes the process at start-up, and not later, when a tenant deploys a module.
func MemoryModule(pages uint32) []byte {
	const types, functions, memories, start, code = 1, 3, 5, 8, 10 // section ids
	module := []byte("\x00asm\x01\x00\x00\x00")
	section := func(id byte, body ...byte) { module = append(append(module, id, byte(len(body))), body...) }
	section(types, 1, 0x60, 0, 0) // () → ()
	section(functions, 1, 0)
	section(memories, binary.AppendUvarint([]byte{1, 0}, uint64(pages))...) // without a maximum
	section(start, 0)
	section(code, 1, 2, 0, 0x0b) // no locals, no instructions
	return module
}

// Instantiate returns a translated instance that uses the memory of the given module, which must be a new instance of
// [MemoryModule]. Closing the result also closes that module.
func (e *Engine) Instantiate(memory api.Module) (api.Module, error) {
	in := &instance{Module: memory, host: e.host, memory: Memory{unmarked: memory.Memory()}}
	generated.start(in)
	if !in.memory.Write(0, *in.view) { // copy the initial data from the memory that the translated code allocated itself
		return nil, errors.New("the memory is too small for the translated module")
	}
	in.syncMemory()
	return in, nil
}
