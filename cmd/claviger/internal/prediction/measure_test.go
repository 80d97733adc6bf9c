package prediction

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/firmwaretest"
	"github.com/claviger/claviger/policy"
)

// recordedFile returns the path of a file in the test data of package internal/measure.
func recordedFile(name string) string {
	return filepath.Join("..", "..", "..", "..", "internal", "measure", "testdata", name)
}

// measureCommand returns 'claviger measure' without its help texts.
func measureCommand(s *cli.Streams) *cobra.Command {
	var f Flags
	cmd := &cobra.Command{
		Use: "measure", Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return f.Run(s, cmd, args) },
	}
	f.Register(cmd)
	return cmd
}

// runMeasure runs 'claviger measure'. It returns the decoded JSON output or the text output, standard error, and the exit code.
func runMeasure(t *testing.T, args ...string) (v view, text, stderr string, code int) {
	t.Helper()
	var out, errs bytes.Buffer
	s := &cli.Streams{Out: &out, Err: &errs}
	code = cli.Run(t.Context(), measureCommand(s), s, args)
	if out.Len() > 0 && out.Bytes()[0] == '{' {
		if err := json.NewDecoder(&out).Decode(&v); err != nil {
			t.Fatal(err)
		}
	}
	return v, out.String(), errs.String(), code
}

// The command replays an event log, and names the register and the event that differ from a constraint or from a known good log.
func TestLogs(t *testing.T) {
	t.Parallel()
	log := recordedFile("cos-113-tdx.bin")
	v, _, _, code := runMeasure(t, "--json", "--log", log)
	if code != cli.ExitDone || len(v.Registers) != 3 || v.Registers[1].Name != "RTMR1" {
		t.Fatalf("replay the log: exit code %d, %+v; want RTMR0 to RTMR2", code, v)
	}
	rtmr1, rtmr2 := v.Registers[1].Value, v.Registers[2].Value

	constraint := func(rtmr1, rtmr2 string) string {
		return "TD:" + strings.Repeat("ab", 48) + " RTMR1:" + rtmr1 + " RTMR2:" + rtmr2
	}
	if v, _, stderr, code := runMeasure(t, "--json", "--log", log, "--constraint", constraint(rtmr1, rtmr2)); code != cli.ExitDone {
		t.Errorf("compare with a matching constraint: exit code %d, want 0: %s, %+v", code, stderr, v)
	}
	v, _, stderr, code := runMeasure(t, "--json", "--log", log, "--constraint", constraint(rtmr1, strings.Repeat("cd", 48)))
	if code != cli.ExitFailed || v.Registers[1].Expected != "" || v.Registers[2].Expected != strings.Repeat("cd", 48) || !strings.Contains(stderr, "RTMR2") {
		t.Errorf("compare with another RTMR2: exit code %d, want 1 and a mismatch of only RTMR2: %s, %+v", code, stderr, v)
	}

	// Cut off the log's last event, which extends RTMR1. The numbers below are the sizes of the fields before the event's text.
	raw, err := os.ReadFile(log)
	if err != nil {
		t.Fatal(err)
	}
	last := bytes.LastIndex(raw, []byte("Exit Boot Services Returned with Success")) - 4 - 48 - 2 - 4 - 4 - 4
	short := filepath.Join(t.TempDir(), "short")
	if err := os.WriteFile(short, raw[:last], 0o600); err != nil {
		t.Fatal(err)
	}
	v, _, _, code = runMeasure(t, "--json", "--log", log, "--good-log", short)
	if r := v.Registers[1]; code != cli.ExitFailed || r.Event == nil || r.Event.Subject != "Exit Boot Services Returned with Success" || v.Registers[2].Expected != "" {
		t.Errorf("compare with a shorter log: exit code %d, want 1 and the extra event in RTMR1: %+v", code, v)
	}
	if _, text, _, _ := runMeasure(t, "--log", short, "--good-log", log, "--events"); !strings.Contains(text, "missing") || !strings.Contains(text, "grub_cmd: set default=2") {
		t.Errorf("compare with a longer log: want a missing event and the list of events, got:\n%s", text)
	}
}

