package jsmodule

import (
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/meter"
)

// forAwaitCorrections make "for await" close its iterator as ECMA-262 says in ForIn/OfBodyEvaluation and
// AsyncIteratorClose. QuickJS closes it like a synchronous one: it does not await return(), and it also calls return()
// after the last element and after a failure of next().
//
// The patches change the bytecode that the compiler emits for the loop, so they also cover eval and Function. While the
// body runs, the interpreter's stack holds "iterator next handler". Comments show that stack, with its top on the right.
var forAwaitCorrections = []meter.Correction{
	// In js_parse_for_in_of, local 2 is is_async, and local 5 points to the frame. The loop's entry there has the bit
	// has_iterator at offset 76. Its using_scope_level at offset 80 is -1 and never read, so 0 marks the loop as async.
	// The binding is compiled before the iterable, but runs with an open iterator, and a yield in it can return.
	insertBetween("the mark of for await",
		clearLoopFlags,
		[]byte{0x20, 0x02, 0x04, 0x40, // if is_async {
			0x20, 0x05, 0x41, 0x01, 0x3a, 0x00, 0x4c, // has_iterator = true
			0x20, 0x05, 0x41, 0x00, 0x36, 0x02, 0x50, 0x0b}, // using_scope_level = 0 }
		slices.Concat([]byte{0x20, 0x00}, constant(opGoto), []byte{0x41, 0x7f})),
	insertBetween("the iterable of for await",
		nil,
		[]byte{0x20, 0x05, 0x41, 0x00, 0x3a, 0x00, 0x4c}, // has_iterator = false, until it has been compiled
		parseIterable),
	// Local 9 is the label of the step, 10 that of the next element, and 13 that of break.
	insertBetween("an exception in for await",
		slices.Concat([]byte{0x20, 0x01}, constant(opForAwaitOfStart), call(fnEmitOp)),
		emitAsyncLoopStart(9, 15, 16),
		nil),
	insertBetween("the step of for await",
		slices.Concat([]byte{0x20, 0x00, 0x20, 0x09}, call(fnEmitLabel)),
		slices.Concat(
			[]byte{0x20, 0x02, 0x04, 0x40}, // if is_async {
			emitAsyncLoopStep(10, 15, 16),
			emitJump(opGoto, 15),
			emitLabel(13),
			currentFunction, []byte{0x20, 0x03, 0x20, 0x04}, call(fnEmitSourceLocAt),
			emitAsyncLoopExit(16),
			emitLabel(15),
			[]byte{0x05}), // } else {
		slices.Concat(currentFunction, []byte{0x21, 0x07, 0x02, 0x40, 0x02, 0x40, 0x20, 0x12})),
	insertBetween("the end of the other loops' step",
		slices.Concat([]byte{0x0c, 0x01, 0x0b, 0x20, 0x0a}, constant(opDrop), call(fnEmitOp), []byte{0x0b}),
		[]byte{0x0b}, // }
		nil),

	// In emit_break, local 4 is a statement that the jump leaves, and local 6 counts its values that have been dropped.
	insertBetween("a jump to a label outside for await",
		[]byte{0x41, 0x00, 0x21, 0x06, 0x02, 0x40, 0x20, 0x04, 0x2d, 0x00, 0x1c, 0x41, 0x01, 0x71, 0x45, 0x0d, 0x00},
		slices.Concat(ifAsyncLoop(4), emitAsyncLoopExit(7), []byte{0x41, 0x03, 0x21, 0x06, 0x0c, 0x01, 0x0b}),
		nil),

	// In emit_return, local 2 is a statement that the return leaves. The stack is "iterator next result".
	insertBetween("return in for await",
		[]byte{0x20, 0x02, 0x2d, 0x00, 0x1c, 0x22, 0x03, 0x41, 0x01, 0x71, 0x45, 0x0d, 0x00},
		slices.Concat(ifAsyncLoop(2), emitAwaitedReturn(5), emit(opNip, opNip), []byte{0x0c, 0x02, 0x0b}),
		nil),
	// In an async generator, emit_return takes every iterator for an asynchronous one. Only the others get here now.
	insertBetween("return in a synchronous loop of an async generator",
		[]byte{0x41, 0x80, 0x80, 0x80, 0x03, 0x47}, // func_kind != JS_FUNC_ASYNC_GENERATOR
		[]byte{0x41, 0x01, 0x72},                   // || true
		[]byte{0x0d, 0x00, 0x02, 0x40, 0x02, 0x40, 0x20, 0x05, 0x20, 0x01, 0x47}),
}

