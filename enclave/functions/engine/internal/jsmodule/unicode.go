package jsmodule

import (
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/meter"
)

// surrogateCorrections keep a regular expression with the flag u or v out of the middle of a surrogate pair. They belong
// together: a method that advanced by half a pair after an empty match would be sent back, and never end.
var surrogateCorrections = []meter.Correction{
	// In lre_exec, local 8 points to the state, local 2 to the text, and local 3 is the index at which matching starts.
	insertBetween("a lastIndex inside a surrogate pair",
		nil,
		[]byte{
			0x20, 0x02, 0x20, 0x03, 0x41, 0x01, 0x74, 0x6a, 0x22, 0x06, // p = text + 2*index
			0x20, 0x08, 0x28, 0x02, 0x04, 0x49, 0x20, 0x03, 0x41, 0x00, 0x4a, 0x71, // if p < s.cbuf_end && index > 0
			0x20, 0x08, 0x28, 0x02, 0x08, 0x41, 0x02, 0x46, 0x71, 0x04, 0x40, // && the text is read as UTF-16 {
			0x20, 0x03, 0x20, 0x06, 0x41, 0x02, 0x6b, 0x28, 0x01, 0x00, // index -= (the units before and at p
			0x41, 0x80, 0xf8, 0x83, 0x60, 0x71, // & 0xfc00fc00)
			0x41, 0x80, 0xb0, 0x83, 0xe0, 0x7d, 0x46, 0x6b, 0x21, 0x03, 0x0b, // == 0xdc00d800 }
		},
		[]byte{0x20, 0x07, 0x20, 0x09, 0x41, 0x0f, 0x6a, 0x41, 0xf0, 0x0f, 0x71}),

	// These methods look only for the flag u to decide how far they advance.
	insertBetween("the flag v in match",
		readUnicodeProperty, slices.Concat(hasFlagV(0x20, 0x08), []byte{0x72}), []byte{0x22, 0x09}),
	insertBetween("the flag v in replace",
		readUnicodeProperty, slices.Concat(hasFlagV(0x20, 0x0e, 0xa7), []byte{0x72}),
		[]byte{0x22, 0x03, 0x41, 0x00, 0x48, 0x0d, 0x01}),
	insertBetween("the flag v in the fast path of replace, which is skipped",
		slices.Concat([]byte{0x20, 0x00, 0x20, 0x01}, call(fnIsStandardRegExp), []byte{0x45}),
		slices.Concat(hasFlagV(0x20, 0x0e, 0xa7), []byte{0x72}),
		[]byte{0x0d, 0x00, 0x20, 0x00, 0x20, 0x01, 0x20, 0x0a}),
	// The AND of two indexes is -1 only if both flags are missing.
	insertBetween("the flag v in matchAll",
		findFlag('u', 0x20, 0x0a), slices.Concat(findFlag('v', 0x20, 0x0a), []byte{0x71}), nil),
	insertBetween("the flag v in split",
		findFlag('u', 0x22, 0x0b), slices.Concat(findFlag('v', 0x20, 0x0b), []byte{0x71}), nil),
}

const atomUnicode = 119

var readUnicodeProperty = slices.Concat(
	constant(atomUnicode), []byte{0x20, 0x01, 0x41, 0x00}, call(fnGetProperty), call(fnToBoolFree))

// findFlag gives the index of a letter, or -1, in the string that the given instructions load.
func findFlag(letter uint16, loadFlags ...byte) []byte {
	return slices.Concat(loadFlags, constant(letter), constant(0), call(fnIndexOfChar))
}

func hasFlagV(loadFlags ...byte) []byte {
	return slices.Concat(findFlag('v', loadFlags...), []byte{0x41, 0x7f, 0x47})
}
