package policy

import (
	"bytes"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
)

// 'policy new' creates an entry from an AWS attestation document, and 'policy check' checks documents against it without collateral.
func TestPolicyOfAWSDocuments(t *testing.T) {
	t.Parallel()
	world, dir := sim.NewWorld([32]byte{'a'}, nil), t.TempDir()
	root, key, file := filepath.Join(dir, "root.pem"), filepath.Join(dir, "key.pub"), filepath.Join(dir, "policy.yaml")
	clitest.Write(t, key, "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAINdamAGCsQq31Uv+08lkBzoO4XLz2qYjJa8CGmj3B1Ea\n")
	if err := verification.WriteRoot(root, world.Root()); err != nil {
		t.Fatal(err)
	}
	machine, err := world.Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	expect := func(image sim.Image, code int, want string, args ...string) string {
		t.Helper()
		tee, err := machine.Launch(image)
		if err != nil {
			t.Fatal(err)
		}
		raw, err := tee.Quote(t.Context(), [64]byte{})
		if err != nil {
			t.Fatal(err)
		}
		var out bytes.Buffer
		got := clitest.Program(Command)(t.Context(), append([]string{"policy"}, args...), nil, bytes.NewReader(raw), &out, &out)
		if got != code || !strings.Contains(out.String(), want) {
			t.Errorf("%+v, %v: exit code %d, want %d and %q:\n%s", image, args, got, code, want, &out)
		}
		return out.String()
	}
	create, check := []string{"new", "acme/shop", "--approver", key, "--from-quote", "-"}, []string{"check", file, "--root", root, "--quote", "-"}
	instance := sim.Image{Kind: enclave.NitroTPM, Name: "app", Version: "1"}
	clitest.Write(t, file, expect(instance, 0, "nitro_tpm: {pcr2: ", create...))
	expect(instance, 0, "EC2 instances", check...)
	expect(sim.Image{Kind: enclave.NitroTPM, Name: "app", Version: "2"}, 1, "NITROTPM_PCR11: want", check...)

	nitro := sim.Image{Kind: enclave.Nitro, Name: "app", Version: "1", Signer: "our role"}
	expect(nitro, 1, "got nitro evidence", check...)
	withRole := fmt.Sprintf("%s NITRO_PCR3:%x", nitro.Constraint(), nitro.NitroPCR(3))
	clitest.Write(t, file, expect(nitro, 0, "pcr3: ", "new", "acme/shop", "--approver", key, "--allow", withRole))
	expect(nitro, 0, "Nitro Enclaves", check...)
	nitro.Signer = "another role"
	expect(nitro, 1, "another IAM role", check...)
	nitro.Debug = true
	expect(nitro, 1, "debug mode", create...)
}
