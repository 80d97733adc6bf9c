// Package paste reads evidence and collateral as people save and paste them: with a byte-order mark or in UTF-16, with final
// line ends, as hexadecimal digits, a hex dump, a list of numbers or Base64, with text around certificates, indented. Formats stay strict where programs
// speak to each other; this package is for files and arguments that people hand over.
//
// Every function takes the whole content of a file, at most MaxFile bytes of it, and returns what the strict parser of that
// thing takes. Nothing is verified. What could be read in two ways is refused, and errors say what was found and how to save
// it instead.
package paste

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/oereport"
)

// Quote returns the quote in a file that holds it as binary, as hexadecimal digits or in Base64, alone or in an Open Enclave
// report. Zeros and line ends behind it are left out.
func Quote(raw []byte) ([]byte, error) {
	// Quotes and reports begin with a version below 9, no text does. Evidence of other makers begins with a label, or is AWS's CBOR.
	quote, err := unarmoured(raw, "quote", func(raw []byte) bool {
		return (len(raw) > 1 && raw[0] < 9 && raw[1] == 0) || bytes.HasPrefix(raw, []byte("claviger/evidence/")) || nitro.Begins(raw)
	})
	if err != nil {
		return nil, err
	}
	if len(quote) > oereport.HeaderSize && binary.LittleEndian.Uint32(quote) == 1 { // an Open Enclave report
		quote = cut(quote, oereport.HeaderSize+binary.LittleEndian.Uint64(quote[8:]))
	}
	if quote, err = oereport.Unwrap(quote); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrForm, err)
	}
	if n, err := attest.QuoteSize(quote); err == nil {
		quote = cut(quote, uint64(n))
	}
	return quote, nil
}

// cut returns the first size bytes of raw if what follows them is blank, else all.
func cut(raw []byte, size uint64) []byte {
	whole := raw[:min(size, uint64(len(raw)))]
	if len(bytes.Trim(raw[len(whole):], blankBytes)) == 0 {
		return whole
	}
	return raw
}

// Document returns a TCB info or a QE identity. Its signature covers the bytes as Intel wrote them, so nothing inside is
// touched.
func Document(raw []byte) ([]byte, error) {
	document, err := readText(raw)
	switch {
	case err != nil:
		return nil, err
	case bytes.HasPrefix(document, []byte("<")):
		return nil, refuse("a web page; save the answer of the collateral service itself")
	case !bytes.HasPrefix(document, []byte("{")):
		return nil, refuse("not a JSON document; save only the body of the response, without its headers")
	}
	return document, nil
}

// Token returns a signed attestation result, a JWT. It has no white space, so line ends inside are those of mail programs
// and terminals.
func Token(raw []byte) (string, error) {
	token, err := readText(raw)
	if err != nil {
		return "", err
	}
	plain := strings.Join(strings.Fields(string(token)), "")
	return strings.Trim(strings.TrimPrefix(plain, "Bearer"), `"'`), nil
}
