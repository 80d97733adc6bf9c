package stream

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io"
	"slices"
	"testing"
	"testing/iotest"
)

func newTestBox(t testing.TB, key byte) *Box {
	t.Helper()
	b, err := NewBox(bytes.Repeat([]byte{key}, 32))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// encryptStream returns a stream: a padded one if size is not nil.
func encryptStream(t testing.TB, key byte, size func(int64) int64, plain []byte) []byte {
	t.Helper()
	var out bytes.Buffer
	w := NewWriter(&out, newTestBox(t, key))
	if size != nil {
		w = NewPaddedWriter(&out, newTestBox(t, key), size)
	}
	for piece := range slices.Chunk(plain, 50_000) {
		if _, err := w.Write(piece); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := w.Write([]byte{1}); err == nil || w.Close() == nil {
		t.Error("a stream takes more after its end")
	}
	return out.Bytes()
}

func decryptStream(t testing.TB, key byte, padded bool, sealed []byte) ([]byte, error) {
	return io.ReadAll(NewReader(iotest.HalfReader(bytes.NewReader(sealed)), newTestBox(t, key), padded, func(err error) error { return err }))
}

func exactSize(n int64) int64 { return n }

func makePlaintext(n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(i*7 + i>>16 + 1)
	}
	return b
}

// TestFormat freezes the encoding, because existing blobs and mail messages depend on it.
func TestFormat(t *testing.T) {
	t.Parallel()
	for want, got := range map[string][]byte{
		"dab8f3ea3ef26e30fc32b95c934da8a9a26318":             encryptStream(t, 1, nil, []byte("abc")),
		"bbda9084bd5c1a2209d26fa8cfd8082ac7664b57ae706e01cc": encryptStream(t, 1, func(int64) int64 { return 9 }, []byte("abc")),
	} {
		if hex.EncodeToString(got) != want {
			t.Errorf("%x, want %s", got, want)
		}
	}
}

func TestStreams(t *testing.T) {
	t.Parallel()
	for _, n := range []int{0, 1, ChunkSize - 4, ChunkSize - 1, ChunkSize, ChunkSize + 1, 2 * ChunkSize, 2*ChunkSize + 7} {
		plain := makePlaintext(n)
		sealed := encryptStream(t, 1, nil, plain)
		if all := newTestBox(t, 1).SealAll(nil, plain); !bytes.Equal(all, sealed) {
			t.Errorf("%d bytes: SealAll makes another stream than a writer", n)
		}
		if got, err := decryptStream(t, 1, false, sealed); err != nil || !bytes.Equal(got, plain) {
			t.Errorf("%d bytes: %d, %v", n, len(got), err)
		}
		if got, err := newTestBox(t, 1).OpenAll(nil, sealed); err != nil || !bytes.Equal(got, plain) {
			t.Errorf("%d bytes at once: %d, %v", n, len(got), err)
		}
		for _, size := range []func(int64) int64{exactSize, func(int64) int64 { return 3 * ChunkSize }, func(n int64) int64 { return n + ChunkSize }, func(int64) int64 { return -1 }} {
			if got, err := decryptStream(t, 1, true, encryptStream(t, 1, size, plain)); err != nil || !bytes.Equal(got, plain) {
				t.Errorf("%d bytes with padding: %d, %v", n, len(got), err)
			}
		}
	}
}

// Readers reject a stream that was truncated, changed, reordered or mixed with another.
func TestChangedStreams(t *testing.T) {
	t.Parallel()
	const whole = ChunkSize + Overhead
	plain := makePlaintext(3*ChunkSize - 10)
	for _, size := range []func(int64) int64{nil, exactSize} {
		s, other := encryptStream(t, 1, size, plain), encryptStream(t, 2, size, plain)
		changed := slices.Clone(s)
		changed[whole] ^= 1
		for name, c := range map[string]struct {
			sealed []byte
			want   error
		}{
			"nothing is left":            {nil, ErrCut},
			"the last chunk is gone":     {s[:2*whole], ErrCut},
			"a few bytes of a chunk":     {s[:2*whole+3], ErrCut},
			"cut within a chunk":         {s[:len(s)-1], ErrDamaged},
			"a changed byte":             {changed, ErrDamaged},
			"another order":              {slices.Concat(s[whole:2*whole], s[:whole], s[2*whole:]), ErrDamaged},
			"a chunk twice":              {slices.Concat(s[:whole], s), ErrDamaged},
			"a chunk is missing":         {slices.Concat(s[:whole], s[2*whole:]), ErrDamaged},
			"a chunk of another stream":  {slices.Concat(s[:whole], other[whole:2*whole], s[2*whole:]), ErrDamaged},
			"the end of another stream":  {slices.Concat(s[:whole], other[whole:]), ErrDamaged},
			"something behind the end":   {append(slices.Clone(s), 0), ErrDamaged},
			"another stream at the end":  {slices.Concat(s, other), ErrDamaged},
			"an end behind the end":      {slices.Concat(s, s[2*whole:]), ErrDamaged},
			"another key for everything": {other, ErrDamaged},
		} {
			got, err := decryptStream(t, 1, size != nil, c.sealed)
			if !errors.Is(err, c.want) || errors.Is(err, ErrCut) != (c.want == ErrCut) || !bytes.HasPrefix(plain, got) {
				t.Errorf("%s: %d bytes, %v", name, len(got), err)
			}
			if size == nil {
				if got, all := newTestBox(t, 1).OpenAll(nil, c.sealed); got != nil || all == nil || all.Error() != err.Error() {
					t.Errorf("%s, at once: %d bytes, %v", name, len(got), all)
				}
			}
		}
	}
}

// Only an empty stream may end in an empty chunk. Otherwise a stream would have two encodings.
func TestEmptyLastChunkIsRejected(t *testing.T) {
	t.Parallel()
	b := newTestBox(t, 1)
	sealed := b.Seal(b.Seal(nil, makePlaintext(ChunkSize), false), nil, true)
	if _, err := newTestBox(t, 1).OpenAll(nil, sealed); !errors.Is(err, ErrDamaged) {
		t.Errorf("OpenAll with an empty last chunk = %v, want ErrDamaged", err)
	}
}

func TestBrokenSource(t *testing.T) {
	t.Parallel()
	broken := errors.New("broken")
	s := encryptStream(t, 1, nil, makePlaintext(2*ChunkSize))
	r := NewReader(io.MultiReader(bytes.NewReader(s[:len(s)-9]), iotest.ErrReader(broken)), newTestBox(t, 1), false, func(err error) error { return errors.Join(err) })
	if got, err := io.ReadAll(r); !errors.Is(err, broken) || errors.Is(err, ErrDamaged) || len(got) != ChunkSize {
		t.Errorf("%d bytes, %v", len(got), err)
	}
}

// FuzzPadding reads arbitrary padded plaintext under the right key, and checks that contents have only one encoding.
func FuzzPadding(f *testing.F) {
	for _, seed := range []string{"\x00\x00\x00\x03abc\x00", "\x00\x00\x00\x00", "\x00\x00\x00\x01", "\x00\x00\x00\x01ab", "abc"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, plain []byte) {
		if len(plain) > ChunkSize {
			return
		}
		got, err := decryptStream(t, 1, true, newTestBox(t, 1).Seal(nil, plain, true))
		if err != nil {
			if !errors.Is(err, ErrPadding) || len(got) != 0 {
				t.Fatalf("%d bytes, %v", len(got), err)
			}
			return
		}
		again := encryptStream(t, 1, func(int64) int64 { return int64(len(plain)) }, got)
		if p, err := newTestBox(t, 1).Open(nil, again, true); err != nil || !bytes.Equal(p, plain) {
			t.Fatalf("%x and %x are the same contents", p, plain)
		}
	})
}

// A large write is encrypted without the buffer. The stream must not depend on how the caller has split its writes.
func TestLargeWritesGiveTheSameStream(t *testing.T) {
	t.Parallel()
	newZeroKeyBox := func() *Box {
		box, err := NewBox(make([]byte, 32))
		if err != nil {
			t.Fatal(err)
		}
		return box
	}
	for _, size := range []int{ChunkSize, ChunkSize + 1, 3 * ChunkSize, 3*ChunkSize + 7} {
		plain := bytes.Repeat([]byte("abcdefg"), size)[:size]
		want := newZeroKeyBox().SealAll(nil, plain)
		for _, split := range []int{0, 1, ChunkSize} {
			var got bytes.Buffer
			w := NewWriter(&got, newZeroKeyBox())
			for _, part := range [][]byte{plain[:split], plain[split:]} {
				if n, err := w.Write(part); n != len(part) || err != nil {
					t.Fatalf("Write of %d bytes = %d, %v", len(part), n, err)
				}
			}
			if err := w.Close(); err != nil {
				t.Fatal(err)
			}
			if !bytes.Equal(got.Bytes(), want) {
				t.Errorf("%d bytes, split at %d: the stream differs from that of SealAll", size, split)
			}
		}
	}
}
