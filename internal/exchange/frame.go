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
)

// Bounds of what one connection carries.
const (
	MaxRequests = 64       // that are not answered
	MaxHead     = 16 << 10 // bytes of a message without its body
	MaxBody     = 1 << 20  // bytes
	maxHeaders  = 64       // of a message
)

// ErrFrame says that the other end does not keep to the format.
var ErrFrame = errors.New("exchange: malformed frame")

type kind uint8

const (
	kindRequest kind = 1
	kindAnswer  kind = 2
	kindCancel  kind = 3
	kindPing    kind = 4
	kindPong    kind = 5
	kindClosing kind = 6
)

const (
	idSize   = 4
	textSize = 4 // of a text's length
	headAt   = framing.HeadSize + idSize + textSize
)

// most is how many bytes the contents of a frame may have.
func (k kind) most() int64 {
	if k == kindRequest || k == kindAnswer {
		return idSize + textSize + MaxHead + MaxBody
	}
	return idSize
}

// small returns a frame that has nothing but a number.
func small(k kind, id uint32) []byte { return AppendFrame(nil, uint8(k), id) }

// AppendFrame appends a frame whose contents are an id and the parts.
func AppendFrame(b []byte, k uint8, id uint32, parts ...[]byte) []byte {
	n := idSize
	for _, part := range parts {
		n += len(part)
	}
	b = binary.BigEndian.AppendUint32(framing.AppendHead(slices.Grow(b, framing.HeadSize+n), k, n), id)
	for _, part := range parts {
		b = append(b, part...)
	}
	return b
}

// What other protocols in these frames share.
const (
	IDSize      = idSize
	KindPing    = uint8(kindPing)
	KindPong    = uint8(kindPong)
	KindClosing = uint8(kindClosing)
)

// begin appends a message up to its body to b, which is empty. The rest is the caller's, and seal.
func begin(b []byte, k kind, h http.Header, words ...string) []byte {
	b = append(framing.AppendHead(b, k, 0), make([]byte, idSize+textSize)...)
	for _, word := range words {
		b = appendText(b, word)
	}
	for name, values := range h {
		for _, value := range values {
			b = appendText(appendText(b, name), value)
		}
	}
	binary.BigEndian.PutUint32(b[headAt-textSize:], uint32(len(b)-headAt))
	return b
}

// fits reports whether the other end takes a header.
func fits(h http.Header) bool {
	n, size := 0, 0
	for name, values := range h {
		for _, value := range values {
			n++
			size += 2*textSize + len(name) + len(value)
			if !validName(name) || !validValue(value) {
				return false
			}
		}
	}
	return n <= maxHeaders && size <= MaxHead/2 // the rest is for the words
}

func appendText(b []byte, text string) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(len(text))), text...)
}

// seal fills in what is known at the end: the length of a message, and its id.
func seal(b []byte, id uint32) {
	binary.BigEndian.PutUint32(b, uint32(len(b)-framing.HeadSize))
	binary.BigEndian.PutUint32(b[framing.HeadSize:], id)
}

// message is the contents of a frame that has a head.
type message struct {
	words  [3]string // those that begin the head
	header http.Header
	body   []byte
}

// parse reads the contents of a message without its id.
func parse(raw []byte, words int) (m message, err error) {
	head, body, err := framing.First(raw, MaxHead)
	if err != nil {
		return m, fmt.Errorf("%w: %w", ErrFrame, err)
	}
	texts := texts{raw: head, all: string(head)}
	for i := range words {
		if m.words[i], err = texts.next(); err != nil {
			return m, err
		}
	}
	m.body = body
	m.header, err = texts.header()
	return m, err
}

// texts are those of a head. They share one piece of memory.
type texts struct {
	raw []byte
	all string
}

func (t *texts) next() (string, error) {
	value, rest, err := framing.First(t.raw, MaxHead)
	if err != nil {
		return "", fmt.Errorf("%w: %w", ErrFrame, err)
	}
	end := len(t.all) - len(rest)
	t.raw = rest
	return t.all[end-len(value) : end], nil
}

