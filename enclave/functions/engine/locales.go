package engine

import (
	"bytes"
	"cmp"
	"slices"
	"time"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"

	"github.com/claviger/claviger/enclave/functions/internal/locale"
)

// opLocale is the number of the operation by which the engine's JavaScript side asks the host for locale-aware comparison
// and formatting. It must match the one in prelude/parts/locale.js.
const opLocale = 64

// maxLocale bounds the name of a locale and its options, in bytes each.
const maxLocale = 4 << 10

// Methods of opLocale. The numbers must match those in prelude/parts/locale.js.
const (
	localeCompare = iota
	localeNumber
	localeDateTime
	localeDate
	localeTime
)

// localeDateFields maps each date method to the parts that locale.Date is to format.
var localeDateFields = map[int32]string{localeDateTime: "both", localeDate: "date", localeTime: "time"}

// runLocale implements opLocale, which backs JavaScript's locale-aware methods. The arguments are the method, the
// locale, the options as JSON, and up to two operands. The result is a number for a comparison, and otherwise the
// formatted string. An error is returned as a string that starts with an exclamation mark.
func (c *hostCall) runLocale() value {
	method := c.intArg(1)
	name := string(c.textArg(2, maxLocale))
	options := c.textArg(3, maxLocale)
	if c.badArgs {
		return c.refuse(refuseInvalid)
	}

	var text string
	var err error
	switch method {
	case localeCompare:
		return c.compareInLocale(name, options)
	case localeNumber:
		number := string(c.textArg(4, maxCodec))
		if c.badArgs {
			return c.refuse(refuseInvalid)
		}
		text, err = locale.Number(name, options, number)
	case localeDateTime, localeDate, localeTime:
		days := c.intArg(4) // since the Unix epoch
		ms := c.intArg(5)   // since the start of that day
		if c.badArgs {
			return c.refuse(refuseInvalid)
		}
		at := time.Unix(int64(days)*86400, int64(ms)*int64(time.Millisecond))
		text, err = locale.Date(name, options, localeDateFields[method], at)
	default:
		return c.refuse(refuseInvalid)
	}
	if err != nil {
		text = "!" + err.Error()
	}
	return c.newValue(fnNewStringLen, []byte(text))
}

// compareInLocale compares the strings in arguments 4 and 5. It returns 0, 1 or 2 instead of -1, 0 or 1, because the
// script would take a negative result for an error code.
func (c *hostCall) compareInLocale(name string, options []byte) value {
	a := c.textArg(4, maxCodec)
	b := c.textArg(5, maxCodec)
	if c.badArgs {
		return c.refuse(refuseLarge)
	}
	order, err := c.st.collator.Compare(name, options, string(a), string(b))
	if err != nil {
		return c.newValue(fnNewStringLen, []byte("!"+err.Error()))
	}
	return mkInt(int32(order + 1))
}

// compareCommonTexts implements opOrder, which is localeCompare without a locale for the strings in arguments 1 and 2. A sort
// makes many comparisons, so this one operation decides the usual cases. It returns -1, 0 or 1, or undefined to leave the
// comparison to prelude/locale.js.
func (c *hostCall) compareCommonTexts() value {
	if c.st.legacy&legacyOrder != 0 {
		return jsUndefined
	}
	a := c.textArg(1, maxCodec)
	b := c.textArg(2, maxCodec)
	if c.badArgs {
		return cmp.Or(c.exception, jsUndefined)
	}
	if isASCIIWord(a) && isASCIIWord(b) {
		return mkInt(int32(compareASCIIWords(a, b)))
	}
	if !isShortNormalText(a) || !isShortNormalText(b) {
		return jsUndefined
	}
	order, err := c.st.collator.Compare("", []byte("{}"), string(a), string(b))
	if err != nil {
		return jsUndefined
	}
	return mkInt(int32(order))
}

func isShortNormalText(text []byte) bool {
	const maxBytes = 4 << 10
	return len(text) <= maxBytes && utf8.Valid(text) && norm.NFC.IsNormal(text)
}

// isASCIIWord reports whether text has only ASCII letters and digits.
func isASCIIWord(text []byte) bool {
	return !slices.ContainsFunc(text, func(c byte) bool { return !isIdentifierByte(c) || c == '_' || c == '$' })
}

// compareASCIIWords compares by letters, and then puts lower case first.
func compareASCIIWords(a, b []byte) int {
	const lowerCase = 0x20 // digits have this bit already
	byLetters := slices.CompareFunc(a, b, func(x, y byte) int { return cmp.Compare(x|lowerCase, y|lowerCase) })
	return cmp.Or(byLetters, bytes.Compare(b, a))
}