// Places in js_parse_for_in_of.
var (
	clearLoopFlags = []byte{0x20, 0x05, 0x20, 0x05, 0x2d, 0x00, 0x4c, 0x41, 0xf8, 0x01, 0x71, 0x3a, 0x00, 0x4c}
	parseIterable  = slices.Concat([]byte{0x20, 0x00, 0x41, 0x01}, call(fnParseAssignExpr), []byte{0x0d, 0x08, 0x20, 0x00, 0x20, 0x00})
)

// Opcodes of QuickJS's bytecode.
const (
	opUndefined       = 6
	opDrop            = 14
	opNip             = 15 // a b → b
	opDup3            = 20
	opRot3r           = 30 // a b c → c a b
	opCallMethod      = 36
	opThrow           = 48
	opGetField        = 64
	opGetField2       = 65 // keeps the object
	opIfTrue          = 105
	opGoto            = 106
	opCatch           = 107 // pushes a handler; an exception replaces it and all above it, and jumps to its label
	opNipCatch        = 110 // handler … a → a
	opCheckObject     = 111
	opForInStart      = 125
	opForAwaitOfStart = 127
	opIteratorClose   = 131
	opIteratorCall    = 133
	opAwait           = 138
	opNop             = 184
	opLeaveScope      = 186
)

// emitAsyncLoopStart replaces the loop's built-in handler, which cannot await. The new one awaits return(), ignores its
// outcome, and throws the body's exception again. In this file, parameters are locals that hold labels.
func emitAsyncLoopStart(step, handler, scratch byte) []byte {
	return slices.Concat(
		emit(opDrop), emitJump(opCatch, handler), emitJumpTo(opGoto, step),
		emitLabel(handler), emit(opNip), emitJump(opCatch, handler), // iterator exception handler
		emitCallOfReturn(scratch), emit(opAwait),
		emitLabel(scratch), emit(opDrop, opDrop, opThrow),
		emitLabel(handler), emit(opDrop, opThrow))
}

// emitAsyncLoopStep gets the next element and jumps to element with it. After the last one, it drops the loop's values
// and falls through. Neither the end nor a failure closes the iterator.
func emitAsyncLoopStep(element, failed, done byte) []byte {
	const atomValue, atomDone = 68, 113
	return slices.Concat(
		emit(opDup3, opDrop), emitJump(opCatch, failed), // iterator next handler iterator next handler
		emit(opDup3, opDrop, opCallMethod), currentFunction, constant(0), call(fnEmitU16),
		emit(opAwait, opCheckObject),
		emitField(opGetField2, atomDone), emitJump(opIfTrue, done),
		emitField(opGetField, atomValue), emit(opNip, opNip, opNip), emitJumpTo(opGoto, element),
		emitLabel(failed), emit(opNipCatch, opThrow),
		emitLabel(done), emit(opDrop, opDrop, opDrop, opDrop, opDrop, opDrop, opDrop))
}

// emitAsyncLoopExit closes the iterator, and drops the loop's values.
func emitAsyncLoopExit(scratch byte) []byte {
	return slices.Concat(emit(opDrop, opUndefined), emitAwaitedReturn(scratch), emit(opDrop, opDrop, opDrop))
}

// emitAwaitedReturn closes the iterator, which is the third value from the top, and leaves the stack unchanged.
func emitAwaitedReturn(scratch byte) []byte {
	return slices.Concat(emitCallOfReturn(scratch), emit(opAwait, opCheckObject), emitLabel(scratch), emit(opDrop))
}

// emitCallOfReturn pushes the result of return() of the third value from the top. If there is no such method, it pushes
// undefined and jumps to a new label.
func emitCallOfReturn(missing byte) []byte {
	const returnWithoutArgument = 2
	return slices.Concat(
		emit(opUndefined, opIteratorCall),
		currentFunction, constant(returnWithoutArgument), call(fnEmitU8),
		emitJump(opIfTrue, missing))
}

// ifAsyncLoop opens a block that runs if the loop's entry in the given local has the mark.
func ifAsyncLoop(entry byte) []byte { return []byte{0x20, entry, 0x28, 0x02, 0x20, 0x45, 0x04, 0x40} }

// currentFunction loads s.cur_func. Like all instructions that call the compiler, it needs the parser's state s in local 0.
var currentFunction = []byte{0x20, 0x00, 0x28, 0x02, 0x54}

func emit(opcodes ...uint16) (instructions []byte) {
	for _, opcode := range opcodes {
		instructions = slices.Concat(instructions, currentFunction, constant(opcode), call(fnEmitOp))
	}
	return instructions
}

func emitField(opcode, atom uint16) []byte {
	return slices.Concat(emit(opcode), []byte{0x20, 0x00}, constant(atom), call(fnEmitAtom))
}

