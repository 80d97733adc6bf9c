// Package aot runs the JavaScript engine as Go code, which wasm2go has translated ahead of time from the metered
// WebAssembly. The translation needs no executable heap, and runs faster than the output of wazero's compiler.
//
//	go generate ./enclave/functions/engine/internal/aot
//	go build -tags aot ./cmd/claviger-fn
//
// Without the tag, [Linked] is false and no generated file is needed.
//
// A translated instance implements wazero's api.Module, so package engine uses the same host functions, snapshots and
// limits with and without the translation. wazero still owns the instance's memory, in a separate module: see
// [MemoryModule].
//
// # Guarantees
//
//   - The input of the translation is the module that wazero would otherwise run, so fuel, depth, the stack guard and
//     the corrections are the same. [Link] compares hashes, and refuses the translation of any other module.
//   - Each memory access checks its last byte against the length of a slice. A trap is a panic from such an explicit
//     check, and never depends on a signal, which would end the process under EGo. The call recovers the panic and
//     returns it as an error.
//   - Package meter bounds the number of frames, and a test of package engine checks their size, so the Go stack stays
//     below 32 MiB.
//   - Each write marks its block as modified, in a table outside the memory. The generator fails if it cannot ensure
//     that. So [Memory.Reset] restores everything that a call has changed.
//   - Each loop calls the host for fuel, so Go's scheduler needs no asynchronous preemption.
package aot

//go:generate go run ./generate
