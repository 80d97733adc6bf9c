package measure

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/claviger/claviger/attest/measure"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// check refuses flags that would change nothing. Their user would take the answer for one that has them.
func (f *flags) check(cmd *cobra.Command, image string) (err error) {
	switch {
	case f.kind == "nitro":
		return cli.Usagef("--kind nitro: this command does not measure Nitro Enclaves; 'nitro-cli describe-eif --eif-path FILE' prints their measurements. For an EC2 instance, use nitro-tpm")
	case !slices.Contains([]string{"", tdx, snp, azure, nitro}, f.kind):
		return cli.Usagef("--kind %s: use tdx, snp, azure or nitro-tpm", f.kind)
	case f.phase != "none" && !slices.Contains(measure.Phases(), f.phase):
		return cli.Usagef("--phase %s: use %s or none", f.phase, strings.Join(measure.Phases(), ", "))
	case f.files(image) && f.goodLog != "":
		return cli.Usagef("give either an image or --good-log")
	case image != "" && f.partitions != nil:
		return cli.Usagef("give either an image or --partition")
	case f.givenRTMR0 != "" && f.machineLog != "":
		return cli.Usagef("give either --rtmr0 or --machine-log")
	case f.log == "" && (f.goodLog != "" || f.constraint != "" || (f.evidence != "" && f.kind != azure)):
		return cli.Usagef("--log is missing: the event log of the machine that differs")
	case f.initData != "" && !f.files(image) && f.firmware == "" && f.machineLog == "": // the hash alone needs no kind
	case f.log == "" && !f.files(image) && f.firmware == "":
		return cli.Usagef("name an image, --firmware or --log")
	case f.log == "" && f.kind == "":
		return cli.Usagef("--kind is missing: tdx, snp, azure or nitro-tpm")
	}
	uses := f.uses(image)
	cmd.Flags().Visit(func(flag *pflag.Flag) {
		if u, ok := uses[flag.Name]; ok && !u.used && err == nil {
			err = cli.Usagef("--%s has no effect here: it requires %s", flag.Name, u.with)
		}
	})
	return err
}

// use says whether the command line uses a flag, and which command lines do.
type use struct {
	used bool
	with string
}

// uses lists the flags that only some command lines use.
func (f *flags) uses(image string) map[string]use {
	computes := func(kind string) bool { return f.log == "" && f.kind == kind && (f.files(image) || f.firmware != "") }
	boots := f.files(image) && f.kind != snp
	rtmr0 := computes(tdx) && f.machineLog != ""
	kernel := use{image != "", "IMAGE; with --partition, GRUB's configuration decides"}
	boot := use{boots, "IMAGE or --partition, for tdx, azure and nitro-tpm"}
	launch := use{computes(snp), "--kind snp, without --log"}
	machine := use{rtmr0, "--machine-log and --kind tdx, without --log"}
	return map[string]use{
		"firmware":       {computes(tdx) || computes(snp), "--kind tdx or snp, without --log"},
		"init-data":      {f.log == "" && f.kind != azure && f.kind != nitro, "--kind tdx or snp, without --log"},
		"initrd":         kernel,
		"cmdline":        kernel,
		"memory":         {boots && image != "" && f.kind != nitro, "IMAGE, for tdx and azure"},
		"disk":           boot,
		"secure-boot":    boot,
		"partition":      {boots, "tdx, azure and nitro-tpm. The launch measurement of SEV-SNP does not cover what GRUB loads: specify a kernel"},
		"known":          {f.partitions != nil, "--partition"},
		"old-firmware":   {(boots && f.kind != azure && f.kind != nitro) || rtmr0, "IMAGE, --partition or --machine-log, for tdx"},
		"old-host":       {computes(tdx) && f.firmware != "", "--kind tdx and --firmware, without --log"},
		"machine-log":    {rtmr0, "--kind tdx, without --log"},
		"rtmr0":          {computes(tdx), "--kind tdx and IMAGE or --firmware, without --log"},
		"machine-memory": machine,
		"acpi":           machine,
		"cpus":           launch,
		"features":       launch,
		"hypervisor":     launch,
		"cpu":            {launch.used && f.hypervisor == string(measure.QEMU), "--kind snp and --hypervisor qemu, without --log"},
		"phase":          {(computes(azure) || computes(nitro)) && (image != "" || f.phase == "none"), "IMAGE and --kind azure or nitro-tpm, without --log"},
		"events":         {f.log != "" || boots || rtmr0, "registers that have events: RTMRs and PCRs"},
	}
}
