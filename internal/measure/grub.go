package measure

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/measure/grub"
)

// GRUBBoot describes a machine whose firmware boots GRUB from a disk, either directly or through shim.
type GRUBBoot struct {
	Kind Kind // of the registers to compute
	// Partitions are the file systems of the disk, including the EFI system partition.
	Partitions []grub.Partition
	// Disk is the first DiskStart bytes of the disk.
	Disk []byte
	// Known supplies what the files do not determine, such as the exit code of a command. See grub.Machine.
	Known map[string]string
	// SecureBoot indicates that the firmware checks signatures. shim then measures the kernel too.
	SecureBoot bool
	// OldFirmware is as in Boot.
	OldFirmware bool
}

// Log returns the events that a boot is expected to measure: those of PCR 4, 5, 8, 9 and 14 of a TPM, or of RTMR1 and
// RTMR2 of a TDX guest. It assumes that GRUB starts the default menu entry, and that no additional keys were enrolled in
// the firmware or in shim.
func (b *GRUBBoot) Log() (*Log, error) {
	gpt, err := gptEventData(b.Disk)
	if err != nil {
		return nil, err
	}
	programs, partitionName, err := b.findBootChain()
	if err != nil {
		return nil, err
	}
	loader, err := grub.ParseProgram(programs[len(programs)-1].raw) // GRUB is the last program
	if err != nil {
		return nil, err
	}
	machine := &grub.Machine{Program: loader, Start: partitionName, Partitions: b.Partitions, Known: b.Known}
	boot, err := machine.Boot()
	if err != nil {
		return nil, err
	}

	chainSteps, err := b.bootChainSteps(programs)
	if err != nil {
		return nil, err
	}
	steps := append(firmwareSteps(b.Kind, b.OldFirmware), step{pcr: 5, eventType: evGPT, data: gpt})
	steps = append(steps, chainSteps...)

	hasShim := len(programs) > 1
	shimMeasuresKernel := b.SecureBoot && hasShim
	for i, e := range boot.Events {
		s := step{pcr: 9, eventType: evIPL, data: e.Data, subject: e.Subject}
		if e.Command {
			s.pcr = 8
		}
		steps = append(steps, s)
		if i == boot.Before && shimMeasuresKernel { // boot.Before is the index of the event in which GRUB loads the kernel
			kernel, err := parseProgram(boot.Kernel)
			if err != nil {
				return nil, err
			}
			digest, err := kernel.authenticodeDigest(b.Kind)
			if err != nil {
				return nil, err
			}
			steps = append(steps, step{pcr: 4, eventType: evApplication, digest: digest, subject: "the kernel"})
		}
	}

	if loader.Stub() { // this GRUB starts Linux by its EFI stub, which measures command line and initial file system again
		options := utf16Bytes(boot.Cmdline)
		options = options[:len(options)-2] // GRUB does not count the terminating zero
		steps = append(steps, step{pcr: 9, eventType: evEventTag, data: options, subject: "command line of the kernel"})
		if boot.Initrd != nil {
			steps = append(steps, step{pcr: 9, eventType: evEventTag, data: boot.Initrd, subject: "initial file system"})
		}
	}
	return buildLog(b.Kind, append(steps, exitBootServicesSteps()...)), nil
}

// bootChainSteps returns the measurements of the programs from findBootChain, and what shim measures in between.
func (b *GRUBBoot) bootChainSteps(programs []*program) ([]step, error) {
	subjects := []string{"the first program", "GRUB"}
	var steps []step
	for i, p := range programs {
		digest, err := p.authenticodeDigest(b.Kind)
		if err != nil {
			return nil, err
		}
		steps = append(steps, step{pcr: 4, eventType: evApplication, digest: digest, subject: subjects[i]})
		if i < len(programs)-1 { // every program before GRUB is shim
			shimSteps, err := p.shimSteps()
			if err != nil {
				return nil, err
			}
			steps = append(steps, shimSteps...)
		}
	}
	return steps, nil
}

// findBootChain returns the boot loaders in the order in which they run, and the name of their partition. The chain is
// either GRUB alone, or shim and then GRUB. An installed system has its own directory below EFI. The directory BOOT is
// the fallback for disks for which the firmware has no boot entry yet.
func (b *GRUBBoot) findBootChain() ([]*program, string, error) {
	for _, p := range b.Partitions {
		entries, err := fs.ReadDir(p.Files, "EFI")
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, "", err
		}
		var installed []string
		for _, e := range entries {
			name := path.Join("EFI", e.Name(), "shimx64.efi")
			if _, err := fs.Stat(p.Files, name); err == nil && !strings.EqualFold(e.Name(), "BOOT") {
				installed = append(installed, name)
			}
		}
		if len(installed) > 1 {
			return nil, "", fmt.Errorf("%w: several systems are installed: %s", ErrBoot, strings.Join(installed, ", "))
		}
		first := "EFI/BOOT/BOOTX64.EFI"
		if len(installed) == 1 {
			first = installed[0]
		}
		chain, err := readBootChain(p.Files, first)
		return chain, p.Name, err
	}
	return nil, "", fmt.Errorf("%w: no partition has the directory EFI", ErrBoot)
}

// readBootChain reads the named program. If that is shim, it also reads GRUB from the same directory.
func readBootChain(files fs.FS, name string) ([]*program, error) {
	first, err := readProgram(files, name)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(first.sections, isVendorCert) { // only shim has a section for a vendor certificate
		return []*program{first}, nil
	}
	second, err := readProgram(files, path.Join(path.Dir(name), "grubx64.efi"))
	return []*program{first, second}, err
}

func readProgram(files fs.FS, name string) (*program, error) {
	info, err := fs.Stat(files, name)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrBoot, err)
	}
	if !info.Mode().IsRegular() { // reading a device might never end
		return nil, fmt.Errorf("%w: %s is not a regular file", ErrBoot, name)
	}
	if info.Size() > MaxImage {
		return nil, fmt.Errorf("%w: %s has %d bytes", ErrImage, name, info.Size())
	}
	raw, err := fs.ReadFile(files, name)
	if err != nil {
		return nil, err
	}
	p, err := parseProgram(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return p, nil
}
