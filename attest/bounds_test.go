package attest_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
)

// A quote of exactly MaxQuote bytes is accepted, and one byte more is refused.

func TestQuoteOfTheLargestSize(t *testing.T) {
	t.Parallel()
	const head = sgx.HeaderSize + sgx.ReportSize
	quote := func(n int) []byte {
		raw := make([]byte, n)
		raw[0] = 3
		binary.LittleEndian.PutUint32(raw[head:], uint32(n-head-4))
		return raw
	}
	for _, n := range []int{head + 4, attest.MaxQuote} {
		if size, err := attest.QuoteSize(quote(n)); err != nil || size != n {
			t.Errorf("of %d bytes: %d, %v", n, size, err)
		}
	}
	if size, err := attest.QuoteSize(quote(attest.MaxQuote + 1)); err == nil || size != 0 {
		t.Errorf("one byte more: %d, %v", size, err)
	}
}

func TestCollateralOfTheLargestSize(t *testing.T) {
	t.Parallel()
	w := newIntelFixture(t, 1)
	m := w.newMachine(t, simpki.PlatformConfig{Name: "a"})
	good, err := w.pki.Collateral(attest.SGX, m.FMSPC(), simNow)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := good.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	padded := append(bytes.Clone(raw), bytes.Repeat([]byte{' '}, attest.MaxCollateral-len(raw))...)
	if _, err := attest.ParseCollateral(padded); err != nil {
		t.Errorf("a bundle of the largest size: %v", err)
	}
	if _, err := attest.ParseCollateral(append(padded, ' ')); !errors.Is(err, attest.ErrBundle) {
		t.Errorf("one byte more: %v", err)
	}
	for name, part := range map[string]struct {
		limit int
		of    func(*attest.Collateral) *[]byte
	}{
		"tcb_info":          {attest.MaxTCBInfo, func(c *attest.Collateral) *[]byte { return &c.TCBInfo }},
		"qe_identity":       {attest.MaxQEIdentity, func(c *attest.Collateral) *[]byte { return &c.QEIdentity }},
		"tcb_signing_chain": {attest.MaxSigningChain, func(c *attest.Collateral) *[]byte { return &c.TCBSigningChain }},
		"pck_crl":           {attest.MaxCRL, func(c *attest.Collateral) *[]byte { return &c.PCKCRL }},
		"root_crl":          {attest.MaxCRL, func(c *attest.Collateral) *[]byte { return &c.RootCRL }},
	} {
		for more, want := range map[int]bool{0: true, 1: false} {
			c := *good
			*part.of(&c) = bytes.Repeat([]byte{'1'}, part.limit+more)
			_, err := c.Marshal()
			says := fmt.Sprintf("%s is %d bytes, the limit is %d", name, part.limit+more, part.limit)
			if (err == nil) != want {
				t.Errorf("Marshal with %[2]d bytes of %[1]s: error = %[3]v, want success: %[4]t", name, part.limit+more, err, want)
			}
			if err != nil && !strings.Contains(err.Error(), says) {
				t.Errorf("Marshal: got %v, want a message with %q", err, says)
			}
		}
	}
	// Each part is within its limit, but together they exceed the limit of a bundle.
	c := *good
	c.TCBInfo, c.PCKCRL, c.RootCRL = bytes.Repeat([]byte{'1'}, attest.MaxTCBInfo), make([]byte, attest.MaxCRL), make([]byte, attest.MaxCRL)
	if _, err := c.Marshal(); !errors.Is(err, attest.ErrBundle) {
		t.Errorf("all parts at their limits: %v", err)
	}
}

// The hint about text needs 16 printable bytes, and the hint about Open Enclave needs 4 bytes. Less gets the general hint.
func TestHintsAtTheirBounds(t *testing.T) {
	t.Parallel()
	for raw, want := range map[string]string{
		strings.Repeat("0", 16): "this is text", strings.Repeat("0", 15): "ask the enclave", strings.Repeat("~", 16): "this is text", strings.Repeat(" ", 16): "this is text",
		strings.Repeat("a", 15) + "\x1f": "ask the enclave", strings.Repeat("a", 15) + "\x7f": "ask the enclave",
		"\x01\x00\x00\x00": "Open Enclave report", "\x01\x00\x00": "ask the enclave",
	} {
		if _, err := attest.Parse([]byte(raw)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", raw, err, want)
		}
	}
}
