// Package frames carries encrypted function calls on a connection that was upgraded from HTTP. A host calls [Serve], and a
// client uses a [Route]. The frame format is that of package exchange. The DESIGN.md of package functions lists the kinds
// of frames, and gives the rationale.
package frames

import (
	"fmt"
	"sync"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/exchange"
)

// Protocol is the value of the Upgrade header.
const Protocol = "claviger-calls/1"

// Path returns the URL path at which a client upgrades a connection for a project. It is a prefix of the path of the
// project's calls, so a load balancer sends both to the same host.
func Path(id wire.ProjectID) string { return "/v1/functions/" + id.String() }

// The kinds of frames, and their contents after the id.
const (
	kindCall  uint8 = 7  // the code hash, the length of the function's name in one byte, that name, and the encrypted call
	kindReply uint8 = 8  // the encrypted reply
	kindPart  uint8 = 9  // a part of an HTTP response body
	kindEnd   uint8 = 10 // the HTTP status in two bytes, and the rest of that body
)

// frameBuffer holds the frame of a small call or answer while it is written. A larger frame gets a buffer of its own.
type frameBuffer [2 << 10]byte

var frameBuffers = sync.Pool{New: func() any { return new(frameBuffer) }}

func appendCall(b []byte, id uint32, code wire.CodeHash, function string, sealed []byte) []byte {
	return exchange.AppendFrame(b, kindCall, id, code[:], []byte{byte(len(function))}, []byte(function), sealed)
}

// ParseCall parses the contents of a call frame after its id.
func ParseCall(raw []byte) (code wire.CodeHash, function string, sealed []byte, err error) {
	const nameAt = len(code) + 1 // after the code hash and the length byte
	if len(raw) < nameAt || len(raw) < nameAt+int(raw[nameAt-1]) {
		return code, "", nil, fmt.Errorf("%w: the frame ends before its encrypted call", wire.ErrFormat)
	}
	end := nameAt + int(raw[nameAt-1])
	function = string(raw[nameAt:end])
	if err := wire.CheckFunction(function); err != nil {
		return code, "", nil, err
	}
	return wire.CodeHash(raw), function, raw[end:], nil
}
