package here

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/tsm"
	"github.com/claviger/claviger/policy"
)

func TestSimulatedPlatforms(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	world, report := filepath.Join(dir, "world.json"), filepath.Join(dir, "report.json")
	if _, err := sim.CreateWorld(world); err != nil {
		t.Fatal(err)
	}
	for _, kind := range []string{"sgx", "tdx", "snp", "azure-snp", "azure-tdx", "nitro-tpm", "nitro"} {
		var out, errs bytes.Buffer
		s := &cli.Streams{Out: &out, Err: &errs}
		args := []string{"--json", "--sim", world, "--machine", "m", "--image", "app", "--kind", kind, "--report", report}
		if code := cli.Run(t.Context(), Command(s), s, args); code != cli.ExitDone {
			t.Fatalf("%s: exit code %d: %s", kind, code, errs.String())
		}
		var v findings
		if err := json.Unmarshal(out.Bytes(), &v); err != nil {
			t.Fatal(err)
		}
		if _, err := policy.ParseConstraint(v.Constraint); err != nil || !v.Verified || !v.Simulated || !strings.HasPrefix(v.Policy, "allow:\n") {
			t.Errorf("%s: findings = %+v, constraint error %v; want verified simulated evidence and a policy entry", kind, v, err)
		}
		if b := v.BySigner; (b != nil) != (kind == "azure-snp") || (b != nil && !strings.Contains(b.Policy, "min_guest_svn: 1")) {
			t.Errorf("%s: entry by signer = %+v, want one with min_guest_svn only for azure-snp", kind, b)
		}
		if a := v.Azure; (a != nil) != strings.HasPrefix(kind, "azure") || (a != nil && (a.StatelessTPM || a.BoundReport)) {
			t.Errorf("%s: assurances = %+v, want them only on Azure, and both false", kind, a)
		}
		if raw, err := os.ReadFile(report); err != nil || !json.Valid(raw) || !bytes.Contains(raw, []byte(`"quote"`)) {
			t.Errorf("%s: report = %s, %v; want JSON with a quote", kind, raw, err)
		}
	}
}

// After 'claviger sim day', the world's collateral is valid only at the world's date.
func TestSimulatedEvidenceIsVerifiedAtTheWorldsDate(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "world.json")
	world, err := sim.CreateWorld(file)
	if err != nil {
		t.Fatal(err)
	}
	if err := world.MoveTo(world.Now().AddDate(0, 3, 0)); err != nil {
		t.Fatal(err)
	}
	for _, kind := range []string{"sgx", "tdx", "snp", "nitro"} {
		var out bytes.Buffer
		s := &cli.Streams{Out: &out, Err: &out}
		args := []string{"--sim", file, "--machine", "m", "--image", "app", "--kind", kind}
		if code := cli.Run(t.Context(), Command(s), s, args); code != cli.ExitDone {
			t.Errorf("%s: exit code %d: %s", kind, code, out.String())
		}
	}
}

// Before an upgrade from 0.14.0, only this command tells the operators which date an exception needs.
func TestOverdueFirmwareIsShownWithItsDate(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "world.json")
	if _, err := sim.CreateWorld(file); err != nil {
		t.Fatal(err)
	}
	for _, kind := range []string{"sgx", "tdx", "snp"} {
		row := regexp.MustCompile(`(?m)^overdue .* ` + kind + `: \d{4}-\d\d-\d\d$`)
		for _, isOutdated := range []bool{false, true} {
			var out bytes.Buffer
			s := &cli.Streams{Out: &out, Err: &out}
			args := []string{"--sim", file, "--machine", "m", "--image", "app", "--kind", kind, fmt.Sprint("--out-of-date-tcb=", isOutdated)}
			if code := cli.Run(t.Context(), Command(s), s, args); code != cli.ExitDone {
				t.Fatalf("%s: exit code %d: %s", kind, code, out.String())
			}
			if row.Match(out.Bytes()) != isOutdated {
				t.Errorf("%s: want the row overdue: %t, got:\n%s", kind, isOutdated, out.String())
			}
		}
	}
}

// If a machine meets some requirements of one kind of TEE, the output names that kind and what is missing. If it meets none, the
// output reports that no TEE was found, and still gives the remedies.
func TestMissingChecksOfTheClosestKindAreShown(t *testing.T) {
	t.Parallel()
	met, missing := platform.Check{Title: "one", State: platform.Met}, platform.Check{Title: "two", State: platform.Missing, Remedy: "load it", Reason: "no such file"}
	for _, c := range []struct {
		checks []platform.Check
		want   string
	}{
		{[]platform.Check{met, missing}, "TDX, without evidence"},
		{[]platform.Check{missing}, "no TEE was found"},
	} {
		var b bytes.Buffer
		(&findings{Kinds: []platform.Report{{Kind: "sgx", Title: "SGX", Checks: []platform.Check{missing}}, {Kind: "tdx", Title: "TDX", Checks: c.checks}}}).printText(&b)
		if text := b.String(); !strings.Contains(text, c.want) || !strings.Contains(text, "load it") {
			t.Errorf("want %q and the remedy, got:\n%s", c.want, text)
		}
	}
}

