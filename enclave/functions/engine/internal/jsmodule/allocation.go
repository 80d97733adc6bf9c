package jsmodule

import (
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/meter"
)

// allocationCorrections protect code of QuickJS-NG 0.15.1 that corrupts memory after a failed allocation. They mark such
// code as a critical section. An allocation that fails in a critical section ends the call, and any other still throws
// an exception that the script can catch. TestFailedAllocations in package engine searches for code that needs the mark.
var allocationCorrections = []meter.Correction{
	guardAllocator("js_def_malloc", 0x20, 0x01, 0x10, 0x87, 0x8b, 0x80, 0x80, 0x00),
	guardAllocator("js_def_calloc", 0x20, 0x01, 0x20, 0x02, 0x10, 0x8c, 0x8b, 0x80, 0x80, 0x00),
	// Another function has the same instructions as js_def_realloc, so this patches the only caller that grows a block.
	insertBetween("a failure of js_realloc_rt in a critical section",
		[]byte{0x20, 0x00, 0x28, 0x02, 0x0c, 0x11, 0x80, 0x80, 0x80, 0x80, 0x00, 0x80, 0x80, 0x80, 0x80, 0x00},
		endCallIfCritical(2, []byte{0x20, 0x00, 0x28, 0x02, 0x20}),
		[]byte{0x22, 0x02, 0x45, 0x0d, 0x00, 0x20, 0x00, 0x20, 0x02}),

	// js_create_resolving_functions frees the first function, but leaves it in the array of js_promise_new's caller.
	criticalSection("a promise's resolvers", []byte{0x20, 0x01, 0x10, 0xed, 0x87, 0x80, 0x80, 0x00}),

	// These callers free a value again although the failed definition of a property has consumed it.
	criticalSection("the promise of Promise.withResolvers",
		[]byte{0x41, 0x8c, 0x01, 0x20, 0x05}, defineProperty),
	criticalSection("resolve of Promise.withResolvers",
		[]byte{0x41, 0x8a, 0x01, 0x20, 0x04, 0x29, 0x03, 0x00, 0x22, 0x09}, defineProperty),
	criticalSection("reject of Promise.withResolvers",
		[]byte{0x41, 0x8b, 0x01, 0x20, 0x04, 0x29, 0x03, 0x08, 0x22, 0x09}, defineProperty),
	criticalSection("the call sites of a stack trace", // in build_backtrace
		[]byte{0x20, 0x15, 0x20, 0x02, 0x20, 0x0b, 0x41, 0x07, 0x10, 0xcc, 0x83, 0x80, 0x80, 0x00}),

	// Both compilers go on to read and patch bytecode that they could not store.
	criticalSection("compiling a pattern", []byte{0x10, 0xbe, 0x81, 0x80, 0x80, 0x00}), // call lre_compile
	// All of __JS_EvalInternal is critical, except for the call that runs the compiled code.
	insertBetween("the start of compiling a script",
		[]byte{0x20, 0x08, 0x20, 0x04, 0x36, 0x02, 0x1c, 0x20, 0x08, 0x20, 0x00, 0x36, 0x02, 0x08}, enterCritical, nil),
	{
		Fault: "running a compiled script",
		Old:   runCompiledScript,
		New:   slices.Concat(leaveCritical, runCompiledScript, enterCritical),
	},
	insertBetween("the end of compiling a script",
		[]byte{0x21, 0x0e, 0x0b}, leaveCritical, []byte{0x20, 0x08, 0x41, 0x90, 0x01, 0x6a, 0x24}),
}

var (
	// defineProperty is the end of a call of JS_DefineProperty for a plain value.
	defineProperty = []byte{
		0x42, 0x80, 0x80, 0x80, 0x80, 0x30, 0x42, 0x80, 0x80, 0x80, 0x80, 0x30, // no getter, no setter
		0x41, 0x87, 0xce, 0x00, 0x10, 0xae, 0x82, 0x80, 0x80, 0x00, // the flags, and the call
	}
	runCompiledScript = []byte{0x20, 0x0c, 0x20, 0x0a, 0x10, 0x8f, 0x85, 0x80, 0x80, 0x00} // call JS_EvalFunctionInternal
)

// Critical sections can nest. Their depth is kept in ctx.rt.malloc_state.opaque, which QuickJS passes to its allocator
// and does not use otherwise. These instructions need ctx in local 0, and leave the operand stack unchanged.
var (
	enterCritical = changeCriticalDepth(0x6a) // i32.add
	leaveCritical = changeCriticalDepth(0x6b) // i32.sub
)

func changeCriticalDepth(operator byte) []byte {
	return []byte{
		0x20, 0x00, 0x28, 0x02, 0x10, 0x20, 0x00, 0x28, 0x02, 0x10, // ctx.rt, ctx.rt
		0x28, 0x02, 0x20, 0x41, 0x01, operator, 0x36, 0x02, 0x20, // rt.malloc_state.opaque ±= 1
	}
}

// criticalSection marks instructions that contain no branch.
func criticalSection(what string, instructions ...[]byte) meter.Correction {
	section := slices.Concat(instructions...)
	return meter.Correction{
		Fault: "a failed allocation for " + what,
		Old:   section,
		New:   slices.Concat(enterCritical, section, leaveCritical),
	}
}

// guardAllocator patches a function whose whole body is given, and whose first parameter is the depth.
func guardAllocator(name string, body ...byte) meter.Correction {
	const noLocals, end = 0x00, 0x0b
	return insertBetween("a failure of "+name+" in a critical section",
		append([]byte{noLocals}, body...), endCallIfCritical(1, []byte{0x20, 0x00}), []byte{end})
}

// endCallIfCritical checks the block on top of the operand stack, and overwrites the local scratch. Before it traps, it
// asks for more memory than any call may have, so that the host always reports the trap as a lack of memory.
func endCallIfCritical(scratch byte, loadDepth []byte) []byte {
	return slices.Concat(
		[]byte{0x22, scratch, 0x45, 0x04, 0x40}, loadDepth, []byte{0x04, 0x40}, // if !block { if depth != 0 {
		[]byte{0x41, 0x80, 0x80, 0x02, 0x40, 0x00, 0x1a, 0x00, 0x0b, 0x0b}, // memory.grow(2 GiB); unreachable } }
		[]byte{0x20, scratch})
}
