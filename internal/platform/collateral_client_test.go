package platform

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pcs"
	"github.com/claviger/claviger/attest/simpki"
)

// collateral.ca_file names the PCCS's certificate. A daemon that has it must still reach AMD's service, whose CA is a public one.
func TestPCCSCertificateDoesNotCutOffAMD(t *testing.T) {
	// A process reads the system's CAs only once, so the test needs its own.
	if os.Getenv("OWN_SYSTEM_CAS") == "" {
		child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "OWN_SYSTEM_CAS=1")
		if out, err := child.CombinedOutput(); err != nil {
			t.Fatalf("%s", out)
		}
		return
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	save := func(der []byte) string {
		path := filepath.Join(t.TempDir(), "certificate.pem")
		check(os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
		return path
	}

	pki, err := simpki.New(simpki.Config{Seed: [32]byte{1}, Now: time.Now()})
	check(err)
	set, err := pki.Collateral(attest.SNP, simpki.DefaultFMSPC, time.Now())
	check(err)
	verifier, err := attest.NewVerifier(attest.Config{Root: pki.Root()})
	check(err)
	amd := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(set.AMDCRL) }))
	defer amd.Close()
	t.Setenv("SSL_CERT_FILE", save(amd.Certificate().Raw))

	public, private, err := ed25519.GenerateKey(nil)
	check(err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "PCCS"}, NotAfter: time.Now().AddDate(1, 0, 0)}
	pccs, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	check(err)

	for name, caFile := range map[string]string{"without ca_file": "", "with ca_file": save(pccs)} {
		settings := Collateral{URL: "https://127.0.0.1:1", AMDURL: amd.URL, CAFile: caFile} // the PCCS is never called
		client, err := settings.NewClient(pcs.Config{Verifier: verifier})
		check(err)
		if _, err := client.Fetch(t.Context(), pcs.Request{TEE: attest.SNP, CA: "Genoa"}); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestClientErrorsNameTheirSetting(t *testing.T) {
	t.Parallel()
	verifier, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot()})
	if err != nil {
		t.Fatal(err)
	}
	flags := SettingNames{URL: "--url", AMDURL: "--amd-url", CA: "--ca-file"}
	for want, settings := range map[string]Collateral{
		": collateral.url: ":                       {URL: "pccs"},
		": collateral.amd_url: ":                   {AMDURL: "mirror"},
		": collateral.url or collateral.amd_url: ": {URL: "https://pccs.example", AMDURL: "mirror"},
		": collateral.ca_file absent.pem: ":        {CAFile: "absent.pem"},
		": --amd-url: ":                            {AMDURL: "mirror", Names: flags},
		": --ca-file: ":                            {CA: "no certificate", Names: flags},
	} {
		_, err := settings.NewClient(pcs.Config{Verifier: verifier})
		if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want ErrConfig with %q", settings, err, want)
		}
	}
}
