package api

import (
	"bytes"
	"crypto/ed25519"
	"fmt"
	"testing"
)

func TestSmallOrderSigningKeysAreRefused(t *testing.T) {
	t.Parallel()
	signature := append([]byte{1}, make([]byte, 63)...) // R is the neutral element, and S is zero
	minusOne := append(append([]byte{0xec}, bytes.Repeat([]byte{0xff}, 30)...), 0x7f)
	for _, key := range [][]byte{make([]byte, 32), append(make([]byte, 31), 0x80), signature[:32], minusOne} {
		o, forged := &Operators{Threshold: 1, Keys: [][]byte{key}}, 0
		for i := range 40 {
			if o.Check(fmt.Appendf(nil, "statement %d", i), []Approval{{Key: key, Signature: signature}}) == nil {
				forged++
			}
		}
		if forged == 0 || CheckSigningKeys(key) == nil || o.checkForm() != nil {
			t.Errorf("%x: %d forgeries; as a new key: %v; in a stored manifest: %v", key, forged, CheckSigningKeys(key), o.checkForm())
		}
	}
	for i := range byte(20) {
		if err := CheckSigningKeys(ed25519.NewKeyFromSeed(bytes.Repeat([]byte{i}, 32)).Public().(ed25519.PublicKey)); err != nil {
			t.Error(err)
		}
	}
}
