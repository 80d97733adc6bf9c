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

// Linux makes these signs from what the processor or Azure's paravisor says. A host cannot remove them.
const (
	TDXFlag    = "tdx_guest"                       // in /proc/cpuinfo
	SNPSign    = "/sys/devices/platform/sev-guest" // also without the driver
	hypervSign = "/sys/bus/vmbus"                  // Azure's hosts offer their devices on this bus
)

// Signs says what kind of guest this machine is, also when its driver for evidence does not work.
// A confidential VM on Azure shows only HyperV, because the paravisor hides the processor's mode.
type Signs struct {
	TDX, SNP, HyperV bool
	// Hidden is not nil if a sandbox hides a sign. A false field then proves nothing.
	Hidden error
}

// ReadSigns asks the kernel for the signs.
func ReadSigns(k Kernel) Signs {
	const firstProcessor = 64 << 10
	cpu, errCPU := k.Read("/proc/cpuinfo", firstProcessor)
	snp, errSNP := findDirectory(k, SNPSign)
	hyperV, errHyperV := findDirectory(k, hypervSign)
	return Signs{TDX: slices.Contains(strings.Fields(string(cpu)), TDXFlag), SNP: snp, HyperV: hyperV, Hidden: errors.Join(errCPU, errSNP, errHyperV)}
}

// findDirectory reports whether a directory exists. It fails if the directory or its parent is hidden.
func findDirectory(k Kernel, name string) (bool, error) {
	switch _, err := k.Read(name, 1); {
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

// OtherGuest refuses a device on a guest of another kind. The host of that guest could play the device, and relay its own machine's
// evidence. The guest would then ask for the keys of the host's code.
func OtherGuest(guest, device string) *Fault {
	return &Fault{Need: NeedGuest, Err: fmt.Errorf("this is a guest of %s", guest), Remedy: "use the guest's own evidence, because its host could emulate " + device}
}
