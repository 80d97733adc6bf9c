// Package oereport reads and writes the Open Enclave report, which EGo and Open Enclave programs put around an SGX quote: a
// header of 16 bytes, then the quote. Layout, all little endian (oe_report_header_t of openenclave/internal/report.h):
// version(4) ‖ type(4) ‖ size of what follows(8).
//
// It is a codec and nothing more: the quote is neither parsed nor verified, and its size is for the caller to bound.
package oereport

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// HeaderSize is the size in bytes of what stands before the quote.
const HeaderSize = 16

const (
	version    = 1 // OE_REPORT_HEADER_VERSION
	typeRemote = 2 // OE_REPORT_TYPE_SGX_REMOTE; 1 is a local report, which proves nothing to another machine
)

// ErrMalformed says that bytes are not the report of a remote SGX enclave.
var ErrMalformed = errors.New("malformed Open Enclave report")

// Parse returns the quote in a report, sharing memory with raw. The header must be of version 1 and type 2 (remote SGX) and
// count exactly the bytes that follow it; anything else is ErrMalformed.
func Parse(raw []byte) (quote []byte, err error) {
	if len(raw) <= HeaderSize {
		return nil, fmt.Errorf("%w: %d bytes, with no quote after the %d-byte header", ErrMalformed, len(raw), HeaderSize)
	}
	if v, kind := binary.LittleEndian.Uint32(raw), binary.LittleEndian.Uint32(raw[4:]); v != version || kind != typeRemote {
		return nil, fmt.Errorf("%w: version %d and type %d, want %d and %d", ErrMalformed, v, kind, version, typeRemote)
	}
	if size := binary.LittleEndian.Uint64(raw[8:]); size != uint64(len(raw)-HeaderSize) {
		return nil, fmt.Errorf("%w: header counts %d bytes, %d follow", ErrMalformed, size, len(raw)-HeaderSize)
	}
	return raw[HeaderSize:], nil
}

// Unwrap is Parse for what may be a report or the quote alone, which is returned as it is. No quote begins as a report does:
// versions of quotes count from 3.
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
