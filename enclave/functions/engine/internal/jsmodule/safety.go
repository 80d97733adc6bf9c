package jsmodule

import (
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/meter"
)

// safetyCorrections prevent memory errors of QuickJS-NG 0.15.1. Each has a case in testdata/safety/cases.js of package
// engine, as does the correction of RegExp.escape in its prelude.
var safetyCorrections = []meter.Correction{
	// The fast path of js_array_push assumes that the array has as many elements as its length says.
	insertBetween("push after the length has grown",
		[]byte{0x22, 0x0a, 0x20, 0x09, 0x49, 0x0d, 0x00},
		[]byte{0x20, 0x09, 0x20, 0x06, 0x28, 0x02, 0x28, 0x47, 0x0d, 0x00}, // if length != p.count skip the fast path
		[]byte{0x20, 0x0a, 0x41, 0x00, 0x48}),

	// JS_JSONStringify reads a concatenated indent as a flat string.
	insertBetween("a concatenated string as the indent of JSON",
		[]byte{0x42, 0x01, 0x56, 0x0d, 0x00},
		slices.Concat(enterCritical,
			[]byte{0x20, 0x00, 0x20, 0x03, 0x10, 0xdb, 0x05, 0x21, 0x03}, // space = JS_ToStringFree(ctx, space)
			leaveCritical),
		[]byte{0x20, 0x00, 0x20, 0x03, 0xa7, 0x22, 0x05, 0x41, 0x00, 0x20, 0x05, 0x28, 0x02, 0x04}),

	// During disposal, js_disposable_stack_mark visits resources that have been freed.
	insertBetween("a collection while a DisposableStack is disposed",
		[]byte{0x20, 0x03, 0x28, 0x02, 0x04, 0x41, 0x01, 0x48, 0x0d, 0x00},
		[]byte{0x20, 0x03, 0x2d, 0x00, 0x00, 0x0d, 0x00}, // if s.disposed return
		[]byte{0x41, 0x00, 0x21, 0x04, 0x41, 0x00, 0x21, 0x05, 0x03, 0x40}),

	// The three passes of JS_RunGC must agree.
	keepCapturedVariables("an async function, first pass", 3, 88, 11, 0x36, 0x02, 0x0c, 0x0b),
	keepCapturedVariables("an async function, second pass", 3, 88, 11, 0x3a, 0x00, 0x04, 0x0b),
	keepCapturedVariables("an async function, third pass", 4, 88, 8),
	keepCapturedVariables("a generator", 3, 64, 4),
	keepCapturedVariables("an async generator", 4, 64, 5),

	// When js_map_finalizer frees a value of a WeakMap that is also a key, that key's record is freed while the loop
	// points to it. These two patches detach all records from their keys before any value is freed.
	{
		Fault: "detaching the keys of a WeakMap between its values",
		Old:   []byte{0x20, 0x00, 0x20, 0x06, 0x10, 0xc6, 0x86, 0x80, 0x80, 0x00, 0x0c, 0x01}, // delete_map_weak_ref; br
		New:   []byte{0x0c, 0x01},
	},
	insertBetween("detaching the keys of a WeakMap first",
		[]byte{0x20, 0x03, 0x41, 0x04, 0x6a, 0x22, 0x05, 0x46, 0x0d, 0x00}, // if the list is empty skip it
		[]byte{
			0x20, 0x03, 0x2d, 0x00, 0x00, 0x04, 0x40, // if s.is_weak {
			0x20, 0x04, 0x21, 0x07, 0x03, 0x40, // link = first; do {
			0x20, 0x00, 0x20, 0x07, 0x41, 0x74, 0x6a, 0x10, 0xc6, 0x06, // delete_map_weak_ref(rt, the link's record)
			0x20, 0x07, 0x28, 0x02, 0x04, 0x22, 0x07, // link = link.next
			0x20, 0x05, 0x47, 0x0d, 0x00, 0x0b, 0x0b, // } while link != &s.records }
		},
		[]byte{0x03, 0x40, 0x20, 0x04, 0x41, 0x74, 0x6a, 0x21, 0x06}),

	// js_proxy_get_own_property_names computes the size of its table in 32 bits. With this patch, a size that would
	// overflow becomes 2 GiB, which is beyond any memory limit.
	insertBetween("a huge length from a proxy's ownKeys",
		[]byte{0x22, 0x09, 0x28, 0x02, 0x18, 0x20, 0x0b},
		[]byte{0x41, 0x80, 0x80, 0x80, 0x80, 0x01, 0x20, 0x0b, 0x41, 0x1c, 0x76, 0x45, 0x1b}, // min(len, 1<<28)
		[]byte{0x41, 0x03, 0x74, 0x22, 0x08, 0x6a}),

	// js_call_c_function_data pads the arguments with undefined, up to the function's declared length. The callbacks of
	// AsyncDisposableStack declare none, but read one.
	insertBetween("a built-in callback without its argument",
		[]byte{0x20, 0x03, 0x20, 0x09, 0x2d, 0x00, 0x04, 0x22, 0x0b},
		[]byte{0x20, 0x0b, 0x45, 0x72, 0x22, 0x0b}, // length = max(length, 1)
		[]byte{0x4e, 0x0d, 0x00}),
}

// keepCapturedVariables patches one inlined copy of async_func_mark. The collector does not see that a closure uses the
// variables of a suspended function. With this patch it skips a frame for as long as such a closure exists, as it skips
// a running one, so the frame's values count as reachable. The price is that a cycle through both the frame and the
// closure stays until the call ends.
//
// The frame's field cur_sp is at the given offset from the local owner, and is about to be loaded into the local
// scratch. The instructions in before tell apart copies that are otherwise equal.
func keepCapturedVariables(what string, owner, offset, scratch byte, before ...byte) meter.Correction {
	varRefs, varRefCount := offset-16, offset-8
	loadStackPointer := []byte{0x20, owner, 0x28, 0x02, offset}
	skipIfCaptured := []byte{
		0x20, owner, 0x2f, 0x01, varRefCount, 0x21, scratch, // i = frame.var_ref_count
		0x03, 0x40, 0x20, scratch, 0x04, 0x40, // while i != 0 {
		0x20, scratch, 0x41, 0x01, 0x6b, 0x22, scratch, // i--
		0x41, 0x02, 0x74, 0x20, owner, 0x28, 0x02, varRefs, 0x6a, 0x28, 0x02, 0x00, // if frame.var_refs[i] …
		0x0d, 0x02, 0x0c, 0x01, 0x0b, 0x0b, // … skip the frame }
	}
	return insertBetween("captured variables of "+what,
		slices.Concat(before, loadStackPointer, []byte{0x22, scratch, 0x45, 0x0d, 0x00}), // if !frame.cur_sp skip it
		slices.Concat(skipIfCaptured, loadStackPointer, []byte{0x21, scratch}),
		nil)
}
