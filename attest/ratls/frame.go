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

// frameKind is the first byte of a frame. A frame is kind(1) ‖ length(4, big endian) ‖ canonical CBOR array.
type frameKind byte

const (
	kindClientHello    frameKind = 1
	kindServerHello    frameKind = 2
	kindClientEvidence frameKind = 3
	kindAccept         frameKind = 4
	kindRefuse         frameKind = 5
)

const frameHeader = 5 // bytes of kind and length

// frameBounds gives the maximum body size of each kind of frame, in bytes. The extra 1 KiB is for the fields other than
// evidence.
var frameBounds = map[frameKind]uint32{
	kindClientHello:    1 << 10,
	kindServerHello:    MaxEvidence + 1<<10,
	kindClientEvidence: MaxEvidence + 1<<10,
	kindAccept:         16,
	kindRefuse:         4 << 10,
}

// evidenceRequest says what a server asks of the client.
type evidenceRequest uint8

const (
	wantNothing  evidenceRequest = 0
	wantOptional evidenceRequest = 1
	wantRequired evidenceRequest = 2
)

// evidenceFrame carries one side's evidence in claviger/1. The types whose names end in 2 belong to claviger/2.
type evidenceFrame struct {
	_          struct{} `cbor:",toarray"`
	Quote      []byte
	Collateral []byte
	Attachment []byte
}

// evidenceFrame2 is the form of evidenceFrame in claviger/2. Key, Made and Signature are set for boot evidence, which is
// one quote that a process reuses for all its channels (see Boot). They are empty for a per-channel quote.
type evidenceFrame2 struct {
	_          struct{} `cbor:",toarray"`
	Quote      []byte
	Collateral []byte
	Attachment []byte
	Key        []byte // Ed25519
	Made       uint64 // when the quote was made, as Unix time in seconds
	Signature  []byte // of the report data that a quote for this channel would carry
}

// clientHello2 and serverHello2 carry the sender's time, from which the receiver decides whether it can use its boot evidence.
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
	Want      evidenceRequest
	Clock     int64
	Evidence  evidenceFrame2
}

// serverHello3 is the server's hello in claviger/3, whose other frames are those of claviger/2.
type serverHello3 struct {
	_         struct{} `cbor:",toarray"`
	ClusterID [32]byte
	Epoch     uint64
	Want      evidenceRequest
	Clock     int64
	Evidence  evidenceFrame2
	Deflated  []byte // a compressed evidenceFrame, or empty; it replaces the first three fields of Evidence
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
	Want      evidenceRequest
	Evidence  evidenceFrame
}

type acceptFrame struct {
	_ struct{} `cbor:",toarray"`
}

type refusalFrame struct {
	_       struct{} `cbor:",toarray"`
	Code    string
	Message string
}

// maxArrayElements bounds every CBOR array in a frame.
const maxArrayElements = 16

var codec = canonical.New(maxArrayElements)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err) // the frame types above always encode
	}
	return v
}

// encodeCBOR returns the canonical encoding of v.
func encodeCBOR(v any) []byte { return must(codec.Marshal(v)) }

// decodeCBOR reads exactly one v from raw.
func decodeCBOR(raw []byte, v any) error {
	if err := codec.Unmarshal(raw, v); err != nil {
		return fmt.Errorf("%w: %w", ErrFrame, err)
	}
	return nil
}

// frameBuffers holds reusable buffers, because every handshake sends and receives about 20 KiB of evidence.
var frameBuffers = sync.Pool{New: func() any { return new(bytes.Buffer) }}

const maxRecycledBuffer = 32 << 10

// recycleBuffer drops a large buffer, which would otherwise let the next handshake hold that much memory for a small frame.
func recycleBuffer(b *bytes.Buffer) {
	if b.Cap() <= maxRecycledBuffer {
		frameBuffers.Put(b)
	}
}

// writeFrame sends v in one Write.
func writeFrame(w io.Writer, k frameKind, v any) error {
	b := frameBuffers.Get().(*bytes.Buffer)
	defer recycleBuffer(b)
	b.Reset()
	b.Write(make([]byte, frameHeader)) // a placeholder, filled in once the size is known
	if err := codec.MarshalToBuffer(v, b); err != nil {
		panic(err) // the frame types above always encode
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
func readFrame(r io.Reader, k frameKind, v any) error {
	var head [frameHeader]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return fmt.Errorf("ratls: waiting for the peer: %w", wrapTLSAlert(err))
	}
	got := frameKind(head[0])
	n := binary.BigEndian.Uint32(head[1:])
	if got != k && got != kindRefuse {
		return fmt.Errorf("%w: got kind %d, expected %d", ErrFrame, got, k)
	}
	if n > frameBounds[got] {
		return fmt.Errorf("%w: %d bytes, at most %d", ErrFrameSize, n, frameBounds[got])
	}

	b := frameBuffers.Get().(*bytes.Buffer)
	defer recycleBuffer(b) // the decoded value does not alias the buffer
	b.Reset()
	_, err := io.CopyN(b, r, int64(n)) // the buffer grows as data arrives, so a claimed length allocates nothing
	if err == io.EOF {
		return fmt.Errorf("ratls: reading a frame: %w", io.ErrUnexpectedEOF)
	}
	if err != nil {
		return fmt.Errorf("ratls: reading a frame: %w", err)
	}

	body := b.Bytes()
	if got == kindRefuse {
		var f refusalFrame
		if err := decodeCBOR(body, &f); err != nil {
			return err
		}
		return &RefusedError{Code: sanitizeCode(Code(f.Code)), Message: sanitizeText(f.Message, maxMessage)}
	}
	return decodeCBOR(body, v)
}

// wrapTLSAlert wraps a TLS alert from the peer in ErrTLS. In TLS 1.3, a client learns that the server rejected its
// certificate only after its own handshake has finished. crypto/tls has no error type for this, so the operation name
// identifies it.
func wrapTLSAlert(err error) error {
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" {
		return fmt.Errorf("%w: %w", ErrTLS, err)
	}
	return err
}

// frameOf checks the size and form of this side's evidence, and converts it for sending.
func frameOf(e Evidence) (evidenceFrame, error) {
	if e.size() > MaxEvidence {
		return evidenceFrame{}, fmt.Errorf("%w: own evidence has %d bytes, at most %d", ErrAttest, e.size(), MaxEvidence)
	}
	if len(e.Quote) == 0 && e.size() != 0 {
		return evidenceFrame{}, fmt.Errorf("%w: collateral or attachment without a quote", ErrAttest)
	}
	return evidenceFrame{Quote: e.Quote, Collateral: e.Collateral, Attachment: e.Attachment}, nil
}

// evidenceOf checks the size and form of a received frame, and converts it to Evidence.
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