func (t *texts) header() (http.Header, error) {
	h := make(http.Header, 8)
	values := make([]string, 0, 8)
	for n := 0; len(t.raw) > 0; n++ {
		name, err := t.next()
		if err != nil {
			return nil, err
		}
		value, err := t.next()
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
		h[name] = values[len(values)-1 : len(values) : len(values)]
	}
	return h, nil
}

// validName reports whether a header's name is spelled as net/http keeps it.
func validName(name string) bool {
	for _, c := range []byte(name) {
		if (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' && c != '_' {
			return false
		}
	}
	return name != "" && textproto.CanonicalMIMEHeaderKey(name) == name
}

func validValue(value string) bool {
	return !strings.ContainsFunc(value, func(r rune) bool { return (r < ' ' && r != '\t') || r == 0x7f })
}

// Input reads the frames of a connection. Most frames arrive whole, so it sets a deadline only for others.
type Input struct {
	*bufio.Reader
	conn net.Conn
	slow time.Duration // that the head of a frame may take, and its contents
	late bool          // a deadline is set
}

// NewInput returns the Input of a connection. The head of a frame may take the time slow, and so may its contents.
func NewInput(conn net.Conn, slow time.Duration) *Input {
	return &Input{Reader: bufio.NewReaderSize(conn, 4<<10), conn: conn, slow: slow}
}

func (in *Input) await(n int) {
	if in.Buffered() < n {
		in.late = true
		_ = in.conn.SetReadDeadline(time.Now().Add(in.slow))
	}
}

// Head waits for a frame. It returns its kind, and the length of its contents with the id. The caller bounds both.
func (in *Input) Head() (k uint8, n int64, err error) {
	if _, err := in.Peek(1); err != nil {
		return 0, 0, err
	}
	in.await(framing.HeadSize)
	if k, n, err = framing.ReadHead[uint8](in); err == nil && n < idSize {
		err = fmt.Errorf("%w: kind %d with %d bytes", ErrFrame, k, n)
	}
	return k, n, err
}

// Contents reads the first n bytes after a head, which begin with the id.
func (in *Input) Contents(n int) (id uint32, rest []byte, err error) {
	in.await(n)
	raw, err := framing.ReadN(in, n)
	if err != nil {
		return 0, nil, err
	}
	if in.late {
		in.late = false
		_ = in.conn.SetReadDeadline(time.Time{})
	}
	return binary.BigEndian.Uint32(raw), raw[idSize:], nil
}

// next reads a frame, of a kind that is expected. It calls room before it takes memory for the contents.
func (in *Input) next(expected func(kind) bool, room func(k kind, n int) error) (k kind, id uint32, rest []byte, err error) {
	raw, n, err := in.Head()
	if err != nil {
		return 0, 0, nil, err
	}
	if k = kind(raw); !expected(k) || n > k.most() {
		return 0, 0, nil, fmt.Errorf("%w: kind %d with %d bytes", ErrFrame, k, n)
	}
	if err := room(k, int(n)); err != nil {
		return 0, 0, nil, err
	}
	id, rest, err = in.Contents(int(n))
	return k, id, rest, err
}

// stepTime is how long a peer may take for a part of what is written to it.
const (
	stepTime = 10 * time.Second
	stepSize = 64 << 10
)

// output writes the frames of a connection. One write at a time is its callers' business.
type output struct {
	conn  net.Conn
	until time.Time // the connection's deadline
}

// write writes a frame. The deadline is moved when half of it is over, which costs less than one for each frame.
func (out *output) write(frame []byte) error {
	for len(frame) > 0 {
		if now := time.Now(); out.until.Sub(now) < stepTime/2 {
			out.until = now.Add(stepTime)
			if err := out.conn.SetWriteDeadline(out.until); err != nil {
				return err
			}
		}
		n, err := out.conn.Write(frame[:min(len(frame), stepSize)])
		if err != nil {
			return err
		}
		frame = frame[n:]
	}
	return nil
}
