// Package meter, for Claviger's own daemons, instruments a WebAssembly module so that its code is metered, can be
// interrupted, and cannot overrun its own stack. [RewriteCorrected] is for the pinned JavaScript engine, and
// [RewriteForeign] is for the modules of tenants. The result is ordinary WebAssembly, so the same guarantees hold in
// wazero's compiler and in its interpreter.
//
// The rewriting, called "the pass" in this package, adds the following:
//
//   - Fuel. A counter is charged at the head of every loop, and at the entry of every function that calls another.
//     Every cycle of execution passes one of the two, so only a bounded amount of straight-line code runs between two
//     charges. When the counter falls below zero, the code calls the host's refuel function, which either refills it, or
//     panics and so ends the call. This is also where a tight loop lets Go's scheduler and garbage collector run,
//     because compiled WebAssembly cannot be preempted otherwise.
//   - Bulk memory. memory.copy and memory.fill are charged by their length. They work in pieces of 256 KiB, with a
//     charge before each.
//   - Depth. Functions that call others count their nesting, and trap at a limit, before the native stack grows large.
//   - A guarded stack. C code keeps its frames in linear memory, and in the JavaScript engine they lie directly above
//     the static data. Deep recursion would silently overwrite constants and the allocator's state. So every write of
//     the stack pointer is compared with a lower limit, and the host may place the stack anywhere.
//   - A virtual memory size. memory.size and memory.grow use a counter that has its own maximum. Real memory cannot
//     shrink, so this lets a recycled instance behave like a new one. It also lets the host see a refused growth.
//   - Three entries in the function table. Two are imports, so that C code can call the host through function pointers.
//     The third is a function that returns the size of a heap block.
//
// References of the form §5 are to the WebAssembly Core Specification 2.0, whose §5 defines the binary format.
//
// The same pass rewrites the JavaScript engine and the modules of tenants. In the JavaScript engine, it refuses everything
// that could keep state outside memory and the exported globals, such as table writes and passive segments.
//
// # Foreign modules
//
// A foreign module is an untrusted module from a tenant. It may use all of WebAssembly 2.0 except SIMD. The package first
// checks limits on its structure, then validates it, and only then rewrites it. The order matters, because the globals and
// functions that the pass adds could make an invalid index valid.
//
// A foreign module gets no table entries, and no guard on its stack in linear memory, because an overflow there harms
// only the module itself. In addition to the above, it is charged fuel by the length of its straight-line code, and
// depth by the size of each function. Its tables get a maximum size, and its start function becomes an export.
package meter
