//go:build linux

package spiffe

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// The protocol is in doc/PROTOCOL-HTTP2.md of github.com/grpc/grpc.

const (
	maxRequest = 16 << 10 // bytes of a request's message; those for X.509 are empty
	maxStatus  = 1 << 10  // bytes of a status message, before it is escaped
)

// code is a status code of gRPC.
type code int

const (
	invalidArgument   code = 3
	permissionDenied  code = 7
	resourceExhausted code = 8
	unimplemented     code = 12
	unavailable       code = 14
)

// status ends a call. No call of this server ends with success.
type status struct {
	code    code
	message string
}

// call is one request and its stream of answers.
type call struct {
	w        http.ResponseWriter
	r        *http.Request
	patience time.Duration
	answered bool
}

func isGRPC(r *http.Request) bool {
	kind, _, _ := strings.Cut(r.Header.Get("Content-Type"), ";")
	return r.Method == http.MethodPost && (kind == "application/grpc" || kind == "application/grpc+proto")
}

// receive takes the request's one message. Its content does not matter, because Protobuf ignores unknown fields.
func (c *call) receive() *status {
	control := http.NewResponseController(c.w)
	_ = control.SetReadDeadline(time.Now().Add(c.patience)) // HTTP/2 has deadlines
	defer control.SetReadDeadline(time.Time{})
	var prefix [5]byte
	if _, err := io.ReadFull(c.r.Body, prefix[:]); err != nil {
		return &status{invalidArgument, "the request has no message"}
	}
	size := binary.BigEndian.Uint32(prefix[1:])
	if size > maxRequest {
		return &status{resourceExhausted, fmt.Sprintf("the request has %d bytes, and the limit is %d", size, maxRequest)}
	}
	if prefix[0] != 0 {
		return &status{unimplemented, "the agent does not support compressed messages"}
	}
	if _, err := io.CopyN(io.Discard, c.r.Body, int64(size)); err != nil {
		return &status{invalidArgument, "the request's message is truncated"}
	}
	return nil
}

// send writes one message. The deadline holds only meanwhile, because a stream may be silent for days.
func (c *call) send(message []byte) error {
	control := http.NewResponseController(c.w)
	_ = control.SetWriteDeadline(time.Now().Add(c.patience))
	c.answered = true
	_, err := c.w.Write(append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...))
	return errors.Join(err, control.Flush(), control.SetWriteDeadline(time.Time{}))
}

// end writes the status: in the trailer, or in the header if the call has no messages.
func (c *call) end(s *status) {
	prefix := ""
	if c.answered {
		prefix = http.TrailerPrefix
	}
	var text strings.Builder
	for _, b := range []byte(s.message[:min(len(s.message), maxStatus)]) {
		if b < ' ' || b > '~' || b == '%' {
			fmt.Fprintf(&text, "%%%02X", b)
		} else {
			text.WriteByte(b)
		}
	}
	c.w.Header().Set(prefix+"Grpc-Status", strconv.Itoa(int(s.code)))
	c.w.Header().Set(prefix+"Grpc-Message", strings.TrimSpace(text.String()))
}
