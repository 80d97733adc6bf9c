package client

import (
	"io"
	"strings"
	"testing"
	"testing/iotest"
)

// firstBuffer remembers where its first read has written to.
type firstBuffer struct {
	io.Reader
	start *byte
}

func (r *firstBuffer) Read(p []byte) (int, error) {
	if r.start == nil {
		r.start = &p[0]
	}
	return r.Reader.Read(p)
}

// A second buffer would leave a copy of the reply that nobody clears.
func TestReplyIsReadIntoOneBuffer(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 511, 512, 4000} {
		want := strings.Repeat("k", size)
		source := &firstBuffer{Reader: iotest.HalfReader(strings.NewReader(want))}
		got, err := readReplyBody(source, int64(size))
		if err != nil || string(got) != want {
			t.Fatalf("%d bytes: got %d, %v; want the whole body", size, len(got), err)
		}
		if &got[0] != source.start {
			t.Errorf("%d bytes: the reply was copied to another buffer", size)
		}
	}
}
