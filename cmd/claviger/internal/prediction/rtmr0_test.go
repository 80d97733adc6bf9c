package prediction

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/testing/firmwaretest"
)

// The command prints the registers, but no constraint, where strangers could satisfy that constraint with their own code.
func TestMeasureGivesNoConstraintForUnsafeBoots(t *testing.T) {
	t.Parallel()
	firmware := writeTempFile(t, string(firmwaretest.Image(true)))
	args := []string{recordedFile("boot/app.efi"), "--kind", "tdx", "--firmware", firmware, "--json"}
	if v, _, _, _ := runMeasure(t, args...); v.Constraint != "" || v.Policy != "" || len(v.Registers) == 0 || !strings.Contains(v.Unnamed, "lacks RTMR0") {
		t.Errorf("without RTMR0: got %+v, want only the registers and the reason", v)
	}

	if err := (&Flags{kind: snp, firmware: firmware}).checkYieldsConstraint(); !errors.Is(err, errOwnImageOnEPYC) {
		t.Errorf("a guest on EPYC: got %v", err)
	}

	for section, text := range map[string]string{".osrel": "ID=claviger\n", ".cmdline": "x-systemd.requires=claviger-disk@data.service"} {
		supplied := writeTempFile(t, string(firmwaretest.Program(firmwaretest.Section{Name: section, Data: []byte(text)})))
		if _, _, stderr, code := runMeasure(t, supplied, "--kind", "snp", "--firmware", firmware); code == cli.ExitDone || !strings.Contains(stderr, "ACPI") {
			t.Errorf("a supplied image with %q on EPYC: exit code %d: %s", text, code, stderr)
		}
	}
}

// The host of an old EDK2 can start its own program, which imitates a boot with -kernel.
func TestOldFirmwareGivesNoConstraintForAKernelBoot(t *testing.T) {
	t.Parallel()
	machine := []string{"--kind", "tdx", "--firmware", writeTempFile(t, string(firmwaretest.Image(true))), "--old-firmware"}
	given := []string{"--rtmr0", strings.Repeat("ab", 48)}
	fromLog := []string{"--machine-log", recordedFile("qemu-tdx.bin"), "--machine-memory", "8192"}
	for _, source := range [][]string{given, fromLog} {
		flags := slices.Concat(machine, source)
		v, _, stderr, code := runMeasure(t, append([]string{"--json", recordedFile("boot/app.efi")}, flags...)...)
		if code != cli.ExitDone || len(v.Registers) != 4 {
			t.Errorf("%s: exit code %d and %d registers, want 0 and four to compare with a machine: %s", source[0], code, len(v.Registers), stderr)
		}
		if v.Constraint != "" || v.Policy != "" {
			t.Errorf("%s: got the constraint %q, want none", source[0], v.Constraint)
		}
		if !strings.Contains(v.Unnamed, "2025.11") {
			t.Errorf("%s: the reason %q does not name the needed version", source[0], v.Unnamed)
		}
		if _, err := NewPlan(&cli.Streams{}, flags, ".", "claviger.raw"); err == nil || !strings.Contains(err.Error(), "2025.11") {
			t.Errorf("plan with %s: got %v, want a refusal before the build", source[0], err)
		}
	}

	// Google's firmware measures as the old EDK2 does, and users cannot choose another.
	onGoogle := slices.Concat(machine, given, []string{"--disk", "claviger.raw"})
	if _, err := NewPlan(&cli.Streams{}, onGoogle, ".", "claviger.raw"); err != nil {
		t.Errorf("plan for Google Cloud: %v", err)
	}
}

func TestSourceOfRTMR0IsNamed(t *testing.T) {
	t.Parallel()
	value := strings.Repeat("ab", 48)
	args := []string{"--json", recordedFile("boot/app.efi"), "--kind", "tdx", "--firmware", writeTempFile(t, string(firmwaretest.Image(true)))}
	for _, typed := range []string{value, "RTMR0:" + value, " 0x" + strings.ToUpper(value) + "\r\n"} {
		v, _, stderr, _ := runMeasure(t, append(args, "--rtmr0", typed)...)
		if !strings.Contains(v.Policy, "rtmr0: "+value) || v.RTMR0Source != givenRTMR0Source {
			t.Errorf("--rtmr0 %q: want that value in the entry, marked as given, and no weakness; got: %s %+v", typed, stderr, v)
		}
	}
	fromLog := []string{"--machine-log", recordedFile("qemu-tdx.bin"), "--machine-memory", "8192", "--old-firmware"}
	if v, _, stderr, _ := runMeasure(t, append(args, fromLog...)...); v.RTMR0Source != loggedRTMR0Source {
		t.Errorf("--machine-log: want RTMR0 marked as coming from a log, and no weakness; got: %s %+v", stderr, v)
	}
	for want, flags := range map[string][]string{
		"96 hex digits": {"--rtmr0", value[2:]},
		"give either":   append(fromLog, "--rtmr0", value),
	} {
		if _, _, stderr, code := runMeasure(t, append(args, flags...)...); code != cli.ExitUsage || !strings.Contains(stderr, want) {
			t.Errorf("want %q, got exit code %d: %s", want, code, stderr)
		}
	}
}

func TestMachineLogOfAnotherKindOfBootIsRefused(t *testing.T) {
	t.Parallel()
	machine := []string{"--kind", "tdx", "--firmware", writeTempFile(t, string(firmwaretest.Image(true))), "--machine-memory", "4096"}
	fromDisk := slices.Concat(machine, []string{"--machine-log", recordedFile("cos-113-tdx.bin")})
	direct := slices.Concat(machine, []string{"--machine-log", recordedFile("qemu-tdx.bin")})
	withDisk := []string{"--disk", "claviger.raw"}
	for want, flags := range map[string][]string{
		"is the log of a boot from a disk":         fromDisk,
		"is the log of a boot with QEMU's -kernel": slices.Concat(direct, withDisk),
	} {
		_, _, stderr, _ := runMeasure(t, append([]string{recordedFile("boot/app.efi")}, flags...)...)
		if !strings.Contains(stderr, want) {
			t.Errorf("measure %q: got %q, want %q", flags, stderr, want)
		}
		_, err := NewPlan(&cli.Streams{}, flags, ".", "claviger.raw")
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("plan for %q: got %v, want %q before the build", flags, err, want)
		}
	}
	if _, err := NewPlan(&cli.Streams{}, direct, ".", "claviger.raw"); err != nil {
		t.Errorf("plan for %q, whose log fits: %v", direct, err)
	}
	if _, err := NewPlan(&cli.Streams{}, slices.Concat(fromDisk, withDisk), ".", "claviger.raw"); !errors.Is(err, errDiskOnQEMU) {
		t.Errorf("plan for a guest that QEMU boots from a disk: got %v, want a refusal", err)
	}
}

func writeTempFile(t *testing.T, content string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}
