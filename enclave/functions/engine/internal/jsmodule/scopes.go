package jsmodule

import (
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/meter"
)

// scopeCorrections give each pass through a block its own variables. A closure refers to a variable's slot in the frame until
// the opcode leave_scope detaches it. QuickJS skips that opcode on some paths, so that the closures of several passes shared
// one variable.
var scopeCorrections = []meter.Correction{
	// A jump leaves the scopes inside the scope_level of its statement's entry, which must include that of the loop's head.
	// In js_parse_statement_or_decl, local 8 is the scope around the loop.
	insertBetween("continue in a for loop with let",
		nil,
		slices.Concat(innermostStatement, []byte{0x20, 0x08, 0x36, 0x02, 0x18}), // scope_level = local 8
		slices.Concat([]byte{0x20, 0x00, 0x41, 0x00}, call(fnParseStatement), []byte{0x0d, 0x03, 0x20, 0x00},
			currentFunction, []byte{0x28, 0x02, 0x7c, 0x20, 0x08}, call(fnCloseScopes))),
	// Neither an exception nor a return that finally undoes leaves any scope. So leave each scope before entering it. That
	// matters only inside a loop. In push_scope, local 2 is the new scope.
	insertBetween("a scope that an exception has left",
		[]byte{0x20, 0x04, 0x6a, 0x42, 0x7f, 0x37, 0x02, 0x0c},
		slices.Concat(innermostStatement, []byte{0x04, 0x40}, // if there is one {
			emit(opLeaveScope), currentFunction, []byte{0x20, 0x02}, call(fnEmitU16), []byte{0x0b}), // }
		slices.Concat(currentFunction, []byte{0x22, 0x03, 0x20, 0x03, 0x28, 0x02, 0xf4, 0x01, 0x22, 0x04})),
	// The scope of a catch clause is entered before the clause's label, in code that never runs.
	insertBetween("the variable of a catch clause",
		slices.Concat([]byte{0x20, 0x00}, call(fnPushScope), []byte{0x1a}, emitLabel(6)),
		slices.Concat(emit(opLeaveScope), currentFunction, currentFunction, []byte{0x28, 0x02, 0x7c}, call(fnEmitU16)),
		nil),
}

// innermostStatement loads s.cur_func.top_break, which is null outside loops, try, switch and labelled statements.
var innermostStatement = slices.Concat(currentFunction, []byte{0x28, 0x02, 0x98, 0x02})
