// Package oereport reads and writes the Open Enclave report, in which EGo and Open Enclave programs wrap an SGX quote. A
// report is a header of 16 bytes followed by the quote. The header (oe_report_header_t in openenclave/internal/report.h)
// is version(4) ‖ type(4) ‖ size of the quote(8), all little endian.
//
// The package is only a codec. It neither parses nor verifies the quote, and the caller must bound the quote's size.
package oereport

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// HeaderSize is the size in bytes of the header that precedes the quote.
const HeaderSize = 16

const (
	version    = 1 // OE_REPORT_HEADER_VERSION
	typeRemote = 2 // OE_REPORT_TYPE_SGX_REMOTE; 1 is a local report, which proves nothing to another machine
)

// ErrMalformed says that bytes are not the report of a remote SGX enclave.
var ErrMalformed = errors.New("malformed Open Enclave report")

// Parse returns the quote in a report. The quote shares memory with raw. The header must have version 1 and type 2
// (remote SGX), and its size field must equal the number of bytes that follow. Otherwise Parse returns ErrMalformed.
func Parse(raw []byte) (quote []byte, err error) {
	if len(raw) <= HeaderSize {
		return nil, fmt.Errorf("%w: %d bytes, with no quote after the %d-byte header", ErrMalformed, len(raw), HeaderSize)
	}
	gotVersion := binary.LittleEndian.Uint32(raw)
	gotType := binary.LittleEndian.Uint32(raw[4:])
	if gotVersion != version || gotType != typeRemote {
		return nil, fmt.Errorf("%w: version %d and type %d, want %d and %d", ErrMalformed, gotVersion, gotType, version, typeRemote)
	}
	if size := binary.LittleEndian.Uint64(raw[8:]); size != uint64(len(raw)-HeaderSize) {
		return nil, fmt.Errorf("%w: header counts %d bytes, %d follow", ErrMalformed, size, len(raw)-HeaderSize)
	}
	return raw[HeaderSize:], nil
}

// Unwrap is like Parse, but also accepts a bare quote, which it returns unchanged. The two cannot be confused, because a
// report begins with version 1, and quote versions start at 3.
func Unwrap(raw []byte) (quote []byte, err error) {
	if len(raw) < 4 || binary.LittleEndian.Uint32(raw) != version {
		return raw, nil
	}
	return Parse(raw)
}

// Append appends the report that holds quote: the exact inverse of Parse.
func Append(b, quote []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, version)
	b = binary.LittleEndian.AppendUint32(b, typeRemote)
	b = binary.LittleEndian.AppendUint64(b, uint64(len(quote)))
	return append(b, quote...)
}
