package measure

import (
	"crypto/sha512"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/measure"
	amd "github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	policycmd "github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

// attest/measure/DESIGN.md has the reasons for these warnings.
const (
	diskWarning = "EDK2 can start a kernel of the host without measuring it, and that kernel can imitate a boot from a disk. " +
		"On your own server, use EDK2 2025.11 or later, start a unified kernel image with QEMU's -kernel, and measure it without --disk"
	hashesWarning = "only EDK2's build AmdSevX64 checks the hashes of the kernel, and this command cannot always tell the build. " +
		"Use that build in version 2024.08 or 2024.11, because earlier and later versions can run unmeasured code from the host. " +
		"SEV-SNP does not measure the ACPI tables, so the host obtains the keys unless the kernel has no ACPI, or keeps ACPI code out of private memory"
)

// compute is the answer about files.
func (f *flags) compute(s *cli.Streams, image string) (*view, error) {
	switch f.kind {
	case tdx:
		return f.computeTDX(s, image)
	case snp:
		return f.computeSNP(s, image)
	case nitro:
		return f.computeNitro(s, image)
	}
	return f.computeAzure(s, image)
}

func (f *flags) computeTDX(s *cli.Streams, image string) (*view, error) {
	v := &view{}
	var tokens []string
	if f.firmware != "" {
		firmware, err := readFile(s, f.firmware, "firmware", measure.MaxFirmware)
		if err != nil {
			return nil, err
		}
		mrtd, err := measure.MRTD(firmware, f.oldHost)
		if err != nil {
			return nil, refused(f.firmware, firmware, files.Firmware, err)
		}
		v.add("MRTD", mrtd)
		tokens = append(tokens, fmt.Sprintf("TD:%x", mrtd))
		if f.machineLog != "" {
			rtmr0, err := f.rtmr0(s, v, firmware)
			if err != nil {
				return nil, err
			}
			v.RTMR0Source = loggedRTMR0Source
			tokens = append(tokens, fmt.Sprintf("RTMR0:%x", rtmr0))
		}
	}
	if f.givenRTMR0 != "" {
		rtmr0, err := parseRTMR0(f.givenRTMR0)
		if err != nil {
			return nil, err
		}
		v.add("RTMR0", rtmr0)
		v.RTMR0Source = givenRTMR0Source
		tokens = append(tokens, fmt.Sprintf("RTMR0:%x", rtmr0))
	}
	if f.files(image) {
		l, err := f.boot(s, image)
		if err != nil {
			return nil, err
		}
		rest := answer(l, nil, f.events)
		v.Registers, v.Unchecked = append(v.Registers, rest.Registers...), append(v.Unchecked, rest.Unchecked...)
		for _, r := range rest.Registers {
			tokens = append(tokens, r.Name+":"+r.Value)
		}
		if f.disk != "" {
			v.Warning = diskWarning
		}
	}
	if f.firmware == "" && f.machineLog != "" {
		return nil, cli.Usagef("--firmware is missing: RTMR0 depends on the firmware")
	}
	if f.firmware == "" {
		v.Unnamed = "it needs MRTD: give the firmware with --firmware"
		return v, nil
	}
	v.name(tokens)
	return v, nil
}

func (f *flags) computeSNP(s *cli.Streams, image string) (*view, error) {
	if f.firmware == "" {
		return nil, cli.Usagef("--firmware is missing: the launch measurement covers the firmware")
	}
	g := measure.SNPGuest{Hypervisor: measure.Hypervisor(f.hypervisor), CPUs: f.cpus, CPU: f.cpu, Features: f.features, Hashes: image != "", Cmdline: f.cmdline}
	var err error
	if g.Firmware, err = readFile(s, f.firmware, "firmware", measure.MaxFirmware); err != nil {
		return nil, err
	}
	if image != "" {
		kernel, err := openImage(s, image, "kernel")
		if err != nil {
			return nil, err
		}
		defer kernel.close()
		g.KernelFile = kernel.content
	}
	initrd, done, err := f.openInitrd(s)
	if err != nil {
		return nil, err
	}
	defer done()
	g.InitrdReader = initrd
	measurement, err := g.Measurement()
	if errors.Is(err, measure.ErrFirmware) {
		return nil, refused(f.firmware, g.Firmware, files.Firmware, err)
	}
	if err != nil {
		return nil, err
	}
	v := &view{}
	v.add("MEASUREMENT", measurement)
	tokens := []string{fmt.Sprintf("SNP:%x", measurement)}
	if g.Hashes {
		tokens, v.Warning = append(tokens, "KERNEL_HASHES"), hashesWarning
	}
	// The model that QEMU is told says nothing about the machine, so Milan stays out until people add it.
	v.name(append(tokens, v.processors(false)...))
	return v, nil
}

func (f *flags) computeAzure(s *cli.Streams, image string) (*view, error) {
	if !f.files(image) || f.disk == "" {
		return nil, cli.Usagef("PCRs follow from a unified kernel image and the disk that it is on: name the image, and --disk. For an image that GRUB boots, name its partitions with --partition")
	}
	l, err := f.bootToPhase(s, image)
	if err != nil {
		return nil, err
	}
	// PCR 12 and 9 show a command line or extensions that the host has added. PCR 4 and 11 stay the same then.
	v, values := answer(l, nil, f.events), l.Replay()
	v.Unchecked = append(v.Unchecked, "the PCRs were compared with logs of other virtual machines with a TPM, not with one from Azure")
	var tokens []string
	for _, n := range []int{4, 8, 9, 11, 12} {
		if values[n] == nil {
			values[n] = make([]byte, 32)
			v.add(fmt.Sprintf("PCR%d", n), values[n])
		}
		tokens = append(tokens, fmt.Sprintf("PCR%d:%x", n, values[n]))
	}
	if f.evidence == "" {
		v.Unnamed = "it needs the measurement of Azure's paravisor and PCR2 too: give evidence of such a machine of your own with --evidence. The rest is " + strings.Join(tokens, " ")
		return v, nil
	}
	q, err := readEvidence(s, f.evidence)
	if err != nil {
		return nil, err
	}
	paravisor, quoted := q.Azure()
	if paravisor == nil {
		return nil, cli.Usagef("%s is not evidence from an Azure VM", f.evidence)
	}
	// PCR2 has the drivers that the firmware has run. It depends on the machine, and not on the image.
	tokens = append(tokens, fmt.Sprintf("PCR2:%x", quoted[2]))
	if stateless, _ := q.AzureAssurances(); stateless {
		tokens = append(tokens, "STATELESS_TPM")
	}
	key := "TD"
	if q.TEE() == attest.AzureSNP {
		machine, err := attest.PlatformOf(q)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", f.evidence, err)
		}
		key, tokens = "SNP", append(tokens, v.processors(machine.Product == amd.Milan)...)
	}
	v.name(append([]string{fmt.Sprintf("%s:%x", key, paravisor)}, tokens...))
	return v, nil
}