// emitJump emits an opcode with a new label, and stores that label in the given local.
func emitJump(opcode uint16, label byte) []byte {
	return slices.Concat([]byte{0x20, 0x00}, constant(opcode), []byte{0x41, 0x7f}, call(fnEmitGoto), []byte{0x21, label})
}

// emitJumpTo emits an opcode with an existing label.
func emitJumpTo(opcode uint16, label byte) []byte {
	return slices.Concat([]byte{0x20, 0x00}, constant(opcode), []byte{0x20, label}, call(fnEmitGoto), []byte{0x1a})
}

func emitLabel(label byte) []byte {
	return slices.Concat([]byte{0x20, 0x00, 0x20, label}, call(fnEmitLabel))
}

// rejectedElementCorrections close a synchronous iterator if "for await" or "yield*" gets a rejected promise from it
// (ECMA-262, AsyncFromSyncIteratorContinuation). The loop cannot do that, because it sees only a failure of next().
//
// In js_async_from_sync_iterator_next, local 9 points to the iterator, and local 5 to the frame. That has the two
// callbacks of the promise at offsets 0 and 8, nothing at 16, and done at 20.
var rejectedElementCorrections = []meter.Correction{
	insertBetween("the method that was called on a synchronous iterator",
		nil,
		[]byte{0x20, 0x05, 0x20, 0x04, 0x36, 0x02, 0x10}, // store magic at offset 16
		[]byte{0x02, 0x40, 0x02, 0x40, 0x20, 0x04, 0x0d, 0x00, 0x20, 0x09, 0x29, 0x03, 0x08, 0x22, 0x06}),
	insertBetween("an element that cannot be awaited",
		slices.Concat([]byte{0x20, 0x05, 0x41, 0x18, 0x6a, 0x41, 0x00}, call(fnPromiseResolve),
			[]byte{0x22, 0x06}, tagMask, []byte{0x83}, exceptionValue, []byte{0x52, 0x0d, 0x00}),
		slices.Concat(isIteratorOpen, []byte{0x04, 0x40},
			[]byte{0x20, 0x00, 0x20, 0x09, 0x29, 0x03, 0x00, 0x41, 0x01}, call(fnIteratorClose), []byte{0x1a, 0x0b}),
		nil),
	{
		// The second callback is js_async_from_sync_iterator_unwrap too, with a magic of 1 and the iterator as its data.
		Fault: "the callback for a rejected element",
		Old:   awaitElement,
		New: slices.Concat(
			isIteratorOpen, isObject(10), []byte{0x71, 0x04, 0x40}, enterCritical, // local 10 is the element
			[]byte{0x20, 0x05, 0x20, 0x00}, constant(185), // its slot in the function table
			[]byte{0x41, 0x00, 0x41, 0x01, 0x41, 0x01, 0x41, 0x01, 0x20, 0x09}, // no name, length, magic, one value
			call(fnNewCFunctionData), []byte{0x37, 0x03, 0x08}, leaveCritical, []byte{0x0b},
			awaitElement,
			[]byte{0x20, 0x00, 0x20, 0x05, 0x29, 0x03, 0x08}, call(fnFreeValue)),
	},
	// In js_async_from_sync_iterator_unwrap, locals 6 and 7 own the argument and the data.
	insertBetween("a rejected element",
		nil,
		slices.Concat([]byte{0x20, 0x04, 0x04, 0x40}, // if magic {
			[]byte{0x20, 0x00, 0x20, 0x06}, call(fnThrow), []byte{0x1a},
			[]byte{0x20, 0x00, 0x20, 0x07, 0x41, 0x01}, call(fnIteratorClose), []byte{0x1a},
			freeValue(7), exceptionValue, []byte{0x0f, 0x0b}), // return }
		slices.Concat([]byte{0x20, 0x00, 0x20, 0x06, 0x20, 0x00, 0x20, 0x07}, call(fnToBoolFree),
			[]byte{0x41, 0x00, 0x47}, call(fnCreateIteratorResult))),
}

var (
	// isIteratorOpen is magic != GEN_MAGIC_RETURN && !done.
	isIteratorOpen = []byte{0x20, 0x05, 0x28, 0x02, 0x10, 0x41, 0x01, 0x47, 0x20, 0x05, 0x28, 0x02, 0x14, 0x45, 0x71}
	awaitElement   = slices.Concat(
		[]byte{0x20, 0x00, 0x20, 0x06, 0x20, 0x05, 0x20, 0x05, 0x41, 0x20, 0x6a}, call(fnPromiseThen))
)
