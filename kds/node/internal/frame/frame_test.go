package frame

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"
)

const kindNumber Kind = 7

// loopbackConn is a connection that reads back what was written to it.
type loopbackConn struct {
	net.Conn
	bytes.Buffer
}

func (l *loopbackConn) Read(b []byte) (int, error)  { return l.Buffer.Read(b) }
func (l *loopbackConn) Write(b []byte) (int, error) { return l.Buffer.Write(b) }
func (*loopbackConn) SetDeadline(time.Time) error   { return nil }

func TestMessagesArriveAsTheyWereSent(t *testing.T) {
	t.Parallel()
	l := &loopbackConn{}
	if err := Send(l, kindNumber, Index{Index: 42}); err != nil {
		t.Fatal(err)
	}
	var got Index
	if err := Expect(l, kindNumber, &got); err != nil || got.Index != 42 || l.Len() != 0 {
		t.Errorf("received index %d, %v, with %d bytes left, want 42 and none left", got.Index, err, l.Len())
	}
	Refuse(l, &Refusal{Retry: true, Superseded: true, Text: "no\x1b[2J\nyes~"})
	r, ok := errors.AsType[*Refusal](Expect(l, kindNumber, &got))
	if !ok || !r.Retry || !r.Superseded || r.Text != "no [2J yes~" {
		t.Errorf("a refusal: %+v, want both flags and a text without control characters", r)
	}
}

func TestLimits(t *testing.T) {
	t.Parallel()
	l := &loopbackConn{}
	blob := make([]byte, 100)
	const size = 102 // with the head of a CBOR string of 100 bytes
	if err := SendUpTo(l, kindNumber, blob, size-1); !errors.Is(err, ErrProtocol) || l.Len() != 0 {
		t.Errorf("a message above its limit: %v, %d bytes sent, want ErrProtocol and nothing sent", err, l.Len())
	}
	for limit, ok := range map[int]bool{size - 1: false, size: true} {
		l.Reset()
		if err := SendUpTo(l, kindNumber, blob, size); err != nil {
			t.Fatal(err)
		}
		k, body, err := ReceiveUpTo(l, limit, time.Second)
		if (err == nil) != ok {
			t.Errorf("receive %d bytes with the limit %d: %v, want success: %t", size, limit, err, ok)
		}
		if ok && (k != kindNumber || len(body) != size) {
			t.Errorf("received kind %d with %d bytes, want kind %d with %d", k, len(body), kindNumber, size)
		}
		if !ok && !errors.Is(err, ErrProtocol) {
			t.Errorf("receive a message above the limit: %v, want ErrProtocol", err)
		}
	}
}

// Expect accepts only a complete, canonically encoded message of the expected kind.
func TestBrokenMessages(t *testing.T) {
	t.Parallel()
	framed := func(k Kind, body ...byte) []byte {
		return append(append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), byte(k)), body...)
	}
	for name, c := range map[string]struct {
		raw  []byte
		want error
	}{
		"another kind":               {framed(kindNumber+1, 0x81, 1), ErrProtocol},
		"a trailing byte":            {framed(kindNumber, 0x81, 1, 0), ErrProtocol},
		"a longer spelling":          {framed(kindNumber, 0x81, 0x18, 1), ErrProtocol},
		"nothing":                    {framed(kindNumber), ErrProtocol},
		"a refusal that says naught": {framed(Refused, 0x80), ErrProtocol},
		"a cut head":                 {framed(kindNumber, 0x81, 1)[:4], io.ErrUnexpectedEOF},
		"a cut body":                 {framed(kindNumber, 0x81, 1)[:6], io.ErrUnexpectedEOF},
	} {
		l := &loopbackConn{}
		l.Write(c.raw)
		var got Index
		if err := Expect(l, kindNumber, &got); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
	// A caller that expects a refusal receives it as an ordinary message.
	l := &loopbackConn{}
	Refuse(l, &Refusal{Text: "no"})
	var r refusalMessage
	if err := Expect(l, Refused, &r); err != nil || r.Text != "no" {
		t.Errorf("Expect(Refused) = %+v, %v, want the text \"no\"", r, err)
	}
}

func TestPrintable(t *testing.T) {
	t.Parallel()
	if got := Printable("\x00 a!~\x7f\xff\n"); got != "  a!~   " {
		t.Errorf("Printable = %q, want spaces for unprintable bytes", got)
	}
	if got := Printable(strings.Repeat("a", 1000)); len(got) != 512 {
		t.Errorf("Printable kept %d bytes, want 512", len(got))
	}
}
