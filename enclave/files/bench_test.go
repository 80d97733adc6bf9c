package files_test

import (
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/enclave/persist"
)

// file is the interface that encrypted and plain files have in common.
type file interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Sync() error
}

var disks = []struct {
	name   string
	create func(b *testing.B) file
}{
	{"encrypted", func(b *testing.B) file {
		m, err := persist.Create(b.Context(), storeOptions(b, persist.Dir(b.TempDir())))
		mustSucceed(b, err)
		f := openFS(b, m, noAutoCommit)
		out, err := f.Create("file")
		mustSucceed(b, err)
		b.Cleanup(func() { out.Close(); f.Close(); m.Close() })
		return out
	}},
	{"plain", func(b *testing.B) file {
		out, err := os.Create(filepath.Join(b.TempDir(), "file"))
		mustSucceed(b, err)
		b.Cleanup(func() { out.Close() })
		return out
	}},
}

const length = 64 << 20

func writeAll(b *testing.B, f file, buf []byte) {
	for off := int64(0); off < length; off += int64(len(buf)) {
		_, err := f.WriteAt(buf, off)
		mustSucceed(b, err)
	}
	mustSucceed(b, f.Sync())
}

func randomBytes(n int) []byte {
	rng, b := rand.New(rand.NewPCG(1, 2)), make([]byte, n)
	for i := range b {
		b[i] = byte(rng.Uint32())
	}
	return b
}

// BenchmarkWriteAll writes 64 MiB in order, in pieces of 64 KiB, and syncs.
func BenchmarkWriteAll(b *testing.B) {
	for _, d := range disks {
		b.Run(d.name, func(b *testing.B) {
			f, buf := d.create(b), randomBytes(64<<10)
			b.SetBytes(length)
			for b.Loop() {
				writeAll(b, f, buf)
			}
		})
	}
}

// BenchmarkReadAll reads 64 MiB in order, in pieces of 64 KiB.
func BenchmarkReadAll(b *testing.B) {
	for _, d := range disks {
		b.Run(d.name, func(b *testing.B) {
			f, buf := d.create(b), randomBytes(64<<10)
			writeAll(b, f, buf)
			b.SetBytes(length)
			for b.Loop() {
				_, err := io.CopyBuffer(io.Discard, struct{ io.Reader }{io.NewSectionReader(f, 0, length)}, buf)
				mustSucceed(b, err)
			}
		})
	}
}

// BenchmarkWriteRandom writes 4 KiB somewhere into 64 MiB, and syncs every 256 writes.
func BenchmarkWriteRandom(b *testing.B) {
	for _, d := range disks {
		b.Run(d.name, func(b *testing.B) {
			f, buf, rng := d.create(b), randomBytes(4096), rand.New(rand.NewPCG(3, 4))
			writeAll(b, f, randomBytes(64<<10))
			n := 0
			for b.Loop() {
				_, err := f.WriteAt(buf, rng.Int64N(length/4096)*4096)
				mustSucceed(b, err)
				if n++; n%256 == 0 {
					mustSucceed(b, f.Sync())
				}
			}
		})
	}
}

// BenchmarkReadRandom reads 4 KiB somewhere out of 64 MiB.
func BenchmarkReadRandom(b *testing.B) {
	for _, d := range disks {
		b.Run(d.name, func(b *testing.B) {
			f, buf, rng := d.create(b), randomBytes(4096), rand.New(rand.NewPCG(5, 6))
			writeAll(b, f, randomBytes(64<<10))
			for b.Loop() {
				_, err := f.ReadAt(buf, rng.Int64N(length/4096)*4096)
				mustSucceed(b, err)
			}
		})
	}
}
