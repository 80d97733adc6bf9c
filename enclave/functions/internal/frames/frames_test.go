package frames

import (
	"bytes"
	"net"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/exchange"
	"github.com/claviger/claviger/internal/framing"
)

// FuzzFrames checks that a call has only one encoding, and that a client never returns a reply longer than its input.
func FuzzFrames(f *testing.F) {
	const contentsAt = framing.HeadSize + exchange.IDSize
	call := appendCall(nil, 1, wire.CodeHash{1}, "echo", []byte("sealed"))[contentsAt:]
	f.Add(call)
	f.Add(call[:34])
	f.Add(exchange.AppendFrame(nil, kindReply, 1, []byte("sealed")))
	f.Add(exchange.AppendFrame(exchange.AppendFrame(nil, kindPart, 1, []byte(`{"reply":`)), kindEnd, 1, []byte("\x00\xc8\"AAAA\"}")))
	f.Add(exchange.AppendFrame(nil, kindEnd, 1, []byte{1}))
	f.Add(exchange.AppendFrame(nil, exchange.KindClosing, 0))
	f.Add([]byte{255, 255, 255, 255, kindReply})
	f.Fuzz(func(t *testing.T, raw []byte) {
		if code, function, sealed, err := ParseCall(raw); err == nil && !bytes.Equal(appendCall(nil, 1, code, function, sealed)[contentsAt:], raw) {
			t.Errorf("the call of %s has a second encoding", function)
		}
		ours, theirs := net.Pipe()
		defer ours.Close()
		theirs.Close()
		c := &clientConn{in: exchange.NewInput(ours, time.Second), lastID: 1}
		c.in.Reset(bytes.NewReader(raw))
		reply, err := c.readAnswer()
		if len(reply) > len(raw) {
			t.Errorf("readAnswer returned %d bytes from an input of only %d", len(reply), len(raw))
		}
		if err != nil && reply != nil {
			t.Errorf("readAnswer returned %d bytes together with the error %v", len(reply), err)
		}
		if err == ErrNotTaken && raw[4] != exchange.KindClosing {
			t.Errorf("readAnswer returned ErrNotTaken for a frame of kind %d, want it only for KindClosing", raw[4])
		}
	})
}
