package prediction

import (
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/testing/firmwaretest"
)

const (
	kataVerityRoot   = `dm-mod.create="dm-verity,,,ro,0 8192 verity 1 /dev/vda1 /dev/vda2 4096 4096 1024 0 sha256 1111 2222" root=/dev/dm-0`
	kataAgentOptions = " rootfstype=ext4 systemd.unit=kata-containers.target agent.guest_components_rest_api=all"
)

// measureExamplePod returns the answer for the example pod, and what the command printed to standard error.
func measureExamplePod(t *testing.T, flags ...string) (view, string) {
	t.Helper()
	firmware := writeTempFile(t, string(firmwaretest.Image(true)))
	args := []string{"--json", recordedFile("boot/app.efi"), "--firmware", firmware, "--init-data", "../../../../deploy/kubernetes/pod.yaml"}
	v, _, notices, code := runMeasure(t, append(args, flags...)...)
	if code != cli.ExitDone || v.Constraint == "" {
		t.Fatalf("%q: exit code %d, no constraint: %s", flags, code, notices)
	}
	return v, notices
}

// Some kernel command lines let the host run its own code under the pod's measurement, and Kata's runtime produces each of them after
// a change of one setting. The command must warn about these, and not about the safe ones.
func TestPodEntryForAnOpenKataGuestIsNotSilent(t *testing.T) {
	t.Parallel()
	const closed = kataVerityRoot + kataAgentOptions
	for _, c := range []struct {
		cmdline, warning string
		flags            []string
	}{
		{cmdline: closed},
		{cmdline: closed + " agent.debug_console_vport=1026 agent.guest_components_procs=api-server-rest"},
		{cmdline: closed + " kata.extension.coco.verity_params=root_hash=1111"},
		{cmdline: "root=/dev/ram0" + kataAgentOptions, flags: []string{"--initrd", recordedFile("boot/initrd.gz")}},
		{cmdline: closed + " agent.debug_console agent.debug_console_vport=1026", warning: "root shell"},
		{cmdline: closed + " agent.guest_components_procs=none", warning: "nothing compares the init data"},
		{cmdline: closed + " kata.extension.coco.verity_params", warning: "extension image"},
		{cmdline: "root=/dev/vda1" + kataAgentOptions, warning: "root file system"},
		{cmdline: closed + " root=/dev/vda1", warning: "root file system"},
		{cmdline: `dm-mod.create="root,,,ro,0 8192 linear /dev/vda1 0" root=/dev/dm-0`, warning: "root file system"},
	} {
		flags := []string{"--kind", "tdx", "--rtmr0", strings.Repeat("ab", 48), "--cmdline", c.cmdline}
		v, notices := measureExamplePod(t, slices.Concat(flags, c.flags)...)
		if (len(v.Weak) > 0) != (c.warning != "") || !strings.Contains(notices, c.warning) {
			t.Errorf("%s: want the warning %q, got %q and %s", c.cmdline, c.warning, v.Weak, notices)
		}
	}
}

// Both of Kata's runtimes start every SEV-SNP guest with -cpu EPYC-v4, and the model is part of the launch measurement.
func TestPodEntryOnSNPAssumesKatasCPUModel(t *testing.T) {
	t.Parallel()
	constraintWith := func(flags ...string) string {
		v, _ := measureExamplePod(t, append(flags, "--kind", "snp", "--cmdline", kataVerityRoot+kataAgentOptions)...)
		return v.Constraint
	}
	byDefault := constraintWith()
	if want := constraintWith("--cpu", "EPYC-v4"); byDefault != want {
		t.Errorf("without --cpu, the entry matches no Kata guest:\n got %s\nwant %s", byDefault, want)
	}
	if constraintWith("--cpu", "EPYC-Milan") == byDefault {
		t.Error("--cpu has no effect")
	}
}
