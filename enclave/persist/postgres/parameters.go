package postgres

import (
	"encoding/binary"
	"errors"
	"io"
)

// maxParameterBytes bounds the total size of the ParameterStatus messages on one connection. pgx keeps every parameter
// in memory, so a hostile server could otherwise exhaust it. PostgreSQL reports about fifteen parameters, and reports
// one again when it changes.
const maxParameterBytes = 1 << 20

var errTooManyParameters = errors.New("postgres: the server sent too many parameter status messages")

// parameterStatusType is the type byte of a ParameterStatus message in PostgreSQL's wire protocol.
const parameterStatusType = 'S'

// parameterLimiter passes on the server's byte stream, and follows the message boundaries in it. It fails once the
// ParameterStatus messages exceed maxParameterBytes.
type parameterLimiter struct {
	io.Reader
	header    [5]byte // type (1 byte) and length (4 bytes) of the current message
	headerLen int     // bytes of header that have been read
	bodyLeft  int     // bytes of the current message's body that have not been read
	total     int     // size of all ParameterStatus messages so far
}

// Read implements io.Reader.
func (l *parameterLimiter) Read(p []byte) (int, error) {
	n, err := l.Reader.Read(p)
	for rest := p[:n]; len(rest) > 0; {
		if l.bodyLeft > 0 {
			skipped := min(l.bodyLeft, len(rest))
			l.bodyLeft -= skipped
			rest = rest[skipped:]
			continue
		}

		copied := copy(l.header[l.headerLen:], rest)
		l.headerLen += copied
		rest = rest[copied:]
		if l.headerLen < len(l.header) {
			break
		}

		l.headerLen = 0
		length := int(binary.BigEndian.Uint32(l.header[1:]))
		l.bodyLeft = max(length-4, 0) // the length includes its own 4 bytes
		if l.header[0] != parameterStatusType {
			continue
		}
		l.total += len(l.header) + l.bodyLeft
		if l.total > maxParameterBytes {
			return 0, errTooManyParameters
		}
	}
	return n, err
}
