package snpguest

import (
	"context"
	"encoding/pem"
	"path"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
)

// oldTable is a host that has updated its firmware, and still gives the certificates of the firmware before.
type oldTable struct {
	*fake
	before *fake
}

func (k oldTable) Read(name string, limit int) ([]byte, error) {
	if path.Base(name) == "auxblob" {
		return k.before.Read(name, limit)
	}
	return k.fake.Read(name, limit)
}

// If the host's certificate is for earlier firmware, Quote gets the right one from Config.Endorse, so that the evidence verifies.
func TestHostCertificateForEarlierFirmware(t *testing.T) {
	t.Parallel()
	f, before := newFake(t), newFake(t)
	var err error
	if before.machine, err = f.pki.Platform(simpki.PlatformConfig{Name: "m", TCB: attest.StatusOutOfDate}); err != nil {
		t.Fatal(err)
	}
	before.pki = f.pki
	tee, err := Open(Config{Kernel: oldTable{f, before}, Endorse: func(_ context.Context, r *snp.Report) (leaf, issuer []byte, err error) {
		if _, leaf, err = f.machine.ReportSNP(*r); err != nil {
			return nil, nil, err
		}
		chain, err := f.pki.AMDChain()
		if err != nil {
			return nil, nil, err
		}
		ask, _ := pem.Decode(chain)
		return leaf, ask.Bytes, nil
	}})
	if err != nil {
		t.Fatal(err)
	}
	raw, err := tee.Quote(t.Context(), [64]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	f.verifyEvidence(t, raw)
}