// The command predicts the measurements of SEV-SNP and TDX from firmware and kernel files.
func TestFiles(t *testing.T) {
	t.Parallel()
	kernel, firmware := recordedFile("boot/app.efi"), filepath.Join(t.TempDir(), "OVMF.fd")
	if err := os.WriteFile(firmware, firmwaretest.Image(true), 0o600); err != nil {
		t.Fatal(err)
	}
	v, _, stderr, code := runMeasure(t, "--json", kernel, "--kind", "snp", "--firmware", firmware, "--cmdline", "quiet", "--vcpus", "2")
	if c, err := policy.ParseConstraint(v.Constraint); code != cli.ExitDone || err != nil || !strings.Contains(c.String(), "KERNEL_HASHES") || !strings.Contains(v.Policy, "kernel_hashes: true") {
		t.Errorf("SEV-SNP: exit code %d, want 0 and an entry with kernel hashes: %s, %+v, %v", code, stderr, v, err)
	}
	if v.Warning != hashesWarning {
		t.Errorf("SEV-SNP: warning = %q, want %q", v.Warning, hashesWarning)
	}
	// Without a kernel the measurement covers firmware alone, and makes no constraint.
	if v, _, _, code := runMeasure(t, "--json", "--kind", "snp", "--firmware", firmware); code != cli.ExitDone || v.Constraint != "" || v.Unnamed == "" || len(v.Registers) != 1 {
		t.Errorf("firmware alone: exit code %d, want 0, one register, and an explanation instead of a constraint: %+v", code, v)
	}
	v, _, stderr, code = runMeasure(t, "--json", kernel, "--kind", "tdx", "--firmware", firmware, "--cmdline", "quiet", "--rtmr0", strings.Repeat("ab", 48))
	if code != cli.ExitDone || len(v.Registers) != 4 || !strings.HasPrefix(v.Constraint, "TD:"+v.Registers[0].Value) || !strings.Contains(v.Policy, v.Registers[3].Value) {
		t.Errorf("TDX: exit code %d, want 0 and an entry with four registers: %s, %+v", code, stderr, v)
	}
	if !strings.Contains(v.Warning, "EDK2 2025.11") {
		t.Errorf("TDX without a disk: warning = %q, want the needed version of the firmware", v.Warning)
	}
	if !strings.Contains(stderr, "EDK2 2025.11") {
		t.Errorf("standard error = %q, want the warning, because the guides send the JSON to a file", stderr)
	}
}

func TestWrongUsage(t *testing.T) {
	t.Parallel()
	log, kernel := recordedFile("cos-113-tdx.bin"), recordedFile("boot/app.efi")
	for _, args := range [][]string{
		{}, {kernel}, {kernel, "--kind", "sgx"}, {"--good-log", log}, {kernel, "--log", log, "--good-log", log}, {kernel, "--kind", "azure"},
		{"--log", log, "--constraint", "C:" + strings.Repeat("ab", 32)}, {kernel, "--kind", "snp"}, {"--log", log, "--constraint", "x", "--evidence", "y"},
	} {
		if _, text, stderr, code := runMeasure(t, args...); code != cli.ExitUsage || text != "" || stderr == "" {
			t.Errorf("measure %q: exit code %d, stdout %q, stderr %q; want only a usage error", args, code, text, stderr)
		}
	}
}

