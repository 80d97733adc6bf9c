package prediction

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/measure"
)

// event is one entry of an event log.
type event struct {
	Number  int    `json:"number"`
	Type    string `json:"type"`
	Subject string `json:"subject,omitempty"`
	Digest  string `json:"digest,omitempty"`
}

// register is the value of one measurement register, and how it differs from the expected value.
type register struct {
	Name     string `json:"name"`
	Value    string `json:"value"`
	Expected string `json:"expected,omitempty"` // set only if it differs from Value
	Event    *event `json:"event,omitempty"`    // the first event that can explain the difference
	Instead  *event `json:"instead,omitempty"`  // the event that was expected in its place
	Reason   string `json:"reason,omitempty"`
	Later    bool   `json:"later,omitempty"` // the boot was as expected, and software has extended the register since

	Events []event `json:"events,omitempty"` // with --events
}

// view is the output of 'claviger measure'.
type view struct {
	Registers  []register `json:"registers"`
	Constraint string     `json:"constraint,omitempty"`
	Unnamed    string     `json:"unnamed,omitempty"`   // why there is no constraint
	Imitable   bool       `json:"imitable,omitempty"`  // a host can imitate this boot, so the registers serve only for a comparison
	Policy     string     `json:"policy,omitempty"`    // the matching entry for a policy document
	Processor  string     `json:"processor,omitempty"` // set if the evidence is from AMD's Milan
	Warning    string     `json:"warning,omitempty"`   // how a host can produce these values with other code

	RTMR0Source string `json:"rtmr0_source,omitempty"` // what RTMR0 was derived from, besides the files

	Taken     []event  `json:"taken,omitempty"`     // the events that were copied from --machine-log
	Unchecked []string `json:"unchecked,omitempty"` // assumptions that no log of such a machine has confirmed yet
}

// Values of --kind. 'claviger here' uses the same names.
const (
	tdx   = "tdx"
	snp   = "snp"
	azure = "azure"
	nitro = "nitro-tpm"
)

// Flags holds the flags of 'claviger measure'.
type Flags struct {
	log, goodLog, evidence, constraint string
	events                             bool

	kind, firmware, initrd, cmdline, disk string
	memory                                uint64 // MiB
	secureBoot, oldHost, oldFirmware      bool
	cpus                                  int
	cpu, hypervisor, phase                string
	phaseGiven                            bool
	features                              uint64

	machineLog    string
	machineMemory uint64 // MiB
	acpi          string
	givenRTMR0    string // hex

	partitions []string // NAME=DIRECTORY
	known      []string // QUESTION=ANSWER about a boot by GRUB
}

// Register adds the flags to cmd.
func (f *Flags) Register(cmd *cobra.Command) {
	set := cmd.Flags()
	set.StringVar(&f.kind, "kind", "", "`kind` of machine: tdx, snp, azure or nitro-tpm")
	set.StringVar(&f.firmware, "firmware", "", "`file` with the firmware: OVMF as the host starts it, code and variables in one")
	set.StringVar(&f.initrd, "initrd", "", "`file` with the initrd, if IMAGE is a plain kernel")
	set.StringVar(&f.cmdline, "cmdline", "", "command `line` of a plain kernel, or one that the host gives to a unified kernel image")
	set.StringVar(&f.disk, "disk", "", "`file` with the raw disk that the firmware starts the image from; its partition table is measured")
	set.StringArrayVar(&f.partitions, "partition", nil, "`NAME=DIRECTORY` of a partition that GRUB finds, such as hd0,gpt1=/mnt; once for each")
	set.StringArrayVar(&f.known, "known", nil,
		"`QUESTION=ANSWER` that GRUB's configuration asks: a command and its exit code, a variable and its value, or the UUID of a file system and its partition")
	set.Uint64Var(&f.memory, "memory", 0,
		"`MiB` of memory, for a plain kernel under EDK2 before 2025.05, which measures the header as QEMU patched it")
	set.StringVar(&f.machineLog, "machine-log", "", "`file` with the event log of a boot on a machine of the same kind, for RTMR0 (TDX)")
	set.Uint64Var(&f.machineMemory, "machine-memory", 0, "`MiB` of memory that the machine has, for RTMR0 (TDX)")
	set.StringVar(&f.acpi, "acpi", "",
		"`directory` with the ACPI tables of the machine, for RTMR0 (TDX): a copy of /sys/firmware/qemu_fw_cfg/by_name/etc")
	set.StringVar(&f.givenRTMR0, "rtmr0", "", "RTMR0 of a machine that you trust, as 96 `hex` digits, where it cannot be computed (TDX)")
	set.BoolVar(&f.secureBoot, "secure-boot", false, "the machine has Secure Boot")
	set.BoolVar(&f.oldHost, "old-host", false, "the TDX host runs Intel's patches from before TDX was in Linux; its guests have another MRTD")
	set.BoolVar(&f.oldFirmware, "old-firmware", false,
		"the firmware is EDK2 from before 2024.11, as in Ubuntu 24.04; its TDX guests have another RTMR0 and RTMR1, and no constraint without --disk")
	set.IntVar(&f.cpus, "vcpus", 1, "`number` of virtual processors (SEV-SNP)")
	cli.Renamed(set, "cpus", "vcpus")
	set.StringVar(&f.cpu, "cpu", "EPYC-Milan",
		"`model` of CPU that QEMU emulates (SEV-SNP): "+strings.Join(measure.CPUs(), ", "))
	set.StringVar(&f.hypervisor, "hypervisor", string(measure.QEMU), "`name` of the hypervisor (SEV-SNP): qemu, ec2 or gce")
	set.Uint64Var(&f.features, "features", 1, "SEV_FEATURES of the guest as a `number`: 1, or 0x21 where KVM adds debug swap")
	set.StringVar(&f.phase, "phase", "ready",
		"boot `phase` that systemd has measured into PCR 11 when evidence is made: enter-initrd, leave-initrd, sysinit, ready, or none, which is the default for an image with efi=noruntime")
	set.StringVar(&f.log, "log", "", "`file` with the event log of a machine")
	set.StringVar(&f.goodLog, "good-log", "", "`file` with the event log of a known-good machine")
	set.StringVar(&f.evidence, "evidence", "",
		"`file` with a quote or other evidence: with --log its measurements are expected, with --kind azure its paravisor and PCR2 are copied, without verification")
	set.StringVar(&f.constraint, "constraint", "", "`text` of a constraint, whose measurements are expected")
	set.BoolVar(&f.events, "events", false, "list the events of each measurement register")
	cli.Choices(cmd, "kind", tdx, snp, azure, nitro)
	cli.Choices(cmd, "hypervisor", string(measure.QEMU), string(measure.EC2), string(measure.GCE))
	cli.Choices(cmd, "phase", append(measure.Phases(), "none")...)
}

