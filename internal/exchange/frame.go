package exchange

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/textproto"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/monotonic"
)

// These are the limits of one connection.
const (
	MaxRequests = 64       // unanswered requests
	MaxHead     = 16 << 10 // bytes of a message, excluding its body
	MaxBody     = 1 << 20  // bytes of a body
	maxHeaders  = 64       // headers in a message
)

// ErrFrame reports that the peer has violated the protocol.
var ErrFrame = errors.New("exchange: malformed frame")

type kind uint8

const (
	kindRequest  kind = 1
	kindResponse kind = 2
	kindCancel   kind = 3
	kindPing     kind = 4
	kindPong     kind = 5
	kindClosing  kind = 6
)

const (
	idSize     = 4
	lengthSize = 4                                      // the length prefix of a string
	headOffset = framing.HeadSize + idSize + lengthSize // where the first string of the head begins in a frame
)

// maxContentSize returns the maximum size of the contents of a frame of this kind, in bytes.
func (k kind) maxContentSize() int64 {
	if k == kindRequest || k == kindResponse {
		return idSize + lengthSize + MaxHead + MaxBody
	}
	return idSize
}

// controlFrame returns a frame that contains only an id.
func controlFrame(k kind, id uint32) []byte { return AppendFrame(nil, uint8(k), id) }

// AppendFrame appends a frame whose contents are an id and the parts.
func AppendFrame(b []byte, k uint8, id uint32, parts ...[]byte) []byte {
	n := idSize
	for _, part := range parts {
		n += len(part)
	}
	b = slices.Grow(b, framing.HeadSize+n)
	b = framing.AppendHead(b, k, n)
	b = binary.BigEndian.AppendUint32(b, id)
	for _, part := range parts {
		b = append(b, part...)
	}
	return b
}

// These constants are for other protocols that use the same frames.
const (
	IDSize      = idSize
	KindPing    = uint8(kindPing)
	KindPong    = uint8(kindPong)
	KindClosing = uint8(kindClosing)
)

// beginMessage appends everything that precedes a message's body to b, which must be empty: the frame's header, the id, and
// the message's head, which holds the start line and the HTTP headers. The caller then appends the body and calls
// finishMessage.
func beginMessage(b []byte, k kind, h http.Header, startLine ...string) []byte {
	b = framing.AppendHead(b, k, 0)
	b = append(b, make([]byte, idSize+lengthSize)...) // placeholders for the id and the length of the head
	for _, field := range startLine {
		b = appendString(b, field)
	}
	for name, values := range h {
		for _, value := range values {
			b = appendString(appendString(b, name), value)
		}
	}
	binary.BigEndian.PutUint32(b[headOffset-lengthSize:], uint32(len(b)-headOffset)) // fill in the length of the head
	return b
}

// headerFits reports whether a header is valid and within the limits that the peer enforces.
func headerFits(h http.Header) bool {
	var n, size int
	for name, values := range h {
		for _, value := range values {
			n++
			size += 2*lengthSize + len(name) + len(value)
			if !validName(name) || !validValue(value) {
				return false
			}
		}
	}
	return n <= maxHeaders && size <= MaxHead/2 // the other half is for the start line
}

func appendString(b []byte, text string) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(len(text))), text...)
}

// finishMessage fills in the length and the id of a complete frame.
func finishMessage(b []byte, id uint32) {
	binary.BigEndian.PutUint32(b, uint32(len(b)-framing.HeadSize))
	binary.BigEndian.PutUint32(b[framing.HeadSize:], id)
}

// message is a parsed request or response.
type message struct {
	startLine [3]string // the method, target and host of a request, or the status of a response
	header    http.Header
	body      []byte
}

// The number of strings that precede the headers in a message.
const (
	requestStartFields  = 3 // the method, the target and the host
	responseStartFields = 1 // the status
)

// parseMessage parses the contents of a frame after its id. startFields is requestStartFields or responseStartFields.
func parseMessage(raw []byte, startFields int) (m message, err error) {
	head, body, err := framing.First(raw, MaxHead)
	if err != nil {
		return m, fmt.Errorf("%w: %w", ErrFrame, err)
	}
	reader := headReader{unread: head, whole: string(head)}
	for i := range startFields {
		m.startLine[i], err = reader.readString()
		if err != nil {
			return m, err
		}
	}
	m.body = body
	m.header, err = reader.readHeader()
	return m, err
}

// headReader reads the strings of a message's head. They are all substrings of one copy of the head, so they need only one
// allocation.
type headReader struct {
	unread []byte
	whole  string
}

func (r *headReader) readString() (string, error) {
	value, rest, err := framing.First(r.unread, MaxHead)
	if err != nil {
		return "", fmt.Errorf("%w: %w", ErrFrame, err)
	}
	end := len(r.whole) - len(rest) // the offset in the head at which value ends
	r.unread = rest
	return r.whole[end-len(value) : end], nil
}

