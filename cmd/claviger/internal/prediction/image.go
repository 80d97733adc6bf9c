package prediction

import (
	"crypto/sha256"
	"crypto/sha512"
	"debug/pe"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/claviger/claviger/attest"
	amd "github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/measure"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/policy"
)

// internal/measure/DESIGN.md has the reasons for these warnings.
const (
	diskWarning = "EDK2 can start a kernel of the host without measuring it, and that kernel can imitate a boot from a disk. " +
		"On your own server, use EDK2 2025.11 or later, start a unified kernel image with QEMU's -kernel, and measure it without --disk"
	kernelWarning = "the firmware must be EDK2 2025.11 or later, and this command cannot tell that from the file. " +
		"With an earlier version, the host can imitate this boot and obtain the keys"
	hashesWarning = "only EDK2's build AmdSevX64 checks the hashes of the kernel, and this command cannot always tell the build. " +
		"Use that build in version 2024.08 or 2024.11, because earlier and later versions can run unmeasured code from the host. " +
		"SEV-SNP does not measure the ACPI tables, so the host obtains the keys unless the kernel has no ACPI, or keeps ACPI code out of private memory"
)

var (
	errDiskOnQEMU  = errors.New(diskWarning)
	errOldFirmware = errors.New("with firmware from before 2024.11, the host can imitate a boot with -kernel and obtain the keys. " +
		"Use EDK2 2025.11 or later, and measure it without --old-firmware")
	errOwnImageOnEPYC = errors.New("SEV-SNP does not measure the ACPI tables, and the kernel of the supplied images runs their code, " +
		"so the owner of any EPYC machine could obtain the keys. Use TDX, Azure or AWS")
)

