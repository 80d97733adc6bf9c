package jsmodule

import (
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/meter"
)

// bindingCorrections close the iterator of a synchronous for-of if a generator is ended at a yield in the loop's binding.
//
// When the compiler reads the binding, it does not know yet whether "of" or "in" follows. So each return there reserves four
// bytes, which are filled in later. Until then they form a list that starts at using_scope_level of the loop's entry (see
// forAwaitCorrections). A link is -2 minus the position after the bytes, and -2 ends the list. Compiling is a critical
// section, so all reserved bytes exist.
var bindingCorrections = []meter.Correction{
	insertBetween("the list of a binding's returns",
		nil,
		slices.Concat([]byte{0x20, 0x02, 0x45, 0x04, 0x40}, // if !is_async {
			[]byte{0x20, 0x05, 0x41, 0x7e, 0x36, 0x02, 0x50, 0x0b}), // using_scope_level = -2 }
		clearLoopFlags),
	// In emit_return, local 2 is a statement that the return leaves.
	insertBetween("return in a binding",
		nil,
		slices.Concat([]byte{0x20, 0x02, 0x28, 0x02, 0x20, 0x41, 0x7f, 0x48, 0x04, 0x40}, // if using_scope_level < -1 {
			currentFunction, []byte{0x20, 0x02, 0x28, 0x02, 0x20}, call(fnEmitU32),
			[]byte{0x20, 0x02, 0x41, 0x7e}, currentFunction, []byte{0x28, 0x02, 0xf4, 0x01}, // -2 - byte_code.size
			[]byte{0x6b, 0x36, 0x02, 0x20, 0x0b}), // is the new using_scope_level }
		[]byte{0x20, 0x02, 0x2d, 0x00, 0x1c, 0x22, 0x03, 0x41, 0x01, 0x71, 0x0d, 0x00}),
	insertBetween("the returns in the binding of for-of",
		nil,
		fillReturns(opNipCatch, opRot3r, opUndefined, opIteratorClose),
		parseIterable),
	insertBetween("the returns in the binding of for-in",
		nil,
		fillReturns(opNop, opNop, opNop, opNop),
		slices.Concat(currentFunction, constant(opForInStart), call(fnEmitOp))),
}

// fillReturns writes four opcodes over each element of the list, and then removes the list.
func fillReturns(opcodes ...uint16) []byte {
	link := []byte{0x20, 0x05, 0x28, 0x02, 0x50}
	element := slices.Concat(currentFunction, []byte{0x28, 0x02, 0xf0, 0x01}, link, []byte{0x6b, 0x41, 0x06, 0x6b}) // buf - link - 6
	var fill []byte
	for i, opcode := range opcodes {
		fill = slices.Concat(fill, element, constant(opcode), []byte{0x3a, 0x00, byte(i)})
	}
	return slices.Concat(
		link, []byte{0x41, 0x7f, 0x48, 0x04, 0x40}, // if link < -1 {
		[]byte{0x03, 0x40}, link, []byte{0x41, 0x7e, 0x48, 0x04, 0x40}, // while link < -2 {
		[]byte{0x20, 0x05}, element, []byte{0x28, 0x00, 0x00}, fill,
		[]byte{0x36, 0x02, 0x50, 0x0c, 0x01, 0x0b, 0x0b},       // link = what the element had }
		[]byte{0x20, 0x05, 0x41, 0x7f, 0x36, 0x02, 0x50, 0x0b}) // link = -1 }
}
