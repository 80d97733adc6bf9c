// Package meter, for Claviger's own daemons, rewrites a WebAssembly module so that whatever runs inside it is interruptible, metered and unable to
// overrun its own stack. [RewriteCorrected] is for the pinned JavaScript engine, and [RewriteForeign] for the modules of tenants.
// The result is ordinary WebAssembly: the same guarantees hold in wazero's compiler and interpreter.
//
// The pass adds:
//
//   - Fuel. A counter is charged at the head of every loop and at the entry of every function that calls another.
//     Every cycle of execution passes one of the two, so between two charges only a bounded piece of straight code
//     runs. When the counter falls below zero the host's refuel function is called: it refills, or it panics and so
//     ends the call. It is also the point where a tight loop lets Go's scheduler and collector run: compiled
//     WebAssembly is not otherwise preemptible.
//   - Bulk memory. memory.copy and memory.fill are charged by their length, and work in pieces of 256 KiB with a charge before each.
//   - Depth. The same functions count their nesting and trap beyond a limit, before the engine's native stack grows large.
//   - A guarded stack. C code keeps its frames in linear memory, here directly above its static data, without a guard:
//     deep recursion would silently overwrite constants and allocator state. Every write of the stack pointer is
//     compared with a lower limit, and the host may place the stack where it likes.
//   - A virtual memory size. memory.size and memory.grow act on a counter with its own maximum, so that a recycled
//     instance, whose real memory cannot shrink, behaves as a new one, and a refused growth is visible to the host.
//   - Two function imports in the function table, so that C code can call the host through a function pointer, and a
//     function that tells the size of a block of memory.
//
// Spec: WebAssembly Core Specification 2.0, §5 (binary format). One pass rewrites both kinds. In the JavaScript engine it
// refuses everything that could keep state outside memory and the listed globals, such as table writes and passive segments.
//
// # Foreign modules
//
// A foreign module may use all of WebAssembly 2.0 but SIMD. Its shape is bounded first, then it is validated, and only then rewritten.
// The order matters, because the pass's globals and functions would make an invalid index valid. It gets neither table slots nor a
// guard on its stack in linear memory: an overflow there harms only the module. Fuel is also charged by the length of straight code,
// and depth by the size of a function. Tables get a maximum, and the start function becomes an export.
package meter
