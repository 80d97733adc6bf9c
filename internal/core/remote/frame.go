package remote

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/raftstore"
)

const (
	// MaxRecord bounds one sealed record in bytes.
	MaxRecord = raftstore.MaxEntry + 4096
	// MaxList bounds the archives that one server lists.
	MaxList = 100_000

	Magic      = "claviger-archive/1"
	NameSize   = 2 + 32
	BatchSize  = 256 << 10                 // a batch is sent once it has this many bytes
	MaxBatch   = BatchSize + 4 + MaxRecord // so it never has more than these
	MaxNames   = 1024                      // in one frame
	MaxText    = 200                       // of a fault
	headerSize = 5                         // of a frame
	helloSize  = len(Magic) + NameSize     // of create and records
	countSize  = 8                         // of a number of records
)

// ErrProtocol says that the other side broke the protocol: a malformed, oversized
// or unexpected frame, or a count that is not what was sent.
var ErrProtocol = errors.New("archive/remote: the other side does not keep to the protocol")

type FrameType uint8

// Requests.
const (
	FrameCreate  FrameType = 1 // magic, attempt, server id
	FrameAppend  FrameType = 2 // batch
	FrameSync    FrameType = 3 // records sent so far
	FrameCut     FrameType = 4 // the same
	FrameDrop    FrameType = 5 // the same
	FrameClose   FrameType = 6 // the same
	FrameRecords FrameType = 7 // magic, attempt, server id
	FrameList    FrameType = 8 // magic
)

// Answers.
const (
	FrameDone  FrameType = 0x40 // records held
	FrameFault FrameType = 0x41 // code, text
	FrameBatch FrameType = 0x42 // batch
	FrameNames FrameType = 0x43 // attempt and server id, up to maxNames times
	FrameEnd   FrameType = 0x44 // records or names sent
)

// bounds are the least and the most bytes of a frame's payload.
func bounds(t FrameType) (least, most int) {
	switch t {
	case FrameCreate, FrameRecords:
		return helloSize, helloSize
	case FrameList:
		return len(Magic), len(Magic)
	case FrameAppend, FrameBatch:
		return 5, MaxBatch
	case FrameSync, FrameCut, FrameDrop, FrameClose, FrameDone, FrameEnd:
		return countSize, countSize
	case FrameFault:
		return 1, 1 + MaxText
	case FrameNames:
		return NameSize, MaxNames * NameSize
	}
	return 0, -1
}

// AppendFrame appends one frame to b.
func AppendFrame(b []byte, t FrameType, payload []byte) []byte {
	return append(framing.AppendHead(b, t, len(payload)), payload...)
}

func AppendCount(b []byte, t FrameType, count uint64) []byte {
	return AppendFrame(b, t, binary.BigEndian.AppendUint64(nil, count))
}

// ReadFrame reads a frame of one of the types that are allowed here. Memory
// grows with the bytes that arrive, so that a length alone costs nothing. begun
// runs when the first byte is there, to set the deadline of the rest.
func ReadFrame(r io.Reader, begun func(), allowed ...FrameType) (FrameType, []byte, error) {
	var head [headerSize]byte
	if _, err := io.ReadFull(r, head[:1]); err != nil {
		return 0, nil, err
	}
	if begun != nil {
		begun()
	}
	if _, err := io.ReadFull(r, head[1:]); err != nil {
		return 0, nil, unexpected(err)
	}
	t, n := FrameType(head[4]), int64(binary.BigEndian.Uint32(head[:4]))
	if !slices.Contains(allowed, t) {
		return 0, nil, fmt.Errorf("%w: a frame of type %d here", ErrProtocol, t)
	}
	if least, most := bounds(t); n < int64(least) || n > int64(most) {
		return 0, nil, fmt.Errorf("%w: a frame of type %d with %d bytes; it has %d to %d", ErrProtocol, t, n, least, most)
	}
	payload, err := framing.ReadN(r, int(n))
	return t, payload, err
}

// unexpected makes the end of the stream inside a frame an error of its own.
func unexpected(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// AppendRecord appends one record to a batch.
func AppendRecord(batch, record []byte) []byte {
	return framing.Append(batch, record)
}

// NextRecord takes the first record off a batch.
func NextRecord(batch []byte) (record, rest []byte, err error) {
	record, rest, err = framing.First(batch, MaxRecord)
	if err != nil || len(record) == 0 {
		return nil, nil, fmt.Errorf("%w: a batch with a record that is cut short, empty or too large", ErrProtocol)
	}
	return record, rest, nil
}

func Count(payload []byte) uint64 { return binary.BigEndian.Uint64(payload) }

// Name is one archive of a server: a boot may need more than one attempt, and
// each has its own.
type Name struct {
	Attempt uint16 // from 1
	Server  raftstore.ServerID
}

// String is the server id, with the attempt behind it where it is not the first.
func (n Name) String() string {
	if n.Attempt == 1 {
		return n.Server.String()
	}
	return fmt.Sprintf("%s attempt %d", n.Server, n.Attempt)
}

func (n Name) check() error {
	if n.Attempt == 0 || n.Server.IsZero() {
		return fmt.Errorf("%w: attempts count from 1 and the zero server id has no archive", ErrProtocol)
	}
	return nil
}

func AppendName(b []byte, n Name) []byte {
	return append(binary.BigEndian.AppendUint16(b, n.Attempt), n.Server[:]...)
}

// ParseName takes the first name off b, which has at least nameSize bytes.
func ParseName(b []byte) (Name, []byte, error) {
	n := Name{Attempt: binary.BigEndian.Uint16(b), Server: raftstore.ServerID(b[2:NameSize])}
	return n, b[NameSize:], n.check()
}

// Hello is the payload of the first frame of a connection.
func Hello(n *Name) []byte {
	b := []byte(Magic)
	if n != nil {
		b = AppendName(b, *n)
	}
	return b
}
