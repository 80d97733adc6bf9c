package framing

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"testing"
)

// TestFields freezes the encoding: stored data, project ids and signatures depend on it.
func TestFields(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		label  string
		values [][]byte
		want   string
	}{
		{"", nil, "00000000"},
		{"a/v1", nil, "00000004612f7631"},
		{"a/v1", [][]byte{nil}, "00000004612f763100000000"},
		{"a/v1", [][]byte{{}, {1, 2}}, "00000004612f763100000000000000020102"},
		{"a/v1", [][]byte{{1}, {2}}, "00000004612f763100000001010000000102"},
	} {
		if got := hex.EncodeToString(Fields(tc.label, tc.values...)); got != tc.want {
			t.Errorf("%q %x: %s, want %s", tc.label, tc.values, got, tc.want)
		}
	}
}

// Each way of reading gives what was written, and refuses a length that is too large, and bytes that are cut short anywhere.
func TestReading(t *testing.T) {
	t.Parallel()
	long := bytes.Repeat([]byte{7}, 3*initialReadSize+1)
	var written bytes.Buffer
	if err := Write(&written, long); err != nil || !bytes.Equal(written.Bytes(), Append(nil, long)) {
		t.Errorf("Write: %v, or not what Append makes", err)
	}
	one := Append(Append(nil, long), []byte("b"))
	if v, rest, err := First(one, len(long)); err != nil || !bytes.Equal(v, long) || string(rest) != "\x00\x00\x00\x01b" {
		t.Errorf("First: %d bytes, %x, %v", len(v), rest, err)
	}
	if _, _, err := First(one, len(long)-1); !errors.Is(err, ErrMalformed) {
		t.Errorf("First over the limit: %v; want ErrMalformed", err)
	}
	r := bytes.NewReader(one)
	for _, want := range []string{string(long), "b"} {
		if v, err := Read(r, len(long)); err != nil || string(v) != want {
			t.Errorf("Read: %d bytes, %v", len(v), err)
		}
	}
	if _, err := Read(r, 1); err != io.EOF {
		t.Errorf("Read at the end: %v; want EOF", err)
	}
	if _, err := Read(bytes.NewReader(one), len(long)-1); !errors.Is(err, ErrMalformed) {
		t.Errorf("Read over the limit: %v; want ErrMalformed", err)
	}
	fields := Fields("a/v1", []byte("xy"), nil)
	if got, err := ReadFields(bytes.NewReader(fields), "a/v1", 2, 0); err != nil || len(got) != 2 || string(got[0]) != "xy" || len(got[1]) != 0 {
		t.Errorf("ReadFields: %q, %v", got, err)
	}
	for label, most := range map[string]int{"a/v2": 2, "a/v1": 1, "a/v": 2} {
		if got, err := ReadFields(bytes.NewReader(fields), label, most, 0); !errors.Is(err, ErrMalformed) || got != nil {
			t.Errorf("ReadFields as %s with %d bytes: %q, %v", label, most, got, err)
		}
	}
	for n := range fields {
		if got, err := ReadFields(bytes.NewReader(fields[:n]), "a/v1", 2, 0); !IsMalformed(err) || got != nil {
			t.Errorf("ReadFields of %d bytes: %q, %v", n, got, err)
		}
	}
	for n := range 6 {
		if _, _, err := First(fields[:n], 4); err == nil {
			t.Errorf("First accepted input truncated to %d bytes", n)
		}
	}
	if IsMalformed(nil) || IsMalformed(io.ErrClosedPipe) {
		t.Error("a reader's own error is not about the bytes")
	}
}

func TestHead(t *testing.T) {
	t.Parallel()
	type kind uint8
	head := AppendHead([]byte("x"), kind(9), 258)
	if string(head) != "x\x00\x00\x01\x02\x09" || len(head) != 1+HeadSize {
		t.Errorf("AppendHead = %x, want 780000010209", head)
	}
	if k, n, err := ReadHead[kind](bytes.NewReader(head[1:])); k != 9 || n != 258 || err != nil {
		t.Errorf("ReadHead = %d, %d, %v; want kind 9 and length 258", k, n, err)
	}
	if _, _, err := ReadHead[kind](bytes.NewReader(head[2:])); err != io.ErrUnexpectedEOF {
		t.Errorf("ReadHead of a truncated head: %v, want ErrUnexpectedEOF", err)
	}
}

// bufferCheckingReader fails the test if a read buffer exceeds both initialReadSize and the bytes received so far.
type bufferCheckingReader struct {
	t    *testing.T
	came int
}

func (r *bufferCheckingReader) Read(p []byte) (int, error) {
	if len(p) > max(r.came, initialReadSize) {
		r.t.Errorf("%d bytes were taken after %d had come", len(p), r.came)
	}
	if r.came >= 4*initialReadSize {
		return 0, io.EOF
	}
	r.came += len(p)
	return len(p), nil
}

func TestClaimedLengthsCostNothing(t *testing.T) {
	t.Parallel()
	if b, err := ReadN(&bufferCheckingReader{t: t}, 1<<30); err != io.ErrUnexpectedEOF || b != nil {
		t.Errorf("ReadN of a truncated gigabyte = %d bytes, %v; want only ErrUnexpectedEOF", len(b), err)
	}
}
