// Package framing puts the length of bytes in front of them, as 32 bits, big endian. So values can follow each other in a hash, in a
// file and on a connection.
package framing

import (
	"encoding/binary"
	"errors"
	"io"
)

// ErrMalformed says that bytes are not what was expected: a length over its limit or over what is there, or another label.
var ErrMalformed = errors.New("malformed frame")

// Append appends a value with its length in front.
func Append(b, value []byte) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(len(value))), value...)
}

// First takes the first value off b.
func First(b []byte, limit int) (value, rest []byte, err error) {
	if len(b) < 4 {
		return nil, nil, io.ErrUnexpectedEOF
	}
	n := int64(binary.BigEndian.Uint32(b))
	if b = b[4:]; n > int64(limit) || n > int64(len(b)) {
		return nil, nil, ErrMalformed
	}
	return b[:n:n], b[n:], nil
}

// Write writes a value with its length in front.
func Write(w io.Writer, value []byte) error {
	if _, err := w.Write(binary.BigEndian.AppendUint32(nil, uint32(len(value)))); err != nil {
		return err
	}
	_, err := w.Write(value)
	return err
}

// Read reads a value of at most limit bytes. The error is io.EOF if there is none, and io.ErrUnexpectedEOF if a part is missing.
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

// ahead is how much memory ReadN takes before bytes arrive.
const ahead = 64 << 10

// ReadN reads n bytes. Its memory grows with what arrives, so that a claimed length alone costs nothing.
func ReadN(r io.Reader, n int) ([]byte, error) {
	b := make([]byte, 0, min(n, ahead))
	for len(b) < n {
		at := len(b)
		b = append(b, make([]byte, min(n-at, max(at, ahead)))...)
		if _, err := io.ReadFull(r, b[at:]); err == io.EOF {
			return nil, io.ErrUnexpectedEOF
		} else if err != nil {
			return nil, err
		}
	}
	return b, nil
}

// IsMalformed reports whether an error of reading is about the bytes, and not about where they come from.
func IsMalformed(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, ErrMalformed)
}

// Fields returns a versioned label and the values, each with its length in front: no two lists share an encoding.
func Fields(label string, values ...[]byte) []byte {
	size := 4 + len(label)
	for _, v := range values {
		size += 4 + len(v)
	}
	b := append(binary.BigEndian.AppendUint32(make([]byte, 0, size), uint32(len(label))), label...)
	for _, v := range values {
		b = Append(b, v)
	}
	return b
}

// ReadFields reads what Fields returned, with values of up to so many bytes.
func ReadFields(r io.Reader, label string, most ...int) ([][]byte, error) {
	fields := make([][]byte, 0, 1+len(most))
	for _, limit := range append([]int{len(label)}, most...) {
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

// HeadSize is how many bytes a message has in front of its contents: their length, and a kind.
const HeadSize = 5

// AppendHead appends what a message has in front.
func AppendHead[Kind ~uint8](b []byte, kind Kind, length int) []byte {
	return append(binary.BigEndian.AppendUint32(b, uint32(length)), byte(kind))
}

// ReadHead reads what a message has in front. The caller bounds the length by the kind, and reads the contents with ReadN.
func ReadHead[Kind ~uint8](r io.Reader) (kind Kind, length int64, err error) {
	var head [HeadSize]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return 0, 0, err
	}
	return Kind(head[4]), int64(binary.BigEndian.Uint32(head[:])), nil
}
