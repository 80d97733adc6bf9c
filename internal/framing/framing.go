// Package framing encodes byte strings with a 32-bit big-endian length prefix. This lets values follow each other without
// ambiguity in the input of a hash, in a file or on a connection.
package framing

import (
	"encoding/binary"
	"errors"
	"io"
)

// ErrMalformed reports a length that exceeds its limit or the available bytes, or an unexpected label.
var ErrMalformed = errors.New("malformed frame")

// Append appends a length-prefixed value to b.
func Append(b, value []byte) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(len(value))), value...)
}

// First splits b into its first value, which may have at most limit bytes, and the remaining bytes.
func First(b []byte, limit int) (value, rest []byte, err error) {
	if len(b) < 4 {
		return nil, nil, io.ErrUnexpectedEOF
	}
	n := int64(binary.BigEndian.Uint32(b))
	b = b[4:]
	if n > int64(limit) || n > int64(len(b)) {
		return nil, nil, ErrMalformed
	}
	return b[:n:n], b[n:], nil
}

// Write writes a length-prefixed value.
func Write(w io.Writer, value []byte) error {
	if _, err := w.Write(binary.BigEndian.AppendUint32(nil, uint32(len(value)))); err != nil {
		return err
	}
	_, err := w.Write(value)
	return err
}

// Read reads a value of at most limit bytes. It returns io.EOF if the input ends before the value, and io.ErrUnexpectedEOF
// if the value is truncated.
func Read(r io.Reader, limit int) ([]byte, error) {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(head[:])
	if int64(n) > int64(limit) {
		return nil, ErrMalformed
	}
	return ReadN(r, int(n))
}

// initialReadSize is how much memory ReadN allocates before any bytes have arrived.
const initialReadSize = 64 << 10

// ReadN reads exactly n bytes. Its buffer grows as the data arrives, so a peer cannot use up memory by claiming a large length.
func ReadN(r io.Reader, n int) ([]byte, error) {
	b := make([]byte, 0, min(n, initialReadSize))
	for len(b) < n {
		at := len(b)
		step := min(n-at, max(at, initialReadSize)) // at most doubles the buffer
		b = append(b, make([]byte, step)...)
		_, err := io.ReadFull(r, b[at:])
		if err == io.EOF {
			return nil, io.ErrUnexpectedEOF
		}
		if err != nil {
			return nil, err
		}
	}
	return b, nil
}

// IsMalformed reports whether a read failed because the data was malformed or truncated, rather than because of an I/O error.
func IsMalformed(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, ErrMalformed)
}

// Fields encodes a versioned label followed by the values, each with a length prefix. Different inputs always have different
// encodings.
func Fields(label string, values ...[]byte) []byte {
	size := 4 + len(label)
	for _, v := range values {
		size += 4 + len(v)
	}
	b := make([]byte, 0, size)
	b = binary.BigEndian.AppendUint32(b, uint32(len(label)))
	b = append(b, label...)
	for _, v := range values {
		b = Append(b, v)
	}
	return b
}

// ReadFields reads the output of Fields, checks the label, and returns the values. It reads one value for each of the limits,
// which are maximum sizes in bytes.
func ReadFields(r io.Reader, label string, limits ...int) ([][]byte, error) {
	fields := make([][]byte, 0, 1+len(limits))
	// The label is the first field, and its limit is the length of the expected label.
	for _, limit := range append([]int{len(label)}, limits...) {
		value, err := Read(r, limit)
		if err != nil {
			return nil, err
		}
		fields = append(fields, value)
	}
	if string(fields[0]) != label {
		return nil, ErrMalformed
	}
	return fields[1:], nil
}

// HeadSize is the size of a message header: four bytes for the length of the contents, and one for the kind.
const HeadSize = 5

// AppendHead appends a message header to b.
func AppendHead[Kind ~uint8](b []byte, kind Kind, length int) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(length)), byte(kind))
}

// ReadHead reads a message header. The caller must check the length against a limit for that kind, and then reads the
// contents with ReadN.
func ReadHead[Kind ~uint8](r io.Reader) (kind Kind, length int64, err error) {
	var head [HeadSize]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return 0, 0, err
	}
	return Kind(head[4]), int64(binary.BigEndian.Uint32(head[:])), nil
}
