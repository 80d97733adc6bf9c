package jsmodule

import (
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/meter"
)

// asyncGeneratorCorrections make an async generator serve its queue of requests as ECMA-262 says in AsyncGeneratorYield
// and AsyncGeneratorDrainQueue.
var asyncGeneratorCorrections = []meter.Correction{
	// Once the generator had ended, js_async_generator_resume_next answered one request and left the others pending.
	{
		Fault: "requests after next() of an ended async generator",
		Old:   slices.Concat(call(fnResolveGenerator), []byte{0x0c, 0x0b}), // return
		New:   slices.Concat(call(fnResolveGenerator), []byte{0x0c, 0x09}), // continue
	},
	{
		Fault: "requests after throw() of an ended async generator",
		Old:   slices.Concat(call(fnSettleRequest), []byte{0x0c, 0x09}), // return
		New:   slices.Concat(call(fnSettleRequest), []byte{0x0c, 0x07}), // continue
	},
	resumeAfterReturn("fulfilled", 0),
	resumeAfterReturn("rejected", 1),

	// A getter of "then" can make a new request while a yielded value is delivered. Unless the generator still counts as
	// running, it is resumed twice. These two patches keep its next state in local 9 until the delivery is over.
	{
		Fault: "the state of an async generator while it yields",
		Old:   slices.Concat([]byte{0x20, 0x01}, stateAfterYield, []byte{0x36, 0x02, 0x04}),
		New:   slices.Concat(stateAfterYield, []byte{0x21, 0x09}),
	},
	insertBetween("the state of an async generator that has yielded",
		slices.Concat([]byte{0x41, 0x00}, call(fnCreateIteratorResult),
			[]byte{0x21, 0x0a, 0x20, 0x00, 0x20, 0x01, 0x28, 0x02, 0x4c, 0x20, 0x0a, 0x41, 0x00}, call(fnSettleRequest)),
		[]byte{0x20, 0x01, 0x20, 0x09, 0x36, 0x02, 0x04},
		nil),
}

// stateAfterYield selects the suspended state of yield* or that of yield.
var stateAfterYield = []byte{0x41, 0x02, 0x41, 0x01, 0x20, 0x0a, 0x42, 0x02, 0x51, 0x1b}

// resumeAfterReturn serves the rest of the queue once return() has awaited its value. In
// js_async_generator_resolve_function, local 6 is the generator.
func resumeAfterReturn(outcome string, isReject uint16) meter.Correction {
	return insertBetween("requests after a "+outcome+" return() of an async generator",
		slices.Concat([]byte{0x20, 0x06, 0x41, 0xcc, 0x00, 0x6a, 0x28, 0x02, 0x00, 0x20, 0x07}, constant(isReject), call(fnSettleRequest)),
		slices.Concat([]byte{0x20, 0x00, 0x20, 0x06}, call(fnResumeGenerator)),
		nil)
}
