package attest_test

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-sev-guest/abi"
	spb "github.com/google/go-sev-guest/proto/sevsnp"
	"github.com/google/go-sev-guest/verify"
	"github.com/google/go-sev-guest/verify/trust"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/attest/vectortest"
	"github.com/claviger/claviger/internal/azure"
)

// rawECDSA checks one signature over the hash of a report.
func rawECDSA(b *testing.B, curve elliptic.Curve) func() error {
	key, err := ecdsa.GenerateKey(curve, rand.Reader)
	if err != nil {
		b.Fatal(err)
	}
	digest := sha512.Sum384(nil)
	signature, err := ecdsa.SignASN1(rand.Reader, key, digest[:])
	if err != nil {
		b.Fatal(err)
	}
	return func() error {
		if !ecdsa.VerifyASN1(&key.PublicKey, digest[:], signature) {
			return errors.New("signature refused")
		}
		return nil
	}
}

// rawRSA checks one signature, as AMD signs certificates (PSS) or as a virtual TPM signs quotes.
func rawRSA(b *testing.B, bits int, pss bool) func() error {
	key, err := rsa.GenerateKey(rand.Reader, bits)
	if err != nil {
		b.Fatal(err)
	}
	short, long := sha256.Sum256(nil), sha512.Sum384(nil)
	if !pss {
		signature, err := rsa.SignPKCS1v15(rand.Reader, key, crypto.SHA256, short[:])
		if err != nil {
			b.Fatal(err)
		}
		return func() error { return rsa.VerifyPKCS1v15(&key.PublicKey, crypto.SHA256, short[:], signature) }
	}
	signature, err := rsa.SignPSS(rand.Reader, key, crypto.SHA384, long[:], nil)
	if err != nil {
		b.Fatal(err)
	}
	return func() error { return rsa.VerifyPSS(&key.PublicKey, crypto.SHA384, long[:], signature, nil) }
}

// genuineSNP returns scenarios that verify a genuine report, with our verifier and with go-sev-guest. The latter gets the
// revocation list from memory.
func genuineSNP(b *testing.B) []scenario {
	b.Helper()
	for _, c := range vectortest.Platforms(b, "snp") {
		if c.Base != "" || c.Files["crl"] == "" || strings.HasPrefix(c.ID, "signed-") || c.Expect.Claims["product"] != "Milan" {
			continue
		}
		files := map[string][]byte{}
		for part, name := range c.Files {
			raw, err := os.ReadFile(name)
			if err != nil {
				b.Fatal(err)
			}
			files[part] = raw
		}
		at := time.Unix(c.Time, 0)
		raw, err := attest.SNPEvidence(files["report"], files["leaf"], files["intermediate"])
		if err != nil {
			b.Fatal(err)
		}
		ours := func(v *attest.Verifier) error {
			q, err := attest.ParseEvidence(raw)
			if err != nil {
				return err
			}
			_, err = v.Verify(q, &attest.Collateral{AMDCRL: files["crl"]}, at)
			return err
		}
		cold := func() error {
			v, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot(), Caches: attest.Caches{Collateral: 1, Lists: 1, Chains: 1, QE: 1, Quotes: 1}})
			if err != nil {
				return err
			}
			return ours(v)
		}
		v, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot(), Caches: attest.Caches{Quotes: -1}})
		if err != nil {
			b.Fatal(err)
		}
		return []scenario{
			{name: "snp/cold", run: cold},
			{name: "snp/warm-platform", run: func() error { return ours(v) }},
			{name: "snp/go-sev-guest", run: peerSNP(b, files, at, false)},
			{name: "snp/go-sev-guest-crl", run: peerSNP(b, files, at, true)},
		}
	}
	b.Fatal("no genuine report of a Milan machine has a revocation list")
	return nil
}

// inMemory answers every request with the same file, without network access.
type inMemory []byte

func (m inMemory) Get(string) ([]byte, error) { return m, nil }

func peerSNP(b *testing.B, files map[string][]byte, at time.Time, crl bool) func() error {
	b.Helper()
	der := func(part string) []byte {
		if block, _ := pem.Decode(files[part]); block != nil {
			return block.Bytes
		}
		return files[part]
	}
	parse := func(part string) *x509.Certificate {
		c, err := x509.ParseCertificate(der(part))
		if err != nil {
			b.Fatal(err)
		}
		return c
	}
	ask, ark := parse("intermediate"), parse("root")
	return func() error {
		report, err := abi.ReportToProto(files["report"])
		if err != nil {
			return err
		}
		roots := trust.AMDRootCertsProduct("Milan") // created on every run because it caches the CRL, which our cold scenario does not
		roots.ProductCerts = &trust.ProductCerts{Ask: ask, Ark: ark}
		return verify.SnpAttestation(&spb.Attestation{Report: report, CertificateChain: &spb.CertificateChain{
			VcekCert: der("leaf"), AskCert: der("intermediate"), ArkCert: der("root")}},
			&verify.Options{DisableCertFetching: true, CheckRevocations: crl, Getter: inMemory(files["crl"]), Now: at,
				TrustedRoots: map[string][]*trust.AMDRootCerts{"Milan": {roots}}})
	}
}

