package webcrypto

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"testing"
)

// newPair returns a private key for an algorithm, and its public one.
func newPair(t *testing.T, r Request) (private, public []byte) {
	t.Helper()
	var err error
	if isRSA(r.Algorithm) {
		key, kerr := rsa.GenerateKey(rand.Reader, 2048)
		if kerr != nil {
			t.Fatal(kerr)
		}
		private, err = x509.MarshalPKCS8PrivateKey(key)
	} else {
		r.Do = "generate"
		private, err = Run(&r, nil, nil, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	r.Do, r.Format = "import", "public"
	if public, err = Run(&r, nil, private, nil); err != nil {
		t.Fatal(err)
	}
	return private, public
}

// A signature verifies only unchanged, with its own key and message.
func TestSignatures(t *testing.T) {
	t.Parallel()
	text := []byte("text")
	for name, tc := range map[string]struct {
		r      Request
		length int
	}{
		"Ed25519": {Request{Algorithm: "Ed25519"}, 64},
		"P-256":   {Request{Algorithm: "ECDSA", Curve: "P-256", Hash: 256}, 64},
		"P-521":   {Request{Algorithm: "ECDSA", Curve: "P-521", Hash: 512}, 132},
		"PKCS #1": {Request{Algorithm: "RSASSA-PKCS1-v1_5", Hash: 384}, 256},
		"PSS":     {Request{Algorithm: "RSA-PSS", Hash: 256, Salt: 32}, 256},
	} {
		private, public := newPair(t, tc.r)
		_, other := newPair(t, tc.r)
		sign, verify := tc.r, tc.r
		sign.Do, verify.Do = "sign", "verify"
		signature, err := Run(&sign, private, text, nil)
		if err != nil || len(signature) != tc.length {
			t.Errorf("%s: a signature of %d bytes, %v; want %d bytes", name, len(signature), err, tc.length)
			continue
		}
		if _, err := Run(&sign, public, text, nil); !errors.Is(err, ErrData) {
			t.Errorf("%s signs with a public key: %v", name, err)
		}
		changed := bytes.Clone(signature)
		changed[len(changed)-1] ^= 1
		for what, c := range map[string]struct {
			key, text, signature []byte
			want                 byte
		}{
			"the signature": {public, text, signature, 1}, "another text": {public, []byte("texts"), signature, 0}, "another key": {other, text, signature, 0},
			"a changed one": {public, text, changed, 0}, "a cut one": {public, text, signature[:len(signature)-1], 0}, "none": {public, text, nil, 0},
		} {
			if got, err := Run(&verify, c.key, c.text, c.signature); err != nil || !bytes.Equal(got, []byte{c.want}) {
				t.Errorf("%s, verify %s: %v, %v; want %d", name, what, got, err, c.want)
			}
		}
		if _, err := Run(&verify, private, text, signature); !errors.Is(err, ErrData) {
			t.Errorf("%s verifies with a private key: %v", name, err)
		}
	}
}

// Ciphertext decrypts with its key. Damaged ciphertext is refused if the algorithm can detect the damage.
func TestEncryption(t *testing.T) {
	t.Parallel()
	private, public := newPair(t, Request{Algorithm: "RSA-OAEP"})
	secret, third := bytes.Repeat([]byte{7}, 32), bytes.Repeat([]byte{1}, 16)
	for name, tc := range map[string]struct {
		r          Request
		to, from   []byte // the keys for encryption and for decryption
		more       int    // how many bytes longer the ciphertext is
		cut, flips bool   // whether truncation and a flipped bit are detected
	}{
		"CBC":  {Request{Algorithm: "AES-CBC"}, secret, secret, 16, true, false},
		"CTR":  {Request{Algorithm: "AES-CTR", Length: 64}, secret, secret, 0, false, false},
		"OAEP": {Request{Algorithm: "RSA-OAEP", Hash: 256}, public, private, 256 - 32, true, true},
	} {
		encrypt, decrypt := tc.r, tc.r
		encrypt.Do, decrypt.Do = "encrypt", "decrypt"
		text := bytes.Repeat([]byte("t"), 32)
		sealed, err := Run(&encrypt, tc.to, text, third)
		if err != nil || len(sealed) != len(text)+tc.more || bytes.Contains(sealed, text[:8]) {
			t.Errorf("%s: %d bytes, %v; want %d bytes without plaintext", name, len(sealed), err, len(text)+tc.more)
			continue
		}
		if got, err := Run(&decrypt, tc.from, sealed, third); err != nil || !bytes.Equal(got, text) {
			t.Errorf("%s: decrypted %q, %v; want %q", name, got, err, text)
		}
		if _, err := Run(&decrypt, tc.from, sealed[:len(sealed)-1], third); (err != nil) != tc.cut || (err != nil && !errors.Is(err, ErrOperation)) {
			t.Errorf("%s, cut: %v; want ErrOperation: %t", name, err, tc.cut)
		}
		sealed[0] ^= 1
		if got, err := Run(&decrypt, tc.from, sealed, third); (err != nil) != tc.flips || bytes.Equal(got, text) {
			t.Errorf("%s, changed: %q, %v; want no original plaintext, and an error: %t", name, got, err, tc.flips)
		}
		if _, err := Run(&encrypt, tc.to[:len(tc.to)-1], text, third); !errors.Is(err, ErrData) {
			t.Errorf("%s with a cut key: %v; want ErrData", name, err)
		}
	}
	for what, end := range map[string][]byte{"padding of 0 bytes": {0}, "of 17": {17}, "that differs": {3, 2}} {
		// Dropping the real padding block makes the end of the first block count as padding.
		block := append(bytes.Repeat([]byte{9}, 16-len(end)), end...)
		encrypt, decrypt := Request{Do: "encrypt", Algorithm: "AES-CBC"}, Request{Do: "decrypt", Algorithm: "AES-CBC"}
		sealed, err := Run(&encrypt, secret, block, third)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := Run(&decrypt, secret, sealed[:16], third); !errors.Is(err, ErrOperation) {
			t.Errorf("decrypt with bad padding (%s): %q, %v; want ErrOperation", what, got, err)
		}
	}
}

// TestAgreement: both sides get the same secret, with keys of their algorithm and curve only.
func TestAgreement(t *testing.T) {
	t.Parallel()
	for name, r := range map[string]Request{"X25519": {Algorithm: "X25519"}, "P-256": {Algorithm: "ECDH", Curve: "P-256"}, "P-384": {Algorithm: "ECDH", Curve: "P-384"}} {
		mine, myPublic := newPair(t, r)
		theirs, theirPublic := newPair(t, r)
		r.Do = "derive"
		one, err := Run(&r, mine, nil, theirPublic)
		if err != nil || len(one) < 32 {
			t.Errorf("%s: %d bytes, %v; want a secret of at least 32", name, len(one), err)
		}
		if two, err := Run(&r, theirs, nil, myPublic); err != nil || !bytes.Equal(one, two) {
			t.Errorf("%s: the other side has another secret, %v", name, err)
		}
		_, otherCurveKey := newPair(t, Request{Algorithm: "ECDH", Curve: "P-521"})
		if _, err := Run(&r, mine, nil, otherCurveKey); !errors.Is(err, ErrData) {
			t.Errorf("%s with a key of another curve: %v; want ErrData", name, err)
		}
	}
}
