// Package paste reads evidence and collateral in the forms in which people save and paste them. It accepts a byte-order
// mark, UTF-16, trailing line breaks, indentation and text around certificates. Binary data may be hexadecimal digits, a
// hex dump, a list of numbers, or Base64. The package is only for files and arguments that people provide. Formats between
// programs stay strict.
//
// Every function takes the whole content of a file, at most MaxFile bytes, and returns input for the corresponding strict
// parser. Nothing is verified. Ambiguous input is refused, and errors say what was found and how to save it instead.
package paste

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/internal/oereport"
)

// Quote returns the quote in a file. The file may hold it as binary, as hexadecimal digits or in Base64, alone or in an
// Open Enclave report. Zeros and line breaks after the quote are removed.
func Quote(raw []byte) ([]byte, error) {
	quote, err := decodeBinaryOrText(raw, "quote", isBinaryEvidence)
	if err != nil {
		return nil, err
	}
	const openEnclaveReportVersion = 1
	isOpenEnclaveReport := len(quote) > oereport.HeaderSize && binary.LittleEndian.Uint32(quote) == openEnclaveReportVersion
	if isOpenEnclaveReport {
		declaredSize := binary.LittleEndian.Uint64(quote[8:]) // the header ends with the size of what follows it
		quote = trimPadding(quote, oereport.HeaderSize+declaredSize)
	}
	quote, err = oereport.Unwrap(quote)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrForm, err)
	}
	if n, err := attest.QuoteSize(quote); err == nil {
		quote = trimPadding(quote, uint64(n))
	}
	return quote, nil
}

// isBinaryEvidence reports whether raw begins like evidence in binary form. DCAP quotes and Open Enclave reports begin
// with a little-endian version below 9, which no text does. Other evidence is an envelope with a label, or AWS's CBOR.
func isBinaryEvidence(raw []byte) bool {
	beginsWithVersion := len(raw) > 1 && raw[0] < 9 && raw[1] == 0
	return beginsWithVersion || bytes.HasPrefix(raw, []byte("claviger/evidence/")) || nitro.Begins(raw)
}

// trimPadding returns the first size bytes of raw if only blankBytes follow them. Otherwise it returns all of raw.
func trimPadding(raw []byte, size uint64) []byte {
	content := raw[:min(size, uint64(len(raw)))]
	if len(bytes.Trim(raw[len(content):], blankBytes)) == 0 {
		return content
	}
	return raw
}

// Document returns the TCB info or QE identity in a file. It changes nothing inside the document, because the signature
// covers the bytes as Intel wrote them.
func Document(raw []byte) ([]byte, error) {
	document, err := readText(raw)
	switch {
	case err != nil:
		return nil, err
	case bytes.HasPrefix(document, []byte("<")):
		return nil, formatError("a web page; save the answer of the collateral service itself")
	case !bytes.HasPrefix(document, []byte("{")):
		return nil, formatError("not a JSON document; save only the body of the response, without its headers")
	}
	return document, nil
}

// Token returns the signed attestation result, a JWT, in a file. A JWT contains no white space, so Token removes any that
// a mail program or terminal has inserted. It also removes a leading "Bearer" and surrounding quotation marks.
func Token(raw []byte) (string, error) {
	token, err := readText(raw)
	if err != nil {
		return "", err
	}
	plain := strings.Join(strings.Fields(string(token)), "")
	return strings.Trim(strings.TrimPrefix(plain, "Bearer"), `"'`), nil
}
