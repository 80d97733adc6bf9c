package webcrypto

import (
	"bytes"
	"encoding/hex"
	"errors"
	"testing"
)

// TestWrap has the examples of RFC 3394 §4.1 and §4.6.
func TestWrap(t *testing.T) {
	t.Parallel()
	unhex := func(s string) []byte {
		b, err := hex.DecodeString(s)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	seal, open := Request{Do: "encrypt", Algorithm: "AES-KW"}, Request{Do: "decrypt", Algorithm: "AES-KW"}
	// Each case has the wrapping key, the key data and the wrapped result.
	for _, tc := range [][3]string{
		{"000102030405060708090a0b0c0d0e0f", "00112233445566778899aabbccddeeff", "1fa68b0a8112b447aef34bd8fb5a7b829d3e862371d2cfe5"},
		{"000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f", "00112233445566778899aabbccddeeff000102030405060708090a0b0c0d0e0f",
			"28c9f404c4b810f4cbccb35cfb87f8263f5786e2d80ed326cbc7f0e71a99f43bfb988b9b7a02dd21"},
	} {
		key, data, want := unhex(tc[0]), unhex(tc[1]), unhex(tc[2])
		got, err := Run(&seal, key, bytes.Clone(data), nil)
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%x, %v; want %x", got, err, want)
		}
		if back, err := Run(&open, key, bytes.Clone(want), nil); err != nil || !bytes.Equal(back, data) {
			t.Errorf("%x, %v; want %x", back, err, data)
		}
		for i := range want {
			bad := bytes.Clone(want)
			bad[i] ^= 1
			if back, err := Run(&open, key, bad, nil); !errors.Is(err, ErrOperation) || back != nil {
				t.Errorf("byte %d was changed: %x, %v; want ErrOperation", i, back, err)
			}
		}
	}
	for _, n := range []int{0, 7, 8, 15, 16, 17, maxWrapped + 16} {
		if out, err := Run(&open, make([]byte, 16), make([]byte, n), nil); !errors.Is(err, ErrOperation) || out != nil {
			t.Errorf("unwrap %d bytes: %v, want ErrOperation", n, err)
		}
	}
}
