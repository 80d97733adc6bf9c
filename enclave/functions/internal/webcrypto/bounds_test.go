package webcrypto

import (
	"bytes"
	"crypto/hkdf"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha512"
	"crypto/x509"
	"errors"
	"math"
	"runtime"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// measureAllocation is how many bytes f takes from the heap.
func measureAllocation(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// Operations that would take much time or memory are refused before they begin.
func TestBounds(t *testing.T) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	// A key of exactly maxKey bytes passes the size check, and fails only in the parser.
	long, longest := make([]byte, maxKey+1), make([]byte, maxKey)
	for name, tc := range map[string]struct {
		r          Request
		key, third []byte // third is Run's extra input, such as a signature or a salt
		data       []byte
		want       error
	}{
		"a salt of 512 MiB":            {Request{Do: "sign", Algorithm: "RSA-PSS", Hash: 256, Salt: 512 << 20}, private, nil, nil, ErrUnsupported},
		"a salt beyond all numbers":    {Request{Do: "verify", Algorithm: "RSA-PSS", Hash: 256, Salt: math.MaxInt}, public, make([]byte, 256), nil, ErrUnsupported},
		"a salt too long for the key":  {Request{Do: "sign", Algorithm: "RSA-PSS", Hash: 256, Salt: 256 - 32 - 1}, private, nil, nil, ErrOperation},
		"iterations that overflow":     {Request{Do: "derive", Algorithm: "PBKDF2", Hash: 256, Length: 8192, Iterations: 1 << 56}, nil, nil, nil, ErrOperation},
		"iterations for several parts": {Request{Do: "derive", Algorithm: "PBKDF2", Hash: 256, Length: 64, Iterations: MaxIterations/2 + 1}, nil, nil, nil, ErrOperation},
		"a long private key":           {Request{Do: "import", Format: "pkcs8", Algorithm: "RSA-PSS"}, nil, nil, long, ErrUnsupported},
		"a long public key":            {Request{Do: "import", Format: "spki", Algorithm: "RSA-PSS"}, nil, nil, long, ErrUnsupported},
		"the longest key":              {Request{Do: "import", Format: "pkcs8", Algorithm: "RSA-PSS"}, nil, nil, longest, ErrData},
	} {
		if n := measureAllocation(func() { _, err = Run(&tc.r, tc.key, tc.data, tc.third) }); !errors.Is(err, tc.want) || n > 1<<20 {
			t.Errorf("%s: %v and %d bytes of memory, want %v", name, err, n, tc.want)
		}
	}
}

// TestLargestKey: a key of maxModulus bits fits into maxKey, in both forms.
func TestLargestKey(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	key, err := rsa.GenerateKey(rand.Reader, maxModulus)
	if err != nil {
		t.Fatal(err)
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Run(&Request{Do: "import", Format: "pkcs8", Algorithm: "RSA-PSS"}, nil, der, nil); err != nil {
		t.Error(err)
	}
}

// Long operations call their Pauser regularly, without changing the result. A panic in the Pauser aborts them.
func TestPause(t *testing.T) {
	t.Parallel()
	large, salt, aes, iv := make([]byte, 1<<20), []byte("salt"), make([]byte, 32), make([]byte, 16)
	for name, tc := range map[string]struct {
		r                Request
		key, data, third []byte
	}{
		"PBKDF2":       {Request{Do: "derive", Algorithm: "PBKDF2", Hash: 512, Length: 100, Iterations: 5000}, []byte("key"), nil, salt},
		"SHA-1":        {Request{Do: "derive", Algorithm: "PBKDF2", Hash: 1, Length: 100, Iterations: 5000}, []byte("key"), nil, salt},
		"a large salt": {Request{Do: "derive", Algorithm: "PBKDF2", Hash: 256, Length: 100, Iterations: 1}, []byte("key"), nil, large},
		"HKDF":         {Request{Do: "derive", Algorithm: "HKDF", Hash: 512, Length: 1000}, []byte("key"), large, salt},
		"AES-CBC":      {Request{Do: "encrypt", Algorithm: "AES-CBC"}, aes, large, iv},
		"AES-CTR":      {Request{Do: "decrypt", Algorithm: "AES-CTR", Length: 64}, aes, large, iv},
	} {
		want, err := Run(&tc.r, tc.key, tc.data, tc.third)
		if err != nil {
			t.Fatal(err)
		}
		pauses := 0
		tc.r.Pauser = pauser(func() { pauses++ })
		if got, err := Run(&tc.r, tc.key, tc.data, tc.third); err != nil || !bytes.Equal(got, want) || pauses < 10 {
			t.Errorf("%s: another result after %d pauses, %v; want the same result after at least 10", name, pauses, err)
		}
		func() {
			defer func() {
				if recover() != errOver {
					t.Errorf("%s was not aborted by its Pauser", name)
				}
			}()
			tc.r.Pauser = pauser(func() { panic(errOver) })
			_, _ = Run(&tc.r, tc.key, tc.data, tc.third)
		}()
	}
	r := Request{Do: "derive", Algorithm: "PBKDF2", Hash: 512, Length: 100, Iterations: 1000, Pauser: pauser(func() {})}
	got, err := Run(&r, []byte("key"), nil, salt)
	if want, _ := pbkdf2.Key(sha512.New, "key", salt, 1000, 100); err != nil || !bytes.Equal(got, want) {
		t.Errorf("PBKDF2: %x, %v; want %x", got, err, want)
	}
	r.Algorithm = "HKDF"
	got, err = Run(&r, []byte("key"), []byte("info"), salt)
	if want, _ := hkdf.Key(sha512.New, []byte("key"), salt, "info", 100); err != nil || !bytes.Equal(got, want) {
		t.Errorf("HKDF: %x, %v; want %x", got, err, want)
	}
}

var errOver = errors.New("over")

type pauser func()

func (p pauser) Pause() { p() }