// The command predicts a boot through GRUB. This grub.cfg has a condition that depends on the firmware, so --known must give its
// result.
func TestGRUB(t *testing.T) {
	t.Parallel()
	system, own := t.TempDir(), t.TempDir()
	for name, data := range map[string]string{
		filepath.Join(own, "EFI/BOOT/BOOTX64.EFI"): string(firmwaretest.GRUB("/EFI/debian", false, "normal", "tpm")),
		filepath.Join(own, "EFI/debian/grub.cfg"):  "search.fs_uuid 1234 root\nconfigfile /grub.cfg\n",
		filepath.Join(system, "grub.cfg"):          "if fwsetup --is-supported; then echo yes; fi\nmenuentry x { linux /vmlinuz quiet; }\n",
		filepath.Join(system, "vmlinuz"):           "kernel",
		filepath.Join(own, "disk"):                 string(make([]byte, 512)) + "EFI PART" + string(make([]byte, 64)) + "\x02" + string(make([]byte, 7)) + "\x80\x00\x00\x00\x80" + string(make([]byte, 40000)),
	} {
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(data), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	args := []string{"--json", "--kind", "azure", "--events", "--disk", filepath.Join(own, "disk"), "--partition", "hd0,gpt1=" + own, "--partition", "hd0,gpt2=" + system}
	if _, text, stderr, code := runMeasure(t, args...); code != cli.ExitFailed || text != "" || !strings.Contains(stderr, "grub.cfg, line 1") || !strings.Contains(stderr, "--known") {
		t.Errorf("without --known: exit code %d, stdout %q, stderr %q; want a failure that names the line and the flag", code, text, stderr)
	}
	v, _, stderr, code := runMeasure(t, append(args, "--known", "fwsetup --is-supported=0")...)
	var names []string
	for _, r := range v.Registers {
		names = append(names, r.Name)
	}
	if code != cli.ExitDone {
		t.Fatalf("with --known: exit code %d, want 0: %s", code, stderr)
	}
	if want := "PCR4 PCR5 PCR8 PCR9 PCR11 PCR12"; strings.Join(names, " ") != want {
		t.Fatalf("registers = %q, want %s", names, want)
	}
	if pcr8 := v.Registers[2]; len(pcr8.Events) != 8 || !strings.Contains(v.Unnamed, "PCR8:"+pcr8.Value) {
		t.Errorf("PCR8 = %+v, want 8 events, and its value in %q", pcr8, v.Unnamed)
	}
	if len(v.Unchecked) != 1 {
		t.Errorf("unchecked assumptions = %q, want one", v.Unchecked)
	}
	if _, text, stderr, _ := runMeasure(t, append(args[1:], "--known", "fwsetup --is-supported=0", "--kind", "tdx")...); !strings.Contains(text, diskWarning) {
		t.Errorf("TDX from a disk has no warning: %s%s", text, stderr)
	}
	// The constraint never allows Milan. If the evidence comes from a Milan processor, a note says so.
	const want = " AMDCPU:genoa AMDCPU:turin SEC:"
	for _, milan := range []bool{true, false} {
		evidence := simulatedEvidence(t, enclave.AzureSNP, milan)
		v, _, stderr, code := runMeasure(t, append(args, "--known", "fwsetup --is-supported=0", "--evidence", evidence)...)
		if code != cli.ExitDone || !strings.Contains(v.Constraint, want) || strings.Contains(v.Processor, "forge") != milan {
			t.Errorf("Milan %t: exit code %d, %s, %+v; want %q and a note on forged reports", milan, code, stderr, v, want)
		}
	}
	for _, wrong := range [][]string{{"--known", "x"}, {"--partition", "x"}, {"--partition", "hd0,gpt3=/none/none"}} {
		if _, _, stderr, code := runMeasure(t, append(args, wrong...)...); code != cli.ExitUsage {
			t.Errorf("with %q: exit code %d, want a usage error: %s", wrong, code, stderr)
		}
	}
}

// simulatedEvidence returns a file with evidence of a VM.
func simulatedEvidence(t *testing.T, kind enclave.Kind, milan bool) string {
	t.Helper()
	machine, err := sim.NewWorld([32]byte{1}, nil).Machine("m", func(c *simpki.PlatformConfig) { c.Milan = milan })
	if err != nil {
		t.Fatal(err)
	}
	tee, err := machine.Launch(sim.Image{Kind: kind, Name: "app"})
	if err != nil {
		t.Fatal(err)
	}
	raw, err := tee.Quote(t.Context(), [64]byte{})
	if err != nil {
		t.Fatal(err)
	}
	name := filepath.Join(t.TempDir(), "quote.bin")
	if err := os.WriteFile(name, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	return name
}

// The command predicts RTMR0 from a machine's event log. With --acpi, it computes three events from files instead of copying them.
func TestRTMR0(t *testing.T) {
	t.Parallel()
	recorded, err := os.ReadFile(recordedFile("qemu-tdx.bin"))
	if err != nil {
		t.Fatal(err)
	}
	log := writeTempFile(t, string(firmwaretest.LogOfNewerFirmware(recorded)))
	firmware := filepath.Join(t.TempDir(), "OVMF.fd")
	if err := os.WriteFile(firmware, firmwaretest.Image(true), 0o600); err != nil {
		t.Fatal(err)
	}
	args := []string{"--json", recordedFile("boot/app.efi"), "--kind", "tdx", "--firmware", firmware, "--machine-log", log}
	v, _, stderr, code := runMeasure(t, append(args, "--machine-memory", "8192")...)
	if code != cli.ExitDone || len(v.Registers) != 4 {
		t.Fatalf("with --machine-log: exit code %d, want 0 and four registers: %s, %+v", code, stderr, v)
	}
	if v.Registers[1].Name != "RTMR0" || !strings.Contains(v.Constraint, "RTMR0:"+v.Registers[1].Value) {
		t.Errorf("second register = %+v, want the RTMR0 of %s", v.Registers[1], v.Constraint)
	}
	if len(v.Taken) != 11 || v.Unchecked != nil {
		t.Errorf("%d events are copied from the log, and %q is unchecked; want 11 and nothing", len(v.Taken), v.Unchecked)
	}
	etc := t.TempDir()
	for _, name := range []string{"table-loader/raw", "acpi/rsdp/raw", "acpi/tables/raw"} {
		if err := os.MkdirAll(filepath.Dir(filepath.Join(etc, name)), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(etc, name), []byte(name), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	other, _, stderr, code := runMeasure(t, append(args, "--machine-memory", "8192", "--acpi", etc)...)
	if code != cli.ExitDone || len(other.Taken) != 8 || len(other.Unchecked) != 1 || other.Registers[1].Value == v.Registers[1].Value {
		t.Errorf("with --acpi: exit code %d, want 0, 8 copied events, one unchecked assumption and another RTMR0: %s, %+v", code, stderr, other)
	}
	if _, _, stderr, code := runMeasure(t, args...); code != cli.ExitUsage || !strings.Contains(stderr, "--machine-memory") {
		t.Errorf("without --machine-memory: exit code %d, want a usage error that names the flag: %s", code, stderr)
	}
}

// A flag that has no effect is refused. Otherwise the user would assume that the measurement includes it.
func TestFlagsWithoutEffect(t *testing.T) {
	t.Parallel()
	firmware, log, kernel := filepath.Join(t.TempDir(), "OVMF.fd"), recordedFile("qemu-tdx.bin"), recordedFile("boot/app.efi")
	if err := os.WriteFile(firmware, firmwaretest.Image(true), 0o600); err != nil {
		t.Fatal(err)
	}
	partition := "hd0,gpt1=" + t.TempDir()
	for _, args := range [][]string{
		{"--kind", "snp", "--firmware", firmware, "--partition", partition},
		{"--kind", "snp", "--firmware", firmware, "--machine-log", log},
		{"--kind", "tdx", "--firmware", firmware, kernel, "--machine-memory", "8192"},
		{"--kind", "tdx", "--firmware", firmware, kernel, "--known", "a=0"},
		{"--kind", "tdx", "--log", log, "--firmware", firmware, "--machine-log", log, "--machine-memory", "8192"},
		{"--kind", "tdx", "--disk", log, "--partition", partition, "--cmdline", "quiet"},
		{"--kind", "tdx", "--disk", log, "--partition", partition, "--initrd", kernel},
		{"--kind", "tdx", "--disk", log, "--partition", partition, "--partition", partition},
	} {
		if _, text, stderr, code := runMeasure(t, args...); code != cli.ExitUsage || text != "" {
			t.Errorf("measure %q: exit code %d, stdout %q, stderr %q; want only a usage error", args, code, text, stderr)
		}
	}
}

func TestFlagsOfOtherModes(t *testing.T) {
	t.Parallel()
	log, kernel := "--log="+recordedFile("qemu-tdx.bin"), recordedFile("boot/app.efi")
	for mode, flags := range map[string]string{
		log:                                 "--cmdline=x --initrd=x --firmware=x --disk=x --secure-boot --old-host --old-firmware --memory=1 --vcpus=2 --phase=ready --kind=azure --kind=sgx",
		log + " " + kernel:                  "--firmware=x --features=1 --kind=snp",
		"--kind=snp --firmware=x":           "--cmdline=x --initrd=x --events",
		"--kind=snp --firmware=x " + kernel: "--disk=x --secure-boot --memory=1 --old-host --old-firmware --phase=none --firmware=y",
		"--kind=snp --firmware=x --hypervisor=gce": "--cpu=EPYC-Genoa",
		"--kind=tdx " + kernel:                     "--vcpus=2 --cpu=EPYC --hypervisor=gce --old-host --phase=ready",
		"--kind=azure --disk=x " + kernel:          "--firmware=x --old-firmware --phase=redy",
	} {
		for flag := range strings.FieldsSeq(flags) {
			name, _, _ := strings.Cut(flag, "=")
			if _, text, stderr, code := runMeasure(t, append(strings.Fields(mode), flag)...); code != cli.ExitUsage || text != "" || !strings.Contains(stderr, name) {
				t.Errorf("measure %s %s: exit code %d, want a usage error that names the last flag: %s", mode, flag, code, stderr)
			}
		}
	}
}

// If the log matches the constraint but not the given image, the command still fails.
func TestMatchingConstraintDoesNotHideADifferentImage(t *testing.T) {
	t.Parallel()
	log := recordedFile("qemu-tdx.bin")
	v, _, _, _ := runMeasure(t, "--json", "--log", log)
	constraint := "TD:" + strings.Repeat("ab", 48) + " RTMR1:" + v.Registers[1].Value + " RTMR2:" + v.Registers[2].Value
	if _, _, stderr, code := runMeasure(t, recordedFile("boot/app.efi"), "--log", log, "--constraint", constraint); code != cli.ExitFailed || !strings.Contains(stderr, "RTMR1") {
		t.Errorf("exit code %d, want 1 and a mismatch of RTMR1: %s", code, stderr)
	}
}

// writeSparseFile creates a sparse file of the given size that begins with start.
func writeSparseFile(t *testing.T, start string, size int64) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	if err := errors.Join(os.WriteFile(name, []byte(start), 0o600), os.Truncate(name, size)); err != nil {
		t.Fatal(err)
	}
	return name
}

func TestWrongFilesAreNamed(t *testing.T) {
	t.Parallel()
	kernel, raw := recordedFile("boot/app.efi"), writeSparseFile(t, string(make([]byte, 512))+"EFI PART", 4<<30)
	for want, args := range map[string][]string{
		"qcow2":          {kernel, "--kind=azure", "--disk", writeSparseFile(t, "QFI\xfb", 4096)},
		"VHD":            {kernel, "--kind=tdx", "--disk", writeSparseFile(t, "conectix", 4096)},
		"gzip":           {kernel, "--kind=tdx", "--disk", writeSparseFile(t, "\x1f\x8b\x08", 4096)},
		"VMDK":           {"--kind=azure", "--partition=hd0,gpt1=" + t.TempDir(), "--disk", writeSparseFile(t, "KDMV", 4096)},
		"raw disk image": {raw, "--kind=tdx"},
		"ELF":            {writeSparseFile(t, "\x7fELF", 4096), "--kind=tdx"},
		"for EFI":        {"--kind=snp", "--firmware", kernel},
		"data/CCEL":      {"--log", writeSparseFile(t, "CCEL", 56)},
		"table of a TPM": {"--log", writeSparseFile(t, "TPM2", 76)},
		"IMA":            {"--log", writeSparseFile(t, "\x0a"+string(make([]byte, 23))+"\x06\x00\x00\x00ima-ng", 200)},
		"it is empty":    {"--log", writeSparseFile(t, "", 0)},
		"writes no log":  {"--log", writeSparseFile(t, "", 65536)},
		"with an event":  {"--log", writeSparseFile(t, "\x80\x01\x02", 4096)},
		"a certificate":  {"--log", writeSparseFile(t, "-----BEGIN CERTIFICATE-----", 27)},
		"file is empty":  {"--kind=snp", "--firmware", writeSparseFile(t, "", 0)},
	} {
		if _, _, stderr, code := runMeasure(t, args...); code == cli.ExitDone || !strings.Contains(stderr, want) || strings.Contains(stderr, "TPM 1.2") {
			t.Errorf("want a failure with %q and no mention of TPM 1.2, got exit code %d: %s", want, code, stderr)
		}
	}
}

// The test is not parallel, because it counts what the process allocates.
func TestImageThroughAPipeTakesNoMemory(t *testing.T) {
	const size = 24 << 20
	app, err := os.ReadFile(recordedFile("boot/app.efi"))
	if err != nil {
		t.Fatal(err)
	}
	name := writeSparseFile(t, string(app), size)
	_, want, stderr, code := runMeasure(t, name, "--kind=tdx")
	if code != cli.ExitDone {
		t.Fatalf("measure the file: exit code %d, want 0: %s", code, stderr)
	}
	in, err := os.Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	var out bytes.Buffer
	var before, after runtime.MemStats
	s := &cli.Streams{In: in, Out: &out, Err: &out}
	runtime.ReadMemStats(&before)
	code = cli.Run(t.Context(), measureCommand(s), s, []string{"-", "--kind=tdx"})
	runtime.ReadMemStats(&after)
	if used := after.TotalAlloc - before.TotalAlloc; code != cli.ExitDone || used > size/4 || out.String() != want {
		t.Errorf("measure standard input: allocated %d bytes, exit code %d, output %q; want %q and at most %d bytes", used, code, &out, want, size/4)
	}
}

func TestLargeInputsAreNotLoadedIntoMemory(t *testing.T) {
	const size = 24 << 20
	kernel, large, huge := recordedFile("boot/app.efi"), writeSparseFile(t, "", size), writeSparseFile(t, "", 2<<30)
	image := firmwaretest.Image(true)
	firmware := "--firmware=" + writeSparseFile(t, string(image), int64(len(image)))
	for _, c := range []struct {
		args []string
		code int
		most uint64
	}{
		{[]string{kernel, "--kind=snp", firmware, "--initrd", large}, cli.ExitDone, size / 4},
		{[]string{kernel, "--kind=tdx", "--initrd", large}, cli.ExitDone, size / 4},
		{[]string{large, "--kind=snp", firmware}, cli.ExitDone, size / 4},
		{[]string{huge, "--kind=snp", firmware}, cli.ExitFailed, size / 4},
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, _, stderr, code := runMeasure(t, c.args...)
		runtime.ReadMemStats(&after)
		if used := after.TotalAlloc - before.TotalAlloc; code != c.code || used > c.most {
			t.Errorf("measure %q: allocated %d bytes, exit code %d, %s; want at most %d bytes and exit code %d", c.args, used, code, stderr, c.most, c.code)
		}
	}
}

// Without UEFI variables, systemd does not learn that the stub has measured the image, and so measures no phases.
func TestDefaultPhaseFollowsTheCommandLine(t *testing.T) {
	t.Parallel()
	kernel, err := os.ReadFile(recordedFile("boot/app.efi"))
	if err != nil {
		t.Fatal(err)
	}
	table := "EFI PART" + strings.Repeat("\x00", 64) + "\x02\x00\x00\x00\x00\x00\x00\x00\x80\x00\x00\x00\x80\x00\x00\x00"
	disk := writeSparseFile(t, strings.Repeat("\x00", 512)+table, 1<<20)
	for cmdline, phase := range map[string]string{"quiet": "ready", "efi=noruntime quiet": "none"} {
		image := filepath.Join(t.TempDir(), "image.efi")
		if err := os.WriteFile(image, firmwaretest.Program(
			firmwaretest.Section{Name: ".sdmagic", Data: []byte("#### LoaderInfo: systemd-stub 257 ####")},
			firmwaretest.Section{Name: ".cmdline", Data: []byte(cmdline)}, firmwaretest.Section{Name: ".linux", Data: kernel},
		), 0o600); err != nil {
			t.Fatal(err)
		}
		measured := func(flags ...string) string {
			_, text, stderr, code := runMeasure(t, append(flags, image, "--kind=azure", "--disk", disk)...)
			if code != cli.ExitDone {
				t.Fatalf("measure with %q: exit code %d, want 0: %s", flags, code, stderr)
			}
			return text
		}
		if measured() != measured("--phase", phase) || measured("--phase=ready") == measured("--phase=none") {
			t.Errorf("the default for %q is not %s, or --phase has no effect", cmdline, phase)
		}
	}
}