func (r *headReader) readHeader() (http.Header, error) {
	h := make(http.Header, 8)
	values := make([]string, 0, 8) // a shared backing array for the first value of each header
	for n := 0; len(r.unread) > 0; n++ {
		name, err := r.readString()
		if err != nil {
			return nil, err
		}
		value, err := r.readString()
		if err != nil {
			return nil, err
		}
		if n == maxHeaders || !validName(name) || !validValue(value) {
			return nil, fmt.Errorf("%w: unusable header", ErrFrame)
		}
		if h[name] != nil {
			h[name] = append(h[name], value)
			continue
		}
		values = append(values, value)
		// The slice's capacity is 1, so that appending a second value copies it instead of overwriting the next header's value.
		h[name] = values[len(values)-1 : len(values) : len(values)]
	}
	return h, nil
}

// validName reports whether a header name has only allowed characters, and is in the canonical form of net/http.
func validName(name string) bool {
	for _, c := range []byte(name) {
		isLetter := ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z')
		isDigit := '0' <= c && c <= '9'
		if !isLetter && !isDigit && c != '-' && c != '_' {
			return false
		}
	}
	return name != "" && textproto.CanonicalMIMEHeaderKey(name) == name
}

// validValue reports whether a header value has no control characters other than tabs.
func validValue(value string) bool {
	return !strings.ContainsFunc(value, func(r rune) bool { return (r < ' ' && r != '\t') || r == 0x7f })
}

// Input reads the frames of a connection. Most frames arrive in one piece, so it sets a read deadline only when it has to wait
// for the rest of a frame.
type Input struct {
	*bufio.Reader
	conn        net.Conn
	timeout     time.Duration // applies separately to a frame's header and to its contents
	deadlineSet bool
}

// NewInput returns an Input for a connection. Once a frame has begun, its header must arrive within timeout, and so must its
// contents.
func NewInput(conn net.Conn, timeout time.Duration) *Input {
	return &Input{Reader: bufio.NewReaderSize(conn, 4<<10), conn: conn, timeout: timeout}
}

func (in *Input) setDeadlineUnlessBuffered(n int) {
	if in.Buffered() < n {
		in.deadlineSet = true
		_ = in.conn.SetReadDeadline(monotonic.Now().Add(in.timeout))
	}
}

// Head waits for a frame and reads its header. It returns the kind, and the length of the contents including the id. The caller
// must check both.
func (in *Input) Head() (k uint8, n int64, err error) {
	if _, err := in.Peek(1); err != nil {
		return 0, 0, err
	}
	in.setDeadlineUnlessBuffered(framing.HeadSize)
	k, n, err = framing.ReadHead[uint8](in)
	if err != nil {
		return k, n, err
	}
	if n < idSize {
		return k, n, fmt.Errorf("%w: kind %d with %d bytes", ErrFrame, k, n)
	}
	return k, n, nil
}

// Contents reads the first n bytes that follow a frame's header. It returns the id at their start, and the remaining bytes.
func (in *Input) Contents(n int) (id uint32, rest []byte, err error) {
	in.setDeadlineUnlessBuffered(n)
	raw, err := framing.ReadN(in, n)
	if err != nil {
		return 0, nil, err
	}
	if in.deadlineSet {
		in.deadlineSet = false
		_ = in.conn.SetReadDeadline(time.Time{})
	}
	return binary.BigEndian.Uint32(raw), raw[idSize:], nil
}

// readFrame reads a frame, and refuses it unless isExpected accepts its kind. It calls reserve with the size of the contents
// before it allocates memory for them.
func (in *Input) readFrame(isExpected func(kind) bool, reserve func(k kind, n int) error) (k kind, id uint32, rest []byte, err error) {
	rawKind, n, err := in.Head()
	if err != nil {
		return 0, 0, nil, err
	}
	k = kind(rawKind)
	if !isExpected(k) || n > k.maxContentSize() {
		return 0, 0, nil, fmt.Errorf("%w: kind %d with %d bytes", ErrFrame, k, n)
	}
	if err := reserve(k, int(n)); err != nil {
		return 0, 0, nil, err
	}
	id, rest, err = in.Contents(int(n))
	return k, id, rest, err
}

// A frame is written in chunks of at most chunkSize bytes. The peer has at most chunkTimeout to accept each chunk.
const (
	chunkTimeout = 10 * time.Second
	chunkSize    = 64 << 10
)

// output writes the frames of a connection. Its callers must not write concurrently.
type output struct {
	conn     net.Conn
	deadline time.Time // the connection's current write deadline
}

// write writes a frame. It extends the deadline only when less than half of chunkTimeout is left, which is cheaper than setting
// a deadline for each frame.
func (out *output) write(frame []byte) error {
	for len(frame) > 0 {
		if now := monotonic.Now(); out.deadline.Sub(now) < chunkTimeout/2 {
			out.deadline = now.Add(chunkTimeout)
			if err := out.conn.SetWriteDeadline(out.deadline); err != nil {
				return err
			}
		}
		n, err := out.conn.Write(frame[:min(len(frame), chunkSize)])
		if err != nil {
			return err
		}
		frame = frame[n:]
	}
	return nil
}
