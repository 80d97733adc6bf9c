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
	maxRequest = 16 << 10 // bytes of a request message; the requests for X.509 are empty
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

// status is the result of a gRPC call. It is always an error, because this server's streams never end successfully.
type status struct {
	code    code
	message string
}

// call is one request and its stream of responses.
type call struct {
	w         http.ResponseWriter
	r         *http.Request
	ioTimeout time.Duration
	answered  bool // at least one message has been sent
}

func isGRPC(r *http.Request) bool {
	kind, _, _ := strings.Cut(r.Header.Get("Content-Type"), ";")
	return r.Method == http.MethodPost && (kind == "application/grpc" || kind == "application/grpc+proto")
}

// discardRequest reads and discards the request's single message. The supported requests have no fields, and Protobuf ignores
// unknown ones, so the content does not matter.
func (c *call) discardRequest() *status {
	control := http.NewResponseController(c.w)
	_ = control.SetReadDeadline(time.Now().Add(c.ioTimeout)) // cannot fail, because HTTP/2 supports deadlines
	defer control.SetReadDeadline(time.Time{})
	var prefix [5]byte // a compression flag, and the message's length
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

// sendMessage writes one message. It clears the deadline afterwards, because a stream may be idle for days.
func (c *call) sendMessage(message []byte) error {
	control := http.NewResponseController(c.w)
	_ = control.SetWriteDeadline(time.Now().Add(c.ioTimeout))
	c.answered = true
	prefix := binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))) // a zero byte for "not compressed", then the length
	_, err := c.w.Write(append(prefix, message...))
	return errors.Join(err, control.Flush(), control.SetWriteDeadline(time.Time{}))
}

// writeStatus ends the call. The status goes into the trailer, or into the header if no message was sent. Its text is
// percent-encoded.
func (c *call) writeStatus(s *status) {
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
