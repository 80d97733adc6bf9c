package attest

import (
	"bytes"
	"encoding/asn1"
	"errors"
	"math/big"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// If the quoting enclave certified an attestation key that is not a point on the curve, no report verifies.
func TestAttestationKeyOffTheCurveIsRefused(t *testing.T) {
	t.Parallel()
	if err := new(Verifier).verifyReport(nil, nil, new(verifiedQE)); !errors.Is(err, ErrSignature) {
		t.Errorf("verifyReport without a valid key: got %v, want ErrSignature", err)
	}
}

// TestEarliestExpiry: the chain of the platform may end before the collateral does.
func TestEarliestExpiry(t *testing.T) {
	t.Parallel()
	at := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	s := collateralSet{summary: CollateralClaims{EarliestExpiry: at}}
	for _, end := range []time.Time{at.Add(-time.Hour), at, at.Add(time.Hour)} {
		want := at
		if end.Before(at) {
			want = end
		}
		if got := s.claimsWithChainExpiry(end).EarliestExpiry; !got.Equal(want) {
			t.Errorf("%v, want %v", got, want)
		}
	}
}

// TestASN1 compares the encoding of signatures with that of encoding/asn1, at the edges and in between.
func TestASN1(t *testing.T) {
	t.Parallel()
	edge := rapid.SampledFrom([]byte{0, 1, 0x7f, 0x80, 0xff})
	rapid.Check(t, func(t *rapid.T) {
		var raw [64]byte
		for _, half := range [][]byte{raw[:32], raw[32:]} {
			n := rapid.IntRange(0, 32).Draw(t, "size")
			copy(half[32-n:], rapid.SliceOfN(rapid.OneOf(edge, rapid.Byte()), n, n).Draw(t, "number"))
		}
		want, err := asn1.Marshal(struct{ R, S *big.Int }{new(big.Int).SetBytes(raw[:32]), new(big.Int).SetBytes(raw[32:])})
		if err != nil {
			t.Fatal(err)
		}
		if got := appendASN1([]byte("before"), &raw); !bytes.Equal(got[6:], want) || len(want) > maxASN1Size {
			t.Fatalf("%x is %x, not %x", raw, got[6:], want)
		}
	})
}