// simulatedAzure returns scenarios that verify an Azure VM whose platform is already cached.
func simulatedAzure(b *testing.B) []scenario {
	b.Helper()
	pki, err := simpki.New(simpki.Config{Seed: [32]byte{7}, Now: simNow})
	if err != nil {
		b.Fatal(err)
	}
	m, err := pki.Platform(simpki.PlatformConfig{Name: "m"})
	if err != nil {
		b.Fatal(err)
	}
	var out []scenario
	for _, tee := range []attest.TEE{attest.AzureSNP, attest.AzureTDX} {
		vm := simpki.AzureVM{PCRs: [azure.PCRs][32]byte{4: {4}, 11: {11}}}
		if tee == attest.AzureSNP {
			vm.SNP = &snp.Report{Measurement: [48]byte{9}}
		} else {
			vm.TD = &tdx.Body{MRTD: [48]byte{9}}
		}
		raw, err := m.QuoteAzure(vm, [64]byte{1})
		if err != nil {
			b.Fatal(err)
		}
		c, err := pki.Collateral(tee, simpki.DefaultFMSPC, simNow)
		if err != nil {
			b.Fatal(err)
		}
		v, err := attest.NewVerifier(attest.Config{Root: pki.Root(), Caches: attest.Caches{Quotes: -1}})
		if err != nil {
			b.Fatal(err)
		}
		out = append(out, scenario{name: string(tee) + "/warm-platform", run: func() error {
			q, err := attest.ParseEvidence(raw)
			if err != nil {
				return err
			}
			_, err = v.Verify(q, c, simNow)
			return err
		}})
	}
	return out
}

// genuineNitro returns scenarios that verify a genuine NitroTPM document. The new-chain scenario has the caches switched off.
func genuineNitro(b *testing.B) (out []scenario) {
	b.Helper()
	raw := vectortest.Read(b, genuineNitroTPM)
	for _, s := range []struct {
		name   string
		caches attest.Caches
	}{{"nitro/new-chain", attest.Caches{Chains: -1, Quotes: -1}}, {"nitro/known-chain", attest.Caches{Quotes: -1}}, {"nitro/known-document", attest.Caches{}}} {
		v, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot(), Caches: s.caches})
		if err != nil {
			b.Fatal(err)
		}
		out = append(out, scenario{name: s.name, run: func() error {
			q, err := attest.ParseEvidence(raw)
			if err != nil {
				return err
			}
			_, err = v.Verify(q, nil, genuineNitroTPMTime)
			return err
		}})
	}
	return out
}

// BenchmarkMakers compares evidence of AMD's machines, of VMs on Azure and of AWS with the signature checks that it needs, and with an
// independent verifier. It needs the reference vectors.
func BenchmarkMakers(b *testing.B) {
	list := append([]scenario{
		{name: "p256", run: rawECDSA(b, elliptic.P256())}, {name: "p384", run: rawECDSA(b, elliptic.P384())},
		{name: "rsa2048", run: rawRSA(b, 2048, false)}, {name: "rsa4096", run: rawRSA(b, 4096, true)},
	}, slices.Concat(genuineSNP(b), simulatedAzure(b), genuineNitro(b))...)
	needs := map[string][]string{
		"snp/cold":                {"rsa4096", "rsa4096", "rsa4096", "p384"}, // ASK, VCEK, revocation list, report
		"snp/warm-platform":       {"p384"},
		"azure-snp/warm-platform": {"p384", "rsa2048"},
		"azure-tdx/warm-platform": {"p256", "rsa2048"},
		"nitro/new-chain":         {"p384", "p384", "p384", "p384", "p384"}, // region, zone, instance, leaf, document
		"nitro/known-chain":       {"p384"},
	}
	median := measureMedians(b, list)
	text := fmt.Sprintf("%-26s %12s  %s", fmt.Sprint("median of ", benchRounds), "time", "ratio to the checks that are needed")
	for _, s := range list {
		text += fmt.Sprintf("\n%-26s %12v", s.name, median[s.name])
		if checks := needs[s.name]; checks != nil {
			var sum time.Duration
			for _, one := range checks {
				sum += median[one]
			}
			ratio := float64(median[s.name]) / float64(sum)
			text += fmt.Sprintf("  %.2f × %s", ratio, strings.Join(checks, " + "))
			defer b.ReportMetric(ratio, s.name+"-ratio")
		}
	}
	b.Log(text)
	for b.Loop() { // the measurement is done, but a benchmark must still run its loop
		if err := list[0].run(); err != nil {
			b.Fatal(err)
		}
	}
}
