package quote

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
)

// The commands for quotes and collateral also handle SEV-SNP and Azure. The steps fetch AMD's revocation list, export it, import it as
// an offline site would, and verify evidence with it.
func TestEvidenceOfOtherVendors(t *testing.T) {
	t.Parallel()
	world := sim.NewWorld([32]byte{'m'}, nil)
	dir := t.TempDir()
	in := func(name string) string { return filepath.Join(dir, name) }
	if err := verification.WriteRoot(in("root.pem"), world.Root()); err != nil {
		t.Fatal(err)
	}
	machine, err := world.Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	var list []byte
	for _, kind := range []enclave.Kind{enclave.SNP, enclave.AzureSNP, enclave.AzureTDX} {
		tee, err := machine.Launch(sim.Image{Kind: kind, Name: "app", Version: "1"})
		if err != nil {
			t.Fatal(err)
		}
		raw, err := tee.Quote(t.Context(), [64]byte{7})
		if err != nil {
			t.Fatal(err)
		}
		c, err := world.Collateral(t.Context(), raw)
		if err != nil {
			t.Fatal(err)
		}
		bundle, err := c.Marshal()
		if err != nil {
			t.Fatal(err)
		}
		for name, raw := range map[string][]byte{string(kind) + ".bin": raw, string(kind) + ".json": bundle, "amd.crl": c.AMDCRL} {
			if len(raw) == 0 {
				continue
			}
			if err := os.WriteFile(in(name), raw, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if kind == enclave.SNP {
			list = c.AMDCRL
		}
	}
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/vcek/v1/Genoa/crl" {
			http.NotFound(w, r)
			return
		}
		_, _ = w.Write(list)
	}))
	defer service.Close()

	image := sim.Image{Kind: enclave.SNP, Name: "app", Version: "1"}
	for _, step := range []struct {
		args string
		code int
		want string // in the output or the error
	}{
		{"quote inspect snp.bin", 0, "AMD Genoa"},
		{"quote inspect --json azure-tdx.bin", 0, `"pcrs":{"0":`},
		{"quote verify --root root.pem --quote snp.bin --bundle snp.json", 0, "MEASUREMENT"},
		{"quote verify --root root.pem --quote snp.bin --bundle snp.json", 0, "NOT CHECKED     the code"},
		{"quote verify --root root.pem --quote snp.bin --amd-crl amd.crl", 0, "AMD's list"},
		{"quote verify --root root.pem --quote snp.bin --bundle azure-tdx.json", 1, "no AMD revocation list"},
		{"quote verify --root root.pem --quote azure-snp.bin --bundle azure-snp.json", 0, "PCR11"},
		{"quote verify --root root.pem --quote azure-tdx.bin --bundle azure-tdx.json", 0, "PCR11"},
		{"collateral fetch --tee snp --collateral-dir net --amd-url " + service.URL, 2, "Milan, Genoa or Turin"},
		{"collateral fetch --tee snp --ca Genoa --fmspc 50806f000000 --collateral-dir net --amd-url " + service.URL, 2, "no other selection"},
		{"collateral fetch --tee snp --ca Genoa --collateral-dir net --url " + service.URL + " --amd-url " + service.URL, 2, "--url has no effect for AMD machines"},
		{"collateral fetch --quote azure-snp.bin --collateral-dir net --api-key-file key --amd-url " + service.URL, 2, "--api-key-file has no effect"},
		{"collateral fetch --tee tdx --fmspc 50806f000000 --collateral-dir net --url " + service.URL + " --amd-url " + service.URL, 2, "--amd-url has no effect for Intel machines"},
		{"collateral fetch --tee snp --ca Genoa --root root.pem --collateral-dir net --amd-url " + service.URL, 0, "CRL number"},
		{"collateral fetch --quote azure-snp.bin --root root.pem --collateral-dir net --amd-url " + service.URL, 0, "snp-000000000000-Genoa"},
		{"collateral show --root root.pem --collateral-dir net", 0, "valid until"},
		{"collateral show --amd-crl amd.crl", 0, "amd_crl"},
		{"collateral export --root root.pem --collateral-dir net --out usb.json", 0, "usb.json"},
		{"collateral import --root root.pem --collateral-dir site --bundle usb.json", 0, "snp-000000000000-Genoa.json"},
		{"collateral import --root root.pem --collateral-dir other --amd-crl amd.crl --quote snp.bin", 0, "snp-000000000000-Genoa.json"},
		{"collateral import --collateral-dir site --bundle usb.json", 1, ""}, // without --root, the simulated list is not trusted
		{"quote verify --root root.pem --quote snp.bin --collateral-dir site", 0, "genuine under a SIMULATED root"},
		{"quote verify --root root.pem --quote azure-snp.bin --collateral-dir other", 0, "genuine under a SIMULATED root"},
	} {
		args := strings.Fields(step.args)
		for i, a := range args {
			if i > 1 && !strings.HasPrefix(a, "-") && (strings.Contains(a, ".") || a == "net" || a == "site" || a == "other") && !strings.Contains(a, "://") {
				args[i] = in(a)
			}
		}
		var out, errs bytes.Buffer
		if code := run(t.Context(), args, nil, nil, &out, &errs); code != step.code || !strings.Contains(out.String()+errs.String(), step.want) {
			t.Errorf("%s: exit code %d, want %d and %q:\n%s%s", step.args, code, step.code, step.want, &out, &errs)
		}
	}
	for constraint, want := range map[string]int{image.Recommended(): 0, image.Constraint(): 1, sim.App("app").Constraint(): 1} {
		args := []string{"quote", "verify", "--root", in("root.pem"), "--quote", in("snp.bin"), "--bundle", in("snp.json"), "--constraint", constraint,
			"--report-data", "07" + strings.Repeat("00", 63)}
		if code := run(t.Context(), args, nil, nil, io.Discard, io.Discard); code != want {
			t.Errorf("verify against %s: exit code %d, want %d", constraint, code, want)
		}
	}
	var out bytes.Buffer
	batch := `{"id":1,"quote":"snp.bin","amd_crl":"amd.crl","at":"` + world.Now().UTC().Format("2006-01-02T15:04:05Z") + `"}`
	if code := run(t.Context(), []string{"quote", "verify", "--root", in("root.pem"), "--base", dir, "--batch", "-"}, nil, strings.NewReader(batch), &out, io.Discard); code != 0 || !strings.Contains(out.String(), `"ok":true`) {
		t.Errorf("verify in a batch: exit code %d, want 0 and a valid quote: %s", code, &out)
	}
}
