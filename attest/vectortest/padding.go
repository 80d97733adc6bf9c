package vectortest

import (
	"bytes"
	"path/filepath"
	"slices"
	"testing"
)

// Paddings returns a TDX quote in the forms in which quote services return it, by their descriptions. The quotes of [Cases] are
// stored without padding.
func Paddings(quote []byte) map[string][]byte {
	const googleBufferSize = 8000
	return map[string][]byte{
		"without padding":       quote,
		"with 70 zeros":         slices.Concat(quote, make([]byte, 70)),
		"padded to 8,000 bytes": slices.Concat(quote, make([]byte, max(0, googleBufferSize-len(quote)))),
	}
}

// NamedQuote is a quote with a name for failure messages.
type NamedQuote struct {
	Name string
	Raw  []byte
}

// TDXQuotes returns each TDX quote of the collection in all its [Paddings]. It adds those of Azure as they were recorded, with their
// own padding.
func TDXQuotes(t testing.TB) (quotes []NamedQuote) {
	t.Helper()
	for _, name := range Glob(t, "quotes/*.bin") {
		if raw := Read(t, name); isTDXQuote(raw) {
			for form, padded := range Paddings(raw) {
				quotes = append(quotes, NamedQuote{filepath.Base(name) + " " + form, padded})
			}
		}
	}
	for _, name := range Glob(t, "platforms/azure/*") {
		if raw := Read(t, name); isTDXQuote(raw) {
			quotes = append(quotes, NamedQuote{filepath.Base(name), raw})
		}
	}
	if len(quotes) == 0 {
		t.Fatal("the reference vectors have no TDX quote")
	}
	return quotes
}

// isTDXQuote checks the TEE type, which follows the version and the key type in a quote's header.
func isTDXQuote(raw []byte) bool {
	return len(raw) >= 8 && bytes.Equal(raw[4:8], []byte{0x81, 0, 0, 0})
}
