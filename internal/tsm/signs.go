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

// Signs by which the kind of guest can be recognized. Linux derives them from what the processor or Azure's paravisor reports, so the host
// cannot remove them.
const (
	TDXFlag    = "tdx_guest"                       // in /proc/cpuinfo
	SNPSign    = "/sys/devices/platform/sev-guest" // exists even without the driver
	hypervSign = "/sys/bus/vmbus"                  // Azure's hosts offer their devices on this bus
)

// Signs tells which kind of guest this machine is, even if its driver for evidence does not work. A confidential VM on Azure shows only
// HyperV, because the paravisor hides the processor's mode.
type Signs struct {
	TDX, SNP, HyperV bool
	// Hidden is not nil if a sandbox hides one of the signs. A field that is false then proves nothing.
	Hidden error
}

// ReadSigns reads the signs from the kernel.
func ReadSigns(k Kernel) Signs {
	const firstProcessor = 64 << 10 // enough bytes for the first processor's section
	cpu, errCPU := k.Read("/proc/cpuinfo", firstProcessor)
	snp, errSNP := findDirectory(k, SNPSign)
	hyperV, errHyperV := findDirectory(k, hypervSign)
	return Signs{
		TDX:    slices.Contains(strings.Fields(string(cpu)), TDXFlag),
		SNP:    snp,
		HyperV: hyperV,
		Hidden: errors.Join(errCPU, errSNP, errHyperV),
	}
}

// findDirectory reports whether a directory exists. It returns an error if that cannot be determined, because the directory is not accessible
// or its parent is hidden.
func findDirectory(k Kernel, name string) (bool, error) {
	_, err := k.Read(name, 1)
	switch {
	case err == nil || errors.Is(err, syscall.EISDIR):
		return true, nil
	case !errors.Is(err, fs.ErrNotExist):
		return false, err
	}
	if _, err := k.Read(path.Dir(name), 1); errors.Is(err, fs.ErrNotExist) {
		return false, err
	}
	return false, nil
}

// OtherGuest returns the Fault that refuses to use a device on a confidential guest of another kind. The host of that guest could emulate the
// device, and relay evidence from a machine of its own. The guest would then request the keys of the host's code instead of its own.
func OtherGuest(guest, device string) *Fault {
	return &Fault{
		Need:   NeedGuest,
		Err:    fmt.Errorf("this is a guest of %s", guest),
		Remedy: "use the guest's own evidence, because its host could emulate " + device,
	}
}