// computeFromFiles predicts the measurements of a machine of the selected kind from its firmware and boot files.
func (f *Flags) computeFromFiles(s *cli.Streams, image string) (*view, error) {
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

func (f *Flags) computeTDX(s *cli.Streams, image string) (*view, error) {
	v := &view{}
	var tokens []string
	if f.firmware != "" {
		var err error
		tokens, err = f.measureTDXFirmware(s, v, image)
		if err != nil {
			return nil, err
		}
	}
	if f.givenRTMR0 != "" {
		rtmr0, err := parseRTMR0(f.givenRTMR0)
		if err != nil {
			return nil, err
		}
		v.addRegister("RTMR0", rtmr0)
		v.RTMR0Source = givenRTMR0Source
		tokens = append(tokens, fmt.Sprintf("RTMR0:%x", rtmr0))
	}
	if f.hasBootFiles(image) {
		l, err := f.predictLog(s, image)
		if err != nil {
			return nil, err
		}
		boot := newView(l, nil, f.events)
		v.Registers = append(v.Registers, boot.Registers...)
		v.Unchecked = append(v.Unchecked, boot.Unchecked...)
		for _, r := range boot.Registers {
			tokens = append(tokens, r.Name+":"+r.Value)
		}
		if f.disk != "" {
			v.Warning = diskWarning
		} else if f.firmware != "" {
			v.Warning = kernelWarning
		}
	}

	if f.firmware == "" && f.machineLog != "" {
		return nil, cli.Usagef("--firmware is missing: RTMR0 depends on the firmware")
	}
	if f.firmware == "" {
		v.Unnamed = "it needs MRTD: give the firmware with --firmware"
		return v, nil
	}
	if err := f.checkNotImitable(); err != nil {
		v.Unnamed = err.Error()
		v.Imitable = true
		v.Warning = ""
		return v, nil
	}
	v.setConstraint(tokens)
	return v, nil
}

// checkNotImitable returns an error if the flags describe a TDX boot that the host is known to be able to imitate. An event log of old
// firmware needs no case, because RTMR0 is computed from it only with --old-firmware.
func (f *Flags) checkNotImitable() error {
	switch {
	case f.disk != "" && f.machineLog != "": // only QEMU's logs are understood, so this is not Google Cloud
		return errDiskOnQEMU
	case f.disk == "" && f.oldFirmware:
		return errOldFirmware
	}
	return nil
}

// measureTDXFirmware adds MRTD to v, and also RTMR0 if --machine-log is given. It returns their constraint tokens.
func (f *Flags) measureTDXFirmware(s *cli.Streams, v *view, image string) ([]string, error) {
	firmware, err := readFile(s, f.firmware, "firmware", measure.MaxFirmware)
	if err != nil {
		return nil, err
	}
	mrtd, err := measure.MRTD(firmware, f.oldHost)
	if err != nil {
		return nil, describeParseError(f.firmware, firmware, files.Firmware, err)
	}
	v.addRegister("MRTD", mrtd)
	tokens := []string{fmt.Sprintf("TD:%x", mrtd)}
	if f.machineLog == "" {
		return tokens, nil
	}

	rtmr0, err := f.computeRTMR0(s, v, firmware, image)
	if err != nil {
		return nil, err
	}
	v.RTMR0Source = loggedRTMR0Source
	return append(tokens, fmt.Sprintf("RTMR0:%x", rtmr0)), nil
}

func (f *Flags) computeSNP(s *cli.Streams, image string) (*view, error) {
	if f.firmware == "" {
		return nil, cli.Usagef("--firmware is missing: the launch measurement covers the firmware")
	}
	firmware, err := readFile(s, f.firmware, "firmware", measure.MaxFirmware)
	if err != nil {
		return nil, err
	}
	g := measure.SNPGuest{
		Firmware:   firmware,
		Hypervisor: measure.Hypervisor(f.hypervisor),
		CPUs:       f.cpus,
		CPU:        f.cpu,
		Features:   f.features,
		Hashes:     image != "",
		Cmdline:    f.cmdline,
	}
	if image != "" {
		kernel, err := openImage(s, image, "kernel")
		if err != nil {
			return nil, err
		}
		defer kernel.close()
		if isSuppliedImage(kernel.content) {
			return nil, &cli.UsageError{Err: errOwnImageOnEPYC}
		}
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
		return nil, describeParseError(f.firmware, g.Firmware, files.Firmware, err)
	}
	if err != nil {
		return nil, err
	}

	v := &view{}
	v.addRegister("MEASUREMENT", measurement)
	tokens := []string{fmt.Sprintf("SNP:%x", measurement)}
	if g.Hashes {
		tokens = append(tokens, "KERNEL_HASHES")
		v.Warning = hashesWarning
	}
	v.setConstraint(append(tokens, safeProcessors))
	return v, nil
}

// safeProcessors leaves out Milan, which only an edited document can accept.
const safeProcessors = "AMDCPU:genoa AMDCPU:turin"

// isSuppliedImage reports whether a file is a unified kernel image that Claviger's recipes have built.
func isSuppliedImage(file io.ReaderAt) bool {
	image, err := pe.NewFile(file)
	if err != nil {
		return false
	}
	contains := func(name, text string) bool {
		section := image.Section(name)
		if section == nil {
			return false
		}
		const maxText = 64 << 10
		content, _ := io.ReadAll(io.LimitReader(section.Open(), maxText)) // after an error, search the part that was read
		return strings.Contains(string(content), text)
	}
	return contains(".osrel", "ID=claviger") || contains(".cmdline", "claviger-disk@") // a daemon's image, or a guest's
}

func (f *Flags) computeAzure(s *cli.Streams, image string) (*view, error) {
	if !f.hasBootFiles(image) || f.disk == "" {
		return nil, cli.Usagef("PCRs follow from a unified kernel image and the disk that it is on: name the image, and --disk. For an image that GRUB boots, name its partitions with --partition")
	}
	l, err := f.predictLogToPhase(s, image)
	if err != nil {
		return nil, err
	}

	v := newView(l, nil, f.events)
	values := l.Replay()
	v.Unchecked = append(v.Unchecked, "the PCRs were compared with logs of other virtual machines with a TPM, not with one from Azure")
	// PCRs 9 and 12 must be pinned too. They reveal a command line or extensions that the host has added, which leave
	// PCRs 4 and 11 unchanged.
	var tokens []string
	for _, n := range []int{4, 8, 9, 11, 12} {
		if values[n] == nil {
			values[n] = make([]byte, sha256.Size) // a PCR that is never extended stays zero
			v.addRegister(fmt.Sprintf("PCR%d", n), values[n])
		}
		tokens = append(tokens, fmt.Sprintf("PCR%d:%x", n, values[n]))
	}
	if f.evidence == "" {
		v.Unnamed = "it needs the measurement of Azure's paravisor and PCR2 too: give evidence of such a machine of your own with --evidence. The rest is " +
			strings.Join(tokens, " ")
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
	// PCR2 measures the drivers that the firmware has run. It depends on the machine, and not on the image.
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
		key = "SNP"
		tokens = append(tokens, safeProcessors)
		if machine.Product == amd.Milan {
			v.Processor = admin.NotOnMilan
		}
	}
	v.setConstraint(append([]string{fmt.Sprintf("%s:%x", key, paravisor)}, tokens...))
	return v, nil
}

// computeNitro shows only the registers of the constraint, because 'claviger report --expected' compares all that are shown.
func (f *Flags) computeNitro(s *cli.Streams, image string) (*view, error) {
	l, err := f.predictLogToPhase(s, image)
	if err != nil {
		return nil, err
	}
	v := &view{Unchecked: append(l.Unchecked, "the PCRs were compared with an emulator's TPM, not with an EC2 instance")}
	values := l.Replay()
	var tokens []string
	for _, n := range attest.NitroTPMPCRs() {
		if values[n] == nil {
			values[n] = make([]byte, sha512.Size384) // a PCR that is never extended stays zero
		}
		v.Registers = append(v.Registers, describeRegister(l, n, values[n], f.events))
		tokens = append(tokens, fmt.Sprintf("%s:%x", tokenName(l.Kind, n), values[n]))
	}
	v.setConstraint(tokens)
	return v, nil
}

// predictLogToPhase is like predictLog, but adds the boot phases that systemd measures before the evidence is created.
func (f *Flags) predictLogToPhase(s *cli.Streams, image string) (*measure.Log, error) {
	l, err := f.predictLog(s, image)
	if err != nil {
		return nil, err
	}
	// systemd measures its phases only in unified kernel images, so not after a boot by GRUB. If the image measures none
	// (l.NoPhases), only an explicit --phase adds them.
	measuresPhases := f.partitions == nil && (f.phaseGiven || !l.NoPhases)
	if f.phase != "none" && measuresPhases {
		l.Start(f.phase)
	}
	return l, nil
}

// registerKinds maps a kind of machine to the kind of measurement registers that its event log records.
var registerKinds = map[string]measure.Kind{tdx: measure.RTMR, azure: measure.PCR, nitro: measure.NitroPCR}

// predictLog returns the expected event log of a machine that boots the image, or the partitions.
func (f *Flags) predictLog(s *cli.Streams, image string) (*measure.Log, error) {
	kind := registerKinds[f.kind]
	if f.partitions != nil {
		return f.predictGRUBLog(s, kind)
	}

	b := measure.Boot{
		Kind:        kind,
		Cmdline:     f.cmdline,
		Memory:      f.memory << 20, // MiB to bytes
		SecureBoot:  f.secureBoot,
		OldFirmware: f.oldFirmware,
	}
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
		b.Disk, err = s.ReadStart(f.disk, measure.DiskStart)
		if err != nil {
			return nil, err
		}
	}

	l, err := b.Log()
	if errors.Is(err, measure.ErrImage) || errors.Is(err, measure.ErrBoot) {
		return nil, describeParseError(image, kernel.start, files.Program, err)
	}
	return l, f.diskError(b.Disk, err)
}

func (v *view) addRegister(name string, value []byte) {
	v.Registers = append(v.Registers, register{Name: name, Value: hex.EncodeToString(value)})
}

// setConstraint sets the constraint that consists of the tokens, and the matching policy entry. If the tokens do not
// form a constraint that a command would sign, it records why.
func (v *view) setConstraint(tokens []string) {
	c, err := policy.ParseConstraint(strings.Join(tokens, " "))
	if err != nil {
		v.Unnamed = err.Error()
		return
	}
	if err := c.CheckNew(); err != nil {
		v.Unnamed = err.Error()
		return
	}
	v.Constraint = c.String()
	if a, err := govern.AlternativeOf(c); err == nil {
		if text, err := admin.AllowText(a); err == nil {
			v.Policy = text
		}
	}
}
