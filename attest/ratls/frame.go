package ratls

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"

	"github.com/claviger/claviger/internal/canonical"
)

// kind is the first byte of a frame. A frame is kind(1) ‖ length(4, big endian) ‖ canonical CBOR array.
type kind byte

const (
	kindClientHello    kind = 1
	kindServerHello    kind = 2
	kindClientEvidence kind = 3
	kindAccept         kind = 4
	kindRefuse         kind = 5
)

const frameHeader = 5

// bounds of frame bodies in bytes, by kind. 1 KiB is room for what travels beside the evidence.
var frameBounds = map[kind]uint32{
	kindClientHello:    1 << 10,
	kindServerHello:    MaxEvidence + 1<<10,
	kindClientEvidence: MaxEvidence + 1<<10,
	kindAccept:         16,
	kindRefuse:         4 << 10,
}

// want says what a server asks of the client.
type want uint8

const (
	wantNothing  want = 0
	wantOptional want = 1
	wantRequired want = 2
)

type evidenceFrame struct {
	_          struct{} `cbor:",toarray"`
	Quote      []byte
	Collateral []byte
	Attachment []byte
}

// datedFrame is evidenceFrame over claviger/2. Key, Made and Signature are those of a Boot, or empty where the quote was made
// for the channel.
type datedFrame struct {
	_          struct{} `cbor:",toarray"`
	Quote      []byte
	Collateral []byte
	Attachment []byte
	Key        []byte // Ed25519
	Made       uint64 // Unix time in seconds
	Signature  []byte // of the report data that a quote for this channel would carry
}

// clientHello2 and serverHello2 say the time, by which the other side chooses its evidence.
type clientHello2 struct {
	_            struct{} `cbor:",toarray"`
	Protocol     string
	WantEvidence bool
	Clock        int64 // Unix time in seconds
}

type serverHello2 struct {
	_         struct{} `cbor:",toarray"`
	ClusterID [32]byte
	Epoch     uint64
	Want      want
	Clock     int64
	Evidence  datedFrame
}

type clientHello struct {
	_            struct{} `cbor:",toarray"`
	Protocol     string
	WantEvidence bool
}

type serverHello struct {
	_         struct{} `cbor:",toarray"`
	ClusterID [32]byte
	Epoch     uint64
	Want      want
	Evidence  evidenceFrame
}

type accept struct {
	_ struct{} `cbor:",toarray"`
}

type refuse struct {
	_       struct{} `cbor:",toarray"`
	Code    string
	Message string
}

var codec = canonical.New(16)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err) // the types are those above
	}
	return v
}

// encode is the one encoding of v.
func encode(v any) []byte { return must(codec.Marshal(v)) }

// decode reads exactly one v from raw.
func decode(raw []byte, v any) error {
	if err := codec.Unmarshal(raw, v); err != nil {
		return fmt.Errorf("%w: %w", ErrFrame, err)
	}
	return nil
}

// buffers are for frames on their way. Evidence has some 20 KiB, and every handshake sends and receives some.
var buffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

// writeFrame sends v in one Write.
func writeFrame(w io.Writer, k kind, v any) error {
	b := buffers.Get().(*bytes.Buffer)
	defer buffers.Put(b)
	b.Reset()
	b.Write(make([]byte, frameHeader))
	if err := codec.MarshalToBuffer(v, b); err != nil {
		panic(err) // the types are those above
	}
	frame := b.Bytes()
	size := len(frame) - frameHeader
	if uint64(size) > uint64(frameBounds[k]) {
		return fmt.Errorf("%w: %d bytes to send, at most %d", ErrFrameSize, size, frameBounds[k])
	}
	frame[0] = byte(k)
	binary.BigEndian.PutUint32(frame[1:], uint32(size))
	_, err := w.Write(frame)
	return err
}

// readFrame reads a frame of kind k into v. A refusal in its place is returned as a *RefusedError.
func readFrame(r io.Reader, k kind, v any) error {
	var head [frameHeader]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return fmt.Errorf("ratls: waiting for the peer: %w", alerted(err))
	}
	got, n := kind(head[0]), binary.BigEndian.Uint32(head[1:])
	if got != k && got != kindRefuse {
		return fmt.Errorf("%w: kind %d where %d belongs", ErrFrame, got, k)
	}
	if n > frameBounds[got] {
		return fmt.Errorf("%w: %d bytes, at most %d", ErrFrameSize, n, frameBounds[got])
	}
	b := buffers.Get().(*bytes.Buffer)
	defer buffers.Put(b) // what is decoded shares no memory with it
	b.Reset()
	if _, err := io.CopyN(b, r, int64(n)); err == io.EOF { // the buffer grows with what arrives: a claimed length alone costs nothing
		return fmt.Errorf("ratls: reading a frame: %w", io.ErrUnexpectedEOF)
	} else if err != nil {
		return fmt.Errorf("ratls: reading a frame: %w", err)
	}
	body := b.Bytes()
	if got == kindRefuse {
		var f refuse
		if err := decode(body, &f); err != nil {
			return err
		}
		return &RefusedError{Code: cleanCode(Code(f.Code)), Message: clean(f.Message, maxMessage)}
	}
	return decode(body, v)
}

// alerted marks a TLS alert of the peer, which in TLS 1.3 reaches a client only after its own handshake is done: the server
// refused its certificate. crypto/tls has no type for it but the operation's name.
func alerted(err error) error {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" {
		return fmt.Errorf("%w: %w", ErrTLS, err)
	}
	return err
}

// frameOf bounds evidence before it is sent.
func frameOf(e Evidence) (evidenceFrame, error) {
	if e.size() > MaxEvidence {
		return evidenceFrame{}, fmt.Errorf("%w: own evidence has %d bytes, at most %d", ErrAttest, e.size(), MaxEvidence)
	}
	if len(e.Quote) == 0 && e.size() != 0 {
		return evidenceFrame{}, fmt.Errorf("%w: collateral or attachment without a quote", ErrAttest)
	}
	return evidenceFrame{Quote: e.Quote, Collateral: e.Collateral, Attachment: e.Attachment}, nil
}

// evidenceOf bounds evidence that was received.
func evidenceOf(f evidenceFrame) (Evidence, error) {
	e := Evidence{Quote: f.Quote, Collateral: f.Collateral, Attachment: f.Attachment}
	if e.size() > MaxEvidence {
		return Evidence{}, fmt.Errorf("%w: evidence of %d bytes, at most %d", ErrFrameSize, e.size(), MaxEvidence)
	}
	if len(e.Quote) == 0 && e.size() != 0 {
		return Evidence{}, fmt.Errorf("%w: collateral or attachment without a quote", ErrFrame)
	}
	return e, nil
}
