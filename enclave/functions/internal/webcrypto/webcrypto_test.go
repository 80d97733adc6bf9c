package webcrypto

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"errors"
	"math/big"
	"strings"
	"testing"
)

// The engine's comparison with Node checks correct results. These tests cover requests that must be refused.

func TestLimits(t *testing.T) {
	t.Parallel()
	small, err := rsa.GenerateKey(rand.Reader, 1024)
	if err != nil {
		t.Fatal(err)
	}
	weak, err := x509.MarshalPKIXPublicKey(&small.PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	huge, err := x509.MarshalPKIXPublicKey(&rsa.PublicKey{N: new(big.Int).SetBit(big.NewInt(1), 8191, 1), E: 65537})
	if err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		r                Request
		key, data, third []byte // third is Run's extra input, here the counter block
		want             error
	}{
		"no such thing":              {Request{Do: "guess"}, nil, nil, nil, ErrUnsupported},
		"iterations for ever":        {Request{Do: "derive", Algorithm: "PBKDF2", Hash: 256, Length: 32, Iterations: MaxIterations + 1}, nil, nil, nil, ErrOperation},
		"many iterations many times": {Request{Do: "derive", Algorithm: "PBKDF2", Hash: 256, Length: 8000, Iterations: MaxIterations / 100}, nil, nil, nil, ErrOperation},
		"a long key":                 {Request{Do: "derive", Algorithm: "HKDF", Hash: 256, Length: 1 << 30}, nil, nil, nil, ErrOperation},
		"a negative length":          {Request{Do: "derive", Algorithm: "HKDF", Hash: 256, Length: -1}, nil, nil, nil, ErrOperation},
		"an RSA key to be made":      {Request{Do: "generate", Algorithm: "RSA-PSS"}, nil, nil, nil, ErrUnsupported},
		"a weak RSA key":             {Request{Do: "import", Format: "spki", Algorithm: "RSA-PSS"}, nil, weak, nil, ErrUnsupported},
		"a huge RSA key":             {Request{Do: "import", Format: "spki", Algorithm: "RSA-PSS"}, nil, huge, nil, ErrUnsupported},
		"a counter that ends":        {Request{Do: "encrypt", Algorithm: "AES-CTR", Length: 8}, make([]byte, 16), make([]byte, 4097), make([]byte, 16), ErrOperation},
		"a counter without bits":     {Request{Do: "encrypt", Algorithm: "AES-CTR"}, make([]byte, 16), nil, make([]byte, 16), ErrOperation},
		"SHA-3":                      {Request{Do: "derive", Algorithm: "HKDF", Hash: 3, Length: 8}, nil, nil, nil, ErrUnsupported},
	} {
		if out, err := Run(&tc.r, tc.key, tc.data, tc.third); !errors.Is(err, tc.want) || out != nil {
			t.Errorf("%s: %d bytes, %v; want %v", name, len(out), err, tc.want)
		}
	}
	counter := Request{Do: "encrypt", Algorithm: "AES-CTR", Length: 8}
	if _, err := Run(&counter, make([]byte, 16), make([]byte, 4096), make([]byte, 16)); err != nil {
		t.Errorf("a counter that is just enough: %v", err)
	}
}

// Every key that can be imported survives a round trip through JWK.
func FuzzImport(f *testing.F) {
	algorithms := []Request{
		{Algorithm: "ECDSA", Curve: "P-256"}, {Algorithm: "Ed25519"}, {Algorithm: "X25519"}, {Algorithm: "RSA-PSS", Hash: 256}, {Algorithm: "ECDH", Curve: "P-521"},
	}
	for i, r := range algorithms {
		r.Do = "generate"
		der, err := Run(&r, nil, nil, nil)
		if err != nil {
			continue
		}
		f.Add(byte(i), "pkcs8", der)
		r.Do, r.Format = "export", "jwk"
		document, err := Run(&r, der, nil, nil)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(byte(i), "jwk", document)
		r.Do, r.Format = "import", "public"
		public, err := Run(&r, nil, der, nil)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(byte(i), "spki", public)
	}
	f.Add(byte(3), "jwk", []byte(`{"kty":"RSA","n":"`+strings.Repeat("_", 342)+`","e":"AQAB"}`))
	f.Fuzz(func(t *testing.T, which byte, format string, data []byte) {
		r := algorithms[int(which)%len(algorithms)]
		r.Do, r.Format = "import", format
		key, err := Run(&r, nil, data, nil)
		if err != nil {
			return
		}
		r.Do, r.Format = "export", "jwk"
		document, err := Run(&r, key, nil, nil)
		if err != nil || !json.Valid(document) {
			t.Fatalf("%s as %s cannot be written: %v", r.Algorithm, format, err)
		}
		r.Do = "import"
		if again, err := Run(&r, nil, document, nil); err != nil || string(again) != string(key) {
			t.Fatalf("%s as %s is another key after it was written: %v", r.Algorithm, format, err)
		}
	})
}