// computeNitro shows only the registers of the constraint, because 'claviger report --expected' compares all that are shown.
func (f *flags) computeNitro(s *cli.Streams, image string) (*view, error) {
	l, err := f.bootToPhase(s, image)
	if err != nil {
		return nil, err
	}
	v := &view{Unchecked: append(l.Unchecked, "the PCRs were compared with an emulator's TPM, not with an EC2 instance")}
	values := l.Replay()
	var tokens []string
	for _, n := range attest.NitroTPMPCRs() {
		if values[n] == nil {
			values[n] = make([]byte, sha512.Size384)
		}
		v.Registers = append(v.Registers, showRegister(l, n, values[n], f.events))
		tokens = append(tokens, fmt.Sprintf("%s:%x", tokenName(l.Kind, n), values[n]))
	}
	v.name(tokens)
	return v, nil
}

// bootToPhase is like boot, with the phases that systemd measures before evidence is made.
func (f *flags) bootToPhase(s *cli.Streams, image string) (*measure.Log, error) {
	l, err := f.boot(s, image)
	if err != nil {
		return nil, err
	}
	if f.phase != "none" && f.partitions == nil && (f.phaseGiven || !l.NoPhases) { // systemd measures the phases in unified kernel images alone
		l.Start(f.phase)
	}
	return l, nil
}

// processors returns the tokens for AMD's processors, and says what they mean for Milan.
func (v *view) processors(onMilan bool) []string {
	if onMilan {
		v.Processor = "the evidence is from AMD's Milan, which the constraint accepts. " + policycmd.MilanTrust
		return []string{"AMDCPU:milan"}
	}
	v.Processor = "Genoa and Turin. For Milan add AMDCPU:milan. " + policycmd.MilanTrust
	return []string{"AMDCPU:genoa", "AMDCPU:turin"}
}

// boot is the log to be expected of a machine that starts the image.
func (f *flags) boot(s *cli.Streams, image string) (*measure.Log, error) {
	kind := map[string]measure.Kind{tdx: measure.RTMR, azure: measure.PCR, nitro: measure.NitroPCR}[f.kind]
	if f.partitions != nil {
		return f.grub(s, kind)
	}
	b := measure.Boot{Kind: kind, Cmdline: f.cmdline, Memory: f.memory << 20, SecureBoot: f.secureBoot, OldFirmware: f.oldFirmware}
	initrd, done, err := f.openInitrd(s)
	if err != nil {
		return nil, err
	}
	defer done()
	b.InitrdReader = initrd
	kernel, err := openImage(s, image, "kernel image")
	if err != nil {
		return nil, err
	}
	defer kernel.close()
	b.KernelFile = kernel.content
	if f.disk != "" {
		if b.Disk, err = s.ReadStart(f.disk, measure.DiskStart); err != nil {
			return nil, err
		}
	}
	l, err := b.Log()
	if errors.Is(err, measure.ErrImage) || errors.Is(err, measure.ErrBoot) {
		return nil, refused(image, kernel.start, files.Program, err)
	}
	return l, f.diskError(b.Disk, err)
}

func (v *view) add(name string, value []byte) {
	v.Registers = append(v.Registers, register{Name: name, Value: hex.EncodeToString(value)})
}

// name finds the constraint of the tokens, and the lines for a policy.
func (v *view) name(tokens []string) {
	c, err := policy.ParseConstraint(strings.Join(tokens, " "))
	if err != nil {
		v.Unnamed = err.Error()
		return
	}
	v.Constraint = c.String()
	for _, weakness := range c.Weaknesses() {
		v.Weak = append(v.Weak, weakness.Error())
	}
	if a, err := govern.AlternativeOf(c); err == nil {
		if text, err := policycmd.AllowText(a); err == nil {
			v.Policy = text
		}
	}
}
