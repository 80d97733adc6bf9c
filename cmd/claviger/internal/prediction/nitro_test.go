package prediction

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/testing/firmwaretest"
	"github.com/claviger/claviger/policy"
)

func unifiedImage(t *testing.T) string {
	t.Helper()
	kernel, err := os.ReadFile(recordedFile("boot/app.efi"))
	if err != nil {
		t.Fatal(err)
	}
	name := filepath.Join(t.TempDir(), "image.efi")
	if err := os.WriteFile(name, firmwaretest.Program(
		firmwaretest.Section{Name: ".sdmagic", Data: []byte("#### LoaderInfo: systemd-stub 257 ####")},
		firmwaretest.Section{Name: ".cmdline", Data: []byte("efi=noruntime")}, firmwaretest.Section{Name: ".linux", Data: kernel},
	), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

func TestInstanceFromTheImageAlone(t *testing.T) {
	t.Parallel()
	image := unifiedImage(t)
	v, _, stderr, code := runMeasure(t, "--json", image, "--kind=nitro-tpm")
	if _, err := policy.ParseConstraint(v.Constraint); code != cli.ExitDone || err != nil || len(v.Registers) != 6 {
		t.Fatalf("measure the image: exit code %d, want 0, a valid constraint and six PCRs: %s, %v, %+v", code, stderr, err, v)
	}
	for i, token := range []string{"NITROTPM_PCR2", "NITROTPM", "NITROTPM_PCR8", "NITROTPM_PCR9", "NITROTPM_PCR11", "NITROTPM_PCR12"} {
		r := v.Registers[i]
		if r.Name != fmt.Sprint("PCR", []int{2, 4, 8, 9, 11, 12}[i]) || !strings.Contains(v.Constraint, token+":"+r.Value) || !strings.Contains(v.Policy, r.Value) {
			t.Errorf("%+v is not the %s of %s, or not in\n%s", r, token, v.Constraint, v.Policy)
		}
	}
	if other, _, _, _ := runMeasure(t, "--json", image, "--kind=nitro-tpm", "--cmdline=init=/bin/sh"); other.Registers[5].Value == v.Registers[5].Value {
		t.Error("--cmdline does not change PCR12")
	}
	for _, flag := range []string{"--firmware=x", "--old-firmware", "--memory=1", "--evidence=x", "--vcpus=2"} {
		if _, _, stderr, code := runMeasure(t, image, "--kind=nitro-tpm", flag); code != cli.ExitUsage {
			t.Errorf("with %s: exit code %d, want a usage error: %s", flag, code, stderr)
		}
	}
}

// The recorded log comes from another image, so PCR4, PCR9 and PCR11 must differ. The other PCRs match, because that machine loaded no
// driver and got no extra command line.
func TestLogOfAnInstance(t *testing.T) {
	t.Parallel()
	image := unifiedImage(t)
	v, _, _, _ := runMeasure(t, "--json", image, "--kind=nitro-tpm")
	for _, expected := range [][]string{{"--constraint", v.Constraint}, {image}, {"--evidence", simulatedEvidence(t, enclave.NitroTPM, false)}} {
		got, _, stderr, code := runMeasure(t, append(expected, "--json", "--kind=nitro-tpm", "--log", recordedFile("boot/events.bin"))...)
		if code != cli.ExitFailed || !strings.Contains(stderr, `"not as expected: PCR4, PCR9, PCR11"`) || len(got.Registers[0].Value) != 96 {
			t.Errorf("compare with %s: exit code %d, want 1 and SHA-384 mismatches of PCR4, PCR9 and PCR11: %s", expected[0], code, stderr)
		}
	}
}