// acceptFlags checks the parsed flags, and records which defaults they override.
func (f *Flags) acceptFlags(cmd *cobra.Command, image string) error {
	f.phaseGiven = cmd.Flags().Changed("phase")
	return f.checkCombination(cmd, image)
}

// Run computes and prints what the flags of cmd ask for. args has the image, if there is one.
func (f *Flags) Run(s *cli.Streams, cmd *cobra.Command, args []string) error {
	image := strings.Join(args, "") // the only argument, or "" if there is none
	if err := f.acceptFlags(cmd, image); err != nil {
		return err
	}

	compute := f.computeFromFiles
	if f.log != "" {
		compute = f.replayLog
	}
	v, err := compute(s, image)
	if err != nil {
		return err
	}

	if err := s.Print(v, v.writeText); err != nil {
		return err
	}
	if s.JSON && v.Warning != "" { // the JSON usually goes into a file that nobody reads
		s.Notice(v.Warning)
	}

	var differ []string
	for _, r := range v.Registers {
		if r.Expected != "" && !r.Later {
			differ = append(differ, r.Name)
		}
	}
	if differ != nil {
		return fmt.Errorf("not as expected: %s", strings.Join(differ, ", "))
	}
	return nil
}

// writeText prints the view as a table.
func (v *view) writeText(w io.Writer) {
	table := cli.Rows{W: w}
	for _, r := range v.Registers {
		table.Add(r.Name, "%s", r.Value)
		if r.Expected != "" {
			table.Add("  expected", "%s", r.Expected)
			if r.Event != nil {
				table.Add("  event", "%s", r.Event)
			}
			if r.Instead != nil {
				table.Add("  missing", "%s", r.Instead)
			}
			table.Add("  because", "%s", r.Reason)
		}
		for _, e := range r.Events {
			table.Add("", "%s", &e)
		}
	}
	if v.Constraint != "" {
		table.Add("constraint", "%s", v.Constraint)
	}
	if v.RTMR0Source != "" {
		table.Add("source", "%s", v.RTMR0Source)
	}
	if v.Processor != "" {
		table.Add("processor", "%s", v.Processor)
	}
	if v.Unnamed != "" {
		table.Add("constraint", "none: %s", v.Unnamed)
	}
	if v.Warning != "" {
		table.Add("warning", "%s", v.Warning)
	}
	for _, e := range v.Taken {
		table.Add("from the log", "%s", &e)
	}
	for _, u := range v.Unchecked {
		table.Add("not checked", "%s", u)
	}
	if v.Policy != "" {
		fmt.Fprintf(w, "\nIn a policy:\n%s", v.Policy)
	}
}

func (e *event) String() string {
	return strings.TrimSpace(fmt.Sprintf("%d %s %.16s… %s", e.Number, e.Type, e.Digest, e.Subject))
}
