package measure

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/claviger/claviger/attest/measure/grub"
)

// GRUBBoot is how a machine starts whose firmware boots GRUB from a disk, by shim or without it.
type GRUBBoot struct {
	Kind Kind // of the registers to compute
	// Partitions are the file systems of the disk, the EFI system partition among them.
	Partitions []grub.Partition
	// Disk is the start of the disk: DiskStart bytes.
	Disk []byte
	// Known answers what the files do not decide: see grub.Machine.
	Known map[string]string
	// SecureBoot says that the firmware checks signatures. shim then measures the kernel too.
	SecureBoot bool
	// OldFirmware is as in Boot.
	OldFirmware bool
}

// Log returns the events to be expected of a boot: those of PCR 4, 5, 8, 9 and 14 of a TPM, and of RTMR1 and RTMR2 of a TDX guest. The default entry of
// the menu is started, and neither the firmware nor shim has keys that somebody has added.
func (b *GRUBBoot) Log() (*Log, error) {
	gpt, err := partitions(b.Disk)
	if err != nil {
		return nil, err
	}
	programs, start, err := b.programs()
	if err != nil {
		return nil, err
	}
	loader, err := grub.ParseProgram(programs[len(programs)-1].raw)
	if err != nil {
		return nil, err
	}
	boot, err := (&grub.Machine{Program: loader, Start: start, Partitions: b.Partitions, Known: b.Known}).Boot()
	if err != nil {
		return nil, err
	}
	steps := append(firmwareSteps(b.Kind, b.OldFirmware), step{pcr: 5, kind: evGPT, data: gpt})
	for i, p := range programs {
		digest, err := p.digest(b.Kind)
		if err != nil {
			return nil, err
		}
		steps = append(steps, step{pcr: 4, kind: evApplication, hash: digest, text: []string{"the first program", "GRUB"}[i]})
		if i < len(programs)-1 {
			more, err := p.shim()
			if err != nil {
				return nil, err
			}
			steps = append(steps, more...)
		}
	}
	for i, e := range boot.Events {
		s := step{pcr: 9, kind: evIPL, data: e.Data, text: e.Subject}
		if e.Command {
			s.pcr = 8
		}
		steps = append(steps, s)
		if i == boot.Before && b.SecureBoot && len(programs) > 1 {
			kernel, err := parseProgram(boot.Kernel)
			if err != nil {
				return nil, err
			}
			digest, err := kernel.digest(b.Kind)
			if err != nil {
				return nil, err
			}
			steps = append(steps, step{pcr: 4, kind: evApplication, hash: digest, text: "the kernel"})
		}
	}
	if loader.Stub() {
		options := utf16Bytes(boot.Cmdline)
		steps = append(steps, step{pcr: 9, kind: evEventTag, data: options[:len(options)-2], text: "command line of the kernel"}) // GRUB counts no zero at the end
		if boot.Initrd != nil {
			steps = append(steps, step{pcr: 9, kind: evEventTag, data: boot.Initrd, text: "initial file system"})
		}
	}
	return logOf(b.Kind, append(steps, leavingSteps()...)), nil
}

// programs are those that start each other, and the name of the partition that they are on: GRUB, or shim and then GRUB. An installed system has its own
// directory; the directory BOOT is for disks that no firmware knows yet.
func (b *GRUBBoot) programs() ([]*program, string, error) {
	for _, p := range b.Partitions {
		entries, err := fs.ReadDir(p.Files, "EFI")
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, "", err
		}
		var first []string
		for _, e := range entries {
			name := path.Join("EFI", e.Name(), "shimx64.efi")
			if _, err := fs.Stat(p.Files, name); err == nil && !strings.EqualFold(e.Name(), "BOOT") {
				first = append(first, name)
			}
		}
		if len(first) > 1 {
			return nil, "", fmt.Errorf("%w: several systems are installed: %s", ErrBoot, strings.Join(first, ", "))
		}
		first = append(first, "EFI/BOOT/BOOTX64.EFI")
		list, err := started(p.Files, first[0])
		return list, p.Name, err
	}
	return nil, "", fmt.Errorf("%w: no partition has the directory EFI", ErrBoot)
}

func started(files fs.FS, name string) ([]*program, error) {
	first, err := readProgram(files, name)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(first.sections, isVendorCert) {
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
	if !info.Mode().IsRegular() { // a device may have no end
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
