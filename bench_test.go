package claviger_test

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"io"
	"runtime"
	"slices"
	"testing"

	"github.com/claviger/claviger"
	"github.com/claviger/claviger/internal/testing/ratiotest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// sealStream seals data, repeated the given number of times.
func sealStream(t testing.TB, keys *claviger.Keys, dst io.Writer, data []byte, repeats int) error {
	w, err := keys.Writer(t.Context(), dst, nil)
	if err != nil {
		return err
	}
	for range repeats {
		if _, err := w.Write(data); err != nil {
			return err
		}
	}
	return w.Close()
}

func unsealStream(t testing.TB, keys *claviger.Keys, src io.Reader) (size int64, _ error) {
	r, err := keys.Reader(t.Context(), src, nil)
	if err != nil {
		return 0, err
	}
	return io.Copy(io.Discard, r)
}

// The sum of all allocations bounds the memory in use. It covers the whole process, so the test is not parallel.
func TestGibibyteStreamTakesLittleMemory(t *testing.T) {
	testtier.Long(t)
	const streamSize, limit = 1 << 30, 32 << 20
	keys := newFixture(t).openKeys(t, "m")
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	src, dst := io.Pipe()
	defer src.Close()
	go func() { dst.CloseWithError(sealStream(t, keys, dst, make([]byte, chunkSize), streamSize/chunkSize)) }()
	if size, err := unsealStream(t, keys, src); err != nil || size != streamSize {
		t.Fatalf("unsealed %d bytes, %v; want %d", size, err, streamSize)
	}
	runtime.ReadMemStats(&after)
	allocated := after.TotalAlloc - before.TotalAlloc
	t.Logf("sealing and unsealing 1 GiB allocated %d KiB", allocated>>10)
	if allocated > limit {
		t.Errorf("allocated %d bytes, want at most %d", allocated, limit)
	}
}

// BenchmarkStream reports the time for a stream of 16 MiB, relative to bare AES-256-GCM with the same chunk size.
func BenchmarkStream(b *testing.B) {
	keys := newFixture(b).openKeys(b, "m")
	data := bytes.Repeat([]byte{1}, 16<<20)
	bare := newBareCipher(b)
	b.Run("Writer", func(b *testing.B) {
		ratiotest.Compare(b, "gcm",
			func() error { return bare.sealChunks(io.Discard, data) },
			func() error { return sealStream(b, keys, io.Discard, data, 1) })
	})
	b.Run("Reader", func(b *testing.B) {
		var ciphertext bytes.Buffer
		if err := bare.sealChunks(&ciphertext, data); err != nil {
			b.Fatal(err)
		}
		blob := sealText(b, keys, string(data))
		ratiotest.Compare(b, "gcm",
			func() error { return bare.openChunks(bytes.NewReader(ciphertext.Bytes())) },
			func() error { return errorOf(unsealStream(b, keys, bytes.NewReader(blob))) })
	})
}

// BenchmarkBlob reports the time for a blob of 1 KiB, relative to the same call in enclave/app.
func BenchmarkBlob(b *testing.B) {
	f := newFixture(b)
	keys := f.openKeys(b, "m")
	a := f.site.Machine("server").Start(f.build).App
	ctx := b.Context()
	data := make([]byte, 1<<10)
	blob := sealText(b, keys, string(data))
	b.Run("Seal", func(b *testing.B) {
		ratiotest.Compare(b, "app",
			func() error { return errorOf(a.Seal(ctx, data, nil)) },
			func() error { return errorOf(keys.Seal(ctx, data, nil)) })
	})
	b.Run("Unseal", func(b *testing.B) {
		ratiotest.Compare(b, "app",
			func() error { return errorOf(a.Unseal(ctx, blob, nil)) },
			func() error { return errorOf(keys.Unseal(ctx, blob, nil)) })
	})
}

func errorOf[T any](_ T, err error) error { return err }

// bareCipher does only the cipher's work between an io.Reader and an io.Writer. It repeats its nonce, so it protects nothing.
type bareCipher struct {
	gcm           cipher.AEAD
	nonce, buffer []byte
}

func newBareCipher(b *testing.B) *bareCipher {
	block, err := aes.NewCipher(make([]byte, 32))
	if err != nil {
		b.Fatal(err)
	}
	gcm, err := cipher.NewGCM(block)
	if err != nil {
		b.Fatal(err)
	}
	return &bareCipher{gcm: gcm, nonce: make([]byte, gcm.NonceSize()), buffer: make([]byte, chunkSize+tagSize)}
}

func (c *bareCipher) sealChunks(dst io.Writer, data []byte) error {
	for chunk := range slices.Chunk(data, chunkSize) {
		if _, err := dst.Write(c.gcm.Seal(c.buffer[:0], c.nonce, chunk, nil)); err != nil {
			return err
		}
	}
	return nil
}

func (c *bareCipher) openChunks(src *bytes.Reader) error {
	for src.Len() > 0 {
		if _, err := io.ReadFull(src, c.buffer); err != nil {
			return err
		}
		if _, err := c.gcm.Open(c.buffer[:0], c.nonce, c.buffer, nil); err != nil {
			return err
		}
	}
	return nil
}
