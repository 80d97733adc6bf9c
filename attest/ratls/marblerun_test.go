package ratls

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"testing"

	"github.com/claviger/claviger/internal/startcheck"
)

// A program may get its quotes from EGo directly. It must still not attest if the host has started it with 'ego marblerun'.
func TestMarbleStartObtainsNoQuote(t *testing.T) {
	b := newFixture(t)
	t.Setenv("EDG_EGO_PREMAIN", "")
	produce := func(context.Context, [64]byte) (Evidence, error) {
		t.Error("a quote was requested")
		return Evidence{}, nil
	}
	if _, err := (&Boot{Attest: produce}).Evidence(t.Context()); !errors.Is(err, startcheck.ErrMarbleRun) {
		t.Errorf("reusable evidence: %v, want ErrMarbleRun", err)
	}
	channel := &handshake{cfg: &Config{Attest: produce}}
	if _, err := channel.ownEvidence(t.Context(), true); !errors.Is(err, startcheck.ErrMarbleRun) {
		t.Errorf("evidence for one channel: %v, want ErrMarbleRun", err)
	}
	if _, err := KeyBoundClientTLS(t.Context(), keyConfig(b, "app")); !errors.Is(err, startcheck.ErrMarbleRun) {
		t.Errorf("key-bound evidence: %v, want ErrMarbleRun", err)
	}
}

// The host can get two genuine quotes before a program's own code runs: MarbleRun's is over the hash of a certificate, and
// Open Enclave reports over zeros on request. Neither identifies a key, not even that certificate's.
func TestQuotesOfTheRuntimeBindNoKey(t *testing.T) {
	t.Parallel()
	cert, err := x509.ParseCertificate(keyLeaf(t, newFixture(t)).cert.Certificate[0])
	if err != nil {
		t.Fatal(err)
	}
	var ofCertificate [64]byte
	hash := sha256.Sum256(cert.Raw)
	copy(ofCertificate[:], hash[:])
	for _, reportData := range [][64]byte{ofCertificate, {}} {
		if _, err := formatOf(reportData, cert.PublicKey); !errors.Is(err, ErrUnbound) {
			t.Errorf("report data %x: %v, want ErrUnbound", reportData, err)
		}
	}
}
