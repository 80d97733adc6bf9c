package grub

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"
)

// Errors of Machine.Boot, beside ErrScript.
var (
	// ErrUnknown says that the boot depends on something that the files do not decide. Machine.Known can answer it.
	ErrUnknown = errors.New("grub: cannot be predicted before the boot")
	// ErrUnsupported says that GRUB would measure something that this package does not follow.
	ErrUnsupported = errors.New("grub: unsupported feature")
	// ErrNoKernel says that the configuration comes to its end without a kernel.
	ErrNoKernel = errors.New("grub: the default entry starts no kernel")
)

// maxRead is how many bytes of files are read together. Kernels and initial file systems have less.
const maxRead = 2 << 30

// Partition is a file system that GRUB finds.
type Partition struct {
	Name  string // as GRUB has it: hd0,gpt1
	Files fs.FS
}

// Machine is what GRUB runs on.
type Machine struct {
	Program    *Program
	Start      string // name of the partition that the program is on
	Partitions []Partition
	// Known answers what no file decides: the exit code of a command, the value of a variable, or for the UUID or label of a file system the name of
	// its partition.
	Known map[string]string
}

// Event is a measurement.
type Event struct {
	Command bool // a command, which goes into PCR 8. A file goes into PCR 9
	Subject string
	Data    []byte // what is hashed
}

// Boot is what GRUB does until Linux starts.
type Boot struct {
	Events  []Event
	Kernel  []byte
	Initrd  []byte // nil if there is none
	Cmdline string // as the kernel gets it
	// Before is how many of the events come before the kernel is loaded. With Secure Boot, shim measures the kernel then.
	Before int
}

// Boot follows GRUB from its first configuration file to the kernel of the default entry. Nobody chooses another one at the menu.
func (m *Machine) Boot() (*Boot, error) {
	r := &run{machine: m, scope: &scope{env: map[string]value{}, exported: map[string]bool{"root": true, "prefix": true}}, functions: map[string]function{},
		ids: map[volume]string{}}
	for name, text := range environment {
		r.env[name], r.exported[name] = value{text: text}, true
	}
	for _, name := range []string{"cmdpath", "fw_path", "lockdown", "shim_lock"} {
		r.env[name], r.exported[name] = value{unknown: "the firmware and the version of GRUB"}, true
	}
	r.env["root"] = value{text: m.Start}
	directory := "(" + m.Start + ")" + m.Program.Prefix
	r.env["prefix"] = value{text: directory}
	config := directory + "/grub.cfg"
	if m.Program.Twice {
		if _, err := r.open(config); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrUnsupported, err)
		}
	}
	if err := r.lists(directory); err != nil {
		return nil, err
	}
	err := r.config(config)
	if err == nil {
		err = r.menu()
	}
	if errors.Is(err, errStarted) {
		return &r.boot, nil
	}
	if err == nil {
		err = ErrNoKernel
	}
	return nil, err
}

// environment are the variables that GRUB for x86-64 and UEFI begins with.
var environment = map[string]string{
	"grub_cpu": "x86_64", "grub_platform": "efi", "feature_chainloader_bpb": "y", "feature_ntldr": "y", "feature_platform_search_hint": "y",
	"feature_default_font_path": "y", "feature_all_video_module": "y", "feature_menuentry_id": "y", "feature_menuentry_options": "y", "feature_200_final": "y",
	"feature_nativedisk_cmd": "y", "feature_timeout_style": "y",
}

// place splits a path into partition and name. Without a partition it is on the one in root.
func (r *run) place(name string) (*Partition, string, error) {
	partition := ""
	if rest, ok := strings.CutPrefix(name, "("); ok {
		if partition, name, ok = strings.Cut(rest, ")"); !ok {
			return nil, "", fs.ErrInvalid
		}
	} else {
		root := r.variable("root")
		if root.unknown != "" {
			return nil, "", fmt.Errorf("%w: %s", ErrUnknown, root.unknown)
		}
		partition = root.text
	}
	name = strings.TrimPrefix(path.Clean("/"+name), "/")
	if name == "" {
		name = "."
	}
	i := slices.IndexFunc(r.machine.Partitions, func(p Partition) bool { return p.Name == partition })
	if i < 0 && (partition == "memdisk" || partition == "proc" || strings.HasPrefix(partition, "md/")) { // within GRUB's program and not measured, or a RAID that some images may have
		return nil, "", fs.ErrNotExist
	}
	if i < 0 {
		return nil, "", fmt.Errorf("%w: the files of partition %q are not given", ErrUnknown, partition)
	}
	return &r.machine.Partitions[i], name, nil
}

// stat looks at a file without measuring it.
func (r *run) stat(name string) (fs.FileInfo, error) {
	p, name, err := r.place(name)
	if err != nil {
		return nil, err
	}
	return fs.Stat(p.Files, name)
}

// open reads a file, which GRUB measures. An error that is not fs.ErrNotExist ends the boot: the file is there, and cannot be read here.
func (r *run) open(name string) ([]byte, error) { return r.openAfter(nil, name) }

// openAfter is open, and appends the file to a buffer.
func (r *run) openAfter(buffer []byte, name string) ([]byte, error) {
	info, err := r.stat(name)
	if err != nil {
		return nil, err
	}
	if info.IsDir() {
		return nil, fmt.Errorf("%w: %s is a directory", fs.ErrNotExist, name)
	}
	if !info.Mode().IsRegular() { // a device may have no end
		return nil, fmt.Errorf("%w: %s is not a regular file", ErrUnsupported, name)
	}
	if r.read += info.Size(); r.read > maxRead {
		return nil, fmt.Errorf("%w: more than %d bytes of files, with %s", ErrUnsupported, maxRead, name)
	}
	p, inside, err := r.place(name)
	if err != nil {
		return nil, err
	}
	file, err := p.Files.Open(inside)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	start, end := len(buffer), len(buffer)+int(info.Size())
	if buffer == nil || end > cap(buffer) {
		buffer = append(make([]byte, 0, end), buffer...)
	}
	if _, err := io.ReadFull(file, buffer[start:end]); err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	r.boot.Events = append(r.boot.Events, Event{Subject: name, Data: buffer[start:end:end]})
	return buffer[:end], nil
}

// lists reads the lists of modules in a directory, as GRUB does whenever its prefix changes.
func (r *run) lists(directory string) error {
	for _, list := range []string{"command", "fs", "crypto", "terminal"} {
		data, err := r.open(directory + "/x86_64-efi/" + list + ".lst")
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if list == "command" {
			r.modules = map[string]string{}
			for line := range strings.Lines(string(data)) {
				if command, module, ok := strings.Cut(strings.TrimSpace(line), ": "); ok {
					r.modules[strings.TrimPrefix(command, "*")] = module
				}
			}
		}
	}
	return nil
}