func TestMachineThatProvesItsFirmwareOnly(t *testing.T) {
	t.Parallel()
	world := sim.NewWorld([32]byte{1}, nil)
	machine, err := world.Machine("m")
	if err != nil {
		t.Fatal(err)
	}
	report := snp.Report{Measurement: [48]byte{0xC0, 0xDE, 47: 1}}
	quote, err := machine.Platform().QuoteSNP(report)
	if err != nil {
		t.Fatal(err)
	}
	var v findings
	v.evaluateEvidence(t.Context(), &platform.Report{Kind: "snp", Title: "AMD SEV-SNP guest", Quote: quote}, trustSources{world.Root(), world.Collateral, world.Now}, false)
	var out bytes.Buffer
	v.printText(&out)
	if !v.Verified || strings.Contains(out.String(), fmt.Sprintf("%x", report.Measurement)) || !strings.Contains(out.String(), "only its firmware") {
		t.Errorf("want verified evidence, and the reason why it has no constraint, got:\n%s", &out)
	}
}

// On TDX, the printed entry has an RTMR0 that is labelled as reported by the machine.
func TestRTMR0IsLabelled(t *testing.T) {
	t.Parallel()
	world := filepath.Join(t.TempDir(), "world.json")
	if _, err := sim.CreateWorld(world); err != nil {
		t.Fatal(err)
	}
	for flags, want := range map[string]struct{ reported bool }{
		"--kind tdx":               {reported: true},
		"--kind tdx --rtmr0":       {reported: true},
		"--kind azure-tdx --rtmr0": {},
		"--kind sgx --rtmr0":       {},
	} {
		var out bytes.Buffer
		s := &cli.Streams{Out: &out, Err: &out}
		code := cli.Run(t.Context(), Command(s), s, append(strings.Fields(flags), "--sim", world, "--machine", "m", "--image", "app"))
		text := out.String()
		if code != cli.ExitDone {
			t.Errorf("%s: exit code %d\n%s", flags, code, text)
		}
		if strings.Contains(text, "rtmr0: ") != want.reported || strings.Contains(text, reportedRTMR0) != want.reported {
			t.Errorf("%s: wrong entry or label:\n%s", flags, text)
		}
	}
}

func TestHereFailsOnAMachineThatNoPolicyAccepts(t *testing.T) {
	t.Parallel()
	world := sim.NewWorld([32]byte{'h'}, nil)
	for status, wantVerified := range map[attest.Status]bool{
		attest.StatusNotSupported: false,
		attest.StatusRevoked:      false,
		attest.StatusOutOfDate:    true, // a policy can accept it
	} {
		machine, err := world.Machine(string(status), sim.WithTCB(status))
		if err != nil {
			t.Fatal(err)
		}
		tee, err := machine.Launch(sim.Image{Kind: enclave.TDX, Name: "app"})
		if err != nil {
			t.Fatal(err)
		}
		quote, err := tee.Quote(t.Context(), [64]byte{})
		if err != nil {
			t.Fatal(err)
		}

		var v findings
		const kernelHashes = false
		report := &platform.Report{Kind: "tdx", Title: "Intel TDX guest", Quote: quote}
		v.evaluateEvidence(t.Context(), report, trustSources{world.Root(), world.Collateral, world.Now}, kernelHashes)
		if v.TCB != status {
			t.Fatalf("the status is %q, want %s: %s", v.TCB, status, v.Problem)
		}
		if v.Verified != wantVerified { // this decides the exit code
			t.Errorf("%s: verified = %t, want %t", status, v.Verified, wantVerified)
		}
		if !wantVerified && !strings.Contains(v.Problem, "update the BIOS") {
			t.Errorf("%s: the problem is %q, want the advice to update the BIOS", status, v.Problem)
		}
	}
}

// filesKernel has only some files.
type filesKernel struct {
	tsm.Kernel
	files map[string]string
}

func (k filesKernel) Read(path string, _ int) ([]byte, error) {
	text, exists := k.files[path]
	if !exists {
		return nil, fs.ErrNotExist
	}
	return []byte(text), nil
}

func TestOnlyVerityAndMemoryAreMeasuredRoots(t *testing.T) {
	t.Parallel()
	const initial = "1 1 0:2 / / rw - rootfs rootfs rw\n"
	for mounts, want := range map[string]bool{
		"":      false,
		initial: true,
		initial + "30 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n31 30 0:9 / /run rw - tmpfs tmpfs rw\n": false,
		"30 1 254:0 / / ro - erofs /dev/mapper/root ro\n":                                                true,
		"30 1 254:1 / / rw - ext4 /dev/mapper/luks rw\n":                                                 false,
	} {
		kernel := filesKernel{files: map[string]string{
			"/proc/self/mountinfo":         mounts,
			"/sys/dev/block/254:0/dm/uuid": "CRYPT-VERITY-0123-root\n",
			"/sys/dev/block/254:1/dm/uuid": "CRYPT-LUKS2-0123-luks\n",
		}}
		if got := hasMeasuredRoot(kernel); got != want {
			t.Errorf("%q: measured = %t, want %t", mounts, got, want)
		}
	}
}
