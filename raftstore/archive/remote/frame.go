package remote

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/raftstore"
)

const (
	// MaxRecord is the maximum size of an encrypted record, in bytes.
	MaxRecord = raftstore.MaxEntry + 4096
	// MaxList is the maximum number of archives that a server lists.
	MaxList = 100_000

	magic      = "claviger-archive/1"
	nameSize   = 2 + 32                    // an encoded Name: the attempt and the server id
	batchSize  = 256 << 10                 // a batch is sent once it has this many bytes
	maxBatch   = batchSize + 4 + MaxRecord // the largest batch: almost batchSize, and then one more record with its length prefix
	maxNames   = 1024                      // names in one frame
	maxText    = 200                       // bytes of text in a fault
	headerSize = 5                         // the length and the type of a frame
	helloSize  = len(magic) + nameSize     // the payload of frameCreate and frameRecords
	countSize  = 8                         // an encoded number of records or names
)

// ErrProtocol means that the peer has violated the protocol. It sent a malformed, oversized or unexpected frame, or a count that
// does not match what was transferred.
var ErrProtocol = errors.New("archive/remote: the peer violated the protocol")

type frameType uint8

// These are the frames that a client sends, with their payloads.
const (
	frameCreate  frameType = 1 // magic, attempt, server id
	frameAppend  frameType = 2 // batch of records
	frameSync    frameType = 3 // number of records sent so far
	frameCut     frameType = 4 // number of records sent so far
	frameDrop    frameType = 5 // number of records sent so far
	frameClose   frameType = 6 // number of records sent so far
	frameRecords frameType = 7 // magic, attempt, server id
	frameList    frameType = 8 // magic
)

// These are the frames that a server sends, with their payloads.
const (
	frameDone  frameType = 0x40 // number of records received so far
	frameFault frameType = 0x41 // code, text
	frameBatch frameType = 0x42 // batch of records
	frameNames frameType = 0x43 // attempt and server id, up to maxNames times
	frameEnd   frameType = 0x44 // number of records or names sent
)

// payloadLimits returns the minimum and maximum payload size of a frame type. For an unknown type, no size is within the limits.
func payloadLimits(t frameType) (minSize, maxSize int) {
	switch t {
	case frameCreate, frameRecords:
		return helloSize, helloSize
	case frameList:
		return len(magic), len(magic)
	case frameAppend, frameBatch:
		return 5, maxBatch // at least a length prefix and one byte
	case frameSync, frameCut, frameDrop, frameClose, frameDone, frameEnd:
		return countSize, countSize
	case frameFault:
		return 1, 1 + maxText // a code of one byte, and optional text
	case frameNames:
		return nameSize, maxNames * nameSize
	}
	return 0, -1
}

// appendFrame appends one frame to b.
func appendFrame(b []byte, t frameType, payload []byte) []byte {
	return append(framing.AppendHead(b, t, len(payload)), payload...)
}

func appendCount(b []byte, t frameType, count uint64) []byte {
	return appendFrame(b, t, binary.BigEndian.AppendUint64(nil, count))
}

// readFrame reads a frame of one of the allowed types. Its buffer grows as the data arrives, so a peer cannot use up memory by
// claiming a large length. If onFirstByte is not nil, readFrame calls it after the first byte, so that the caller can set a
// deadline for the rest.
func readFrame(r io.Reader, onFirstByte func(), allowed ...frameType) (frameType, []byte, error) {
	var head [headerSize]byte
	if _, err := io.ReadFull(r, head[:1]); err != nil {
		return 0, nil, err
	}
	if onFirstByte != nil {
		onFirstByte()
	}
	if _, err := io.ReadFull(r, head[1:]); err != nil {
		return 0, nil, noEOF(err)
	}
	t := frameType(head[4])
	n := int64(binary.BigEndian.Uint32(head[:4]))
	if !slices.Contains(allowed, t) {
		return 0, nil, fmt.Errorf("%w: unexpected frame type %d", ErrProtocol, t)
	}
	if minSize, maxSize := payloadLimits(t); n < int64(minSize) || n > int64(maxSize) {
		return 0, nil, fmt.Errorf("%w: a frame of type %d has %d bytes, expected %d to %d", ErrProtocol, t, n, minSize, maxSize)
	}
	payload, err := framing.ReadN(r, int(n))
	return t, payload, err
}

// noEOF converts io.EOF to io.ErrUnexpectedEOF. It is for places where the stream must not end.
func noEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// appendRecord appends one record to a batch.
func appendRecord(batch, record []byte) []byte {
	return framing.Append(batch, record)
}

// nextRecord splits a batch into its first record and the rest.
func nextRecord(batch []byte) (record, rest []byte, err error) {
	record, rest, err = framing.First(batch, MaxRecord)
	if err != nil || len(record) == 0 {
		return nil, nil, fmt.Errorf("%w: a batch with a record that is cut short, empty or too large", ErrProtocol)
	}
	return record, rest, nil
}

func parseCount(payload []byte) uint64 { return binary.BigEndian.Uint64(payload) }

// Name identifies an archive on a server. A boot may need several attempts, and each attempt has its own archive.
type Name struct {
	Attempt uint16 // starts at 1
	Server  raftstore.ServerID
}

// String returns the server id, followed by the attempt number unless that is 1.
func (n Name) String() string {
	if n.Attempt == 1 {
		return n.Server.String()
	}
	return fmt.Sprintf("%s attempt %d", n.Server, n.Attempt)
}

func (n Name) check() error {
	if n.Attempt == 0 || n.Server.IsZero() {
		return fmt.Errorf("%w: the attempt number and the server id must not be zero", ErrProtocol)
	}
	return nil
}

func (n Name) appendTo(b []byte) []byte {
	return append(binary.BigEndian.AppendUint16(b, n.Attempt), n.Server[:]...)
}

// parseName parses the first name in b, which must have at least nameSize bytes, and returns the remaining bytes.
func parseName(b []byte) (Name, []byte, error) {
	n := Name{Attempt: binary.BigEndian.Uint16(b), Server: raftstore.ServerID(b[2:nameSize])}
	return n, b[nameSize:], n.check()
}

// encodeHello returns the payload of the first frame of a connection. For a list request, n is nil.
func encodeHello(n *Name) []byte {
	b := []byte(magic)
	if n != nil {
		b = n.appendTo(b)
	}
	return b
}

// parseHello is the inverse of encodeHello. It returns the zero Name for a list request.
func parseHello(payload []byte) (Name, error) {
	rest, ok := bytes.CutPrefix(payload, []byte(magic))
	if !ok {
		return Name{}, fmt.Errorf("%w: the connection does not begin with %q", ErrProtocol, magic)
	}
	if len(rest) == 0 {
		return Name{}, nil
	}
	n, _, err := parseName(rest)
	return n, err
}
