package claviger_test

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"errors"
	"hash"
	"sync"
	"testing"

	"github.com/claviger/claviger/internal/testing/ratiotest"
)

const smallSize = 64

// smallCalls returns Seal and Unseal of a small blob.
func smallCalls(t testing.TB) (calls map[string]func() error, headerSize int) {
	keys := newFixture(t).openKeys(t, "m")
	ctx := t.Context()
	data := make([]byte, smallSize)
	blob := sealText(t, keys, string(data))
	return map[string]func() error{
		"Seal":   func() error { return errorOf(keys.Seal(ctx, data, nil)) },
		"Unseal": func() error { return errorOf(keys.Unseal(ctx, blob, nil)) },
	}, len(blob) - smallSize - tagSize
}

// AllocsPerRun counts the whole process, so the test is not parallel.
func TestSmallBlobNeedsFewAllocations(t *testing.T) {
	const limit = 10
	calls, _ := smallCalls(t)
	for name, call := range calls {
		got := testing.AllocsPerRun(2000, func() {
			if err := call(); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		})
		t.Logf("%s: %v allocations", name, got)
		if got > limit {
			t.Errorf("%s allocates %v times, want at most %d", name, got, limit)
		}
	}
}

// BenchmarkSmallBlob reports the time for 64 bytes, relative to the format's bare derivation and cipher. It also reports the time of two
// goroutines that share some calls, relative to one goroutine, both for this package and for the bare work.
func BenchmarkSmallBlob(b *testing.B) {
	calls, headerSize := smallCalls(b)
	for _, name := range []string{"Seal", "Unseal"} {
		call := calls[name]
		newBare := func() func() error { return newBareFormat(b, headerSize).callLike(name) }
		b.Run(name, func(b *testing.B) { ratiotest.Compare(b, "bare", newBare(), call) })
		b.Run(name+"/two-goroutines", func(b *testing.B) { ratiotest.Compare(b, "one", shareCalls(call), shareCalls(call, call)) })
		b.Run(name+"/two-goroutines-bare", func(b *testing.B) {
			ratiotest.Compare(b, "one", shareCalls(newBare()), shareCalls(newBare(), newBare()))
		})
	}
}

// shareCalls returns work of a fixed size, which is divided among one goroutine for each function.
func shareCalls(calls ...func() error) func() error {
	const total = 4000
	return func() error {
		errs := make([]error, len(calls))
		var all sync.WaitGroup
		for i, call := range calls {
			all.Go(func() {
				for range total / len(calls) {
					if err := call(); err != nil {
						errs[i] = err
					}
				}
			})
		}
		all.Wait()
		return errors.Join(errs...)
	}
}

// bareFormat does only the cryptography of one blob, with its own buffers and an HMAC whose key is set up already.
type bareFormat struct {
	fields, info, key, nonce []byte
	mac                      hash.Hash
	plaintext, ciphertext    []byte
	_                        [128]byte // keeps two of them out of one cache line
}

func newBareFormat(b *testing.B, headerSize int) *bareFormat {
	const framingSize, infoSize = 28, 113 // see docs/reference/formats.md
	f := &bareFormat{
		fields:    make([]byte, framingSize+headerSize),
		info:      make([]byte, infoSize),
		key:       make([]byte, sha512.Size),
		nonce:     make([]byte, 12),
		mac:       hmac.New(sha512.New, make([]byte, 32)),
		plaintext: make([]byte, smallSize),
	}
	gcm, err := f.deriveCipher()
	if err != nil {
		b.Fatal(err)
	}
	f.ciphertext = gcm.Seal(nil, f.nonce, f.plaintext, nil)
	return f
}

func (f *bareFormat) deriveCipher() (cipher.AEAD, error) {
	digest := sha256.Sum256(f.fields)
	hex.Encode(f.info, digest[:])
	f.mac.Reset()
	f.mac.Write(f.info)
	block, err := aes.NewCipher(f.mac.Sum(f.key[:0])[:32])
	if err != nil {
		return nil, err
	}
	return cipher.NewGCM(block)
}

func (f *bareFormat) callLike(name string) func() error {
	if name == "Seal" {
		return f.seal
	}
	return f.unseal
}

func (f *bareFormat) seal() error {
	if _, err := rand.Read(f.fields[:32]); err != nil { // the salt
		return err
	}
	gcm, err := f.deriveCipher()
	if err != nil {
		return err
	}
	gcm.Seal(nil, f.nonce, f.plaintext, nil)
	return nil
}

func (f *bareFormat) unseal() error {
	gcm, err := f.deriveCipher()
	if err != nil {
		return err
	}
	return errorOf(gcm.Open(nil, f.nonce, f.ciphertext, nil))
}
