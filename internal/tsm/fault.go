package tsm

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"syscall"
)

// What a guest needs for evidence, in the order in which it is found out. A Fault in one of them says that those before it are met.
const (
	NeedGuest    = "guest"    // the machine is a guest of that maker
	NeedConfigfs = "configfs" // the kernel has the directory for reports
	NeedRights   = "rights"   // this process may use it
	NeedDriver   = "driver"   // the maker's driver makes the reports
	NeedDevice   = "device"   // the maker's device is there
	NeedQuote    = "quote"    // a quote comes
)

// Further needs of an instance on AWS.
const (
	NeedUEFI = "uefi" // it has booted with UEFI
	NeedRoom = "room" // its TPM has room for a document
)

// Fault says why no evidence comes.
type Fault struct {
	Need   string // which is not met
	Remedy string // the step that mends it
	Err    error
}

func (f *Fault) Error() string { return f.Remedy + ": " + f.Err.Error() }

func (f *Fault) Unwrap() error { return f.Err }

const (
	configfs   = "/sys/kernel/config"
	maxCPUInfo = 16 << 20 // bytes; a machine with 1000 processors has 2 MB
	maxMounts  = 1 << 20
)

// explain finds out which need is behind an error of the configfs calls.
func (r Reports) explain(err error) error {
	p := r.Provider
	none, rent := "this is not an "+p.Guest, "; use a machine of that type, and check that its confidential mode is enabled"
	switch {
	case errors.Is(err, ErrProvider):
		return &Fault{NeedGuest, none, err}
	case p.Flag != "" && r.flagless():
		return &Fault{NeedGuest, none + ": its processor does not report " + p.Flag + rent, err}
	case p.Sign != "" && r.absent(p.Sign) && !r.absent(path.Dir(p.Sign)):
		return &Fault{NeedGuest, none + ": there is no " + p.Sign + rent, err}
	case errors.Is(err, fs.ErrPermission):
		// Entries belong to root, whoever makes them, and whoever owns the directory.
		return &Fault{NeedRights, "only root can request quotes in " + reportDir + ", or a process with the capability CAP_DAC_OVERRIDE", err}
	case errors.Is(err, syscall.EROFS):
		return &Fault{NeedRights, reportDir + " is mounted read-only; use ReadWritePaths= in a systemd unit with ProtectKernelTunables=, or a volume in a container", err}
	case errors.Is(err, syscall.ENXIO):
		return &Fault{NeedDriver, "the kernel has no driver for quotes; load the module " + p.Module + ", with 'modprobe " + p.Module + "'", err}
	case errors.Is(err, fs.ErrNotExist) && !r.mounted():
		return &Fault{NeedConfigfs, "mount configfs, with 'mount -t configfs configfs " + configfs + "'", err}
	case errors.Is(err, fs.ErrNotExist):
		return &Fault{NeedConfigfs, "load the module " + p.Module + ", with 'modprobe " + p.Module + "'; if there is none, install it (Ubuntu: linux-modules-extra), or boot Linux 6.7 or later" + r.release(), err}
	}
	return &Fault{NeedDriver, "the kernel returned no report", err}
}

// absent reports whether there is no such file or directory.
func (r Reports) absent(name string) bool {
	_, err := r.Kernel.Read(name, 1)
	return errors.Is(err, fs.ErrNotExist)
}

// flagless reports whether the processor shows flags, and not the one of the maker's guests.
func (r Reports) flagless() bool {
	text, err := r.Kernel.Read("/proc/cpuinfo", maxCPUInfo)
	if err != nil {
		return false
	}
	for line := range strings.Lines(string(text)) {
		if name, flags, _ := strings.Cut(line, ":"); strings.TrimSpace(name) == "flags" {
			return !slices.Contains(strings.Fields(flags), r.Provider.Flag)
		}
	}
	return false // another architecture, or a sandbox that hides it
}

// mounted reports whether configfs is there. Where that cannot be read, it counts as mounted.
func (r Reports) mounted() bool {
	text, err := r.Kernel.Read("/proc/self/mounts", maxMounts)
	return err != nil || strings.Contains(string(text), " "+configfs+" ")
}

// release is the version of the kernel, for people.
func (r Reports) release() string {
	text, err := r.Kernel.Read("/proc/sys/kernel/osrelease", 64)
	if err != nil {
		return ""
	}
	return fmt.Sprintf("; this is %.64q", strings.TrimSpace(string(text)))
}
