//go:build linux

package guest

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/workload/holder"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
)

// integritySuffix ends the holder's name if the disk has integrity protection. 'claviger key inventory' looks for it.
const integritySuffix = "+integrity"

// diskHolder returns the holder for this copy of a disk, which is named KEY@UUID/COPY. The UUID distinguishes disks with the same
// key name. All copies of a disk have the same bytes, so COPY is a hash of where this one is attached.
//
// Releases up to 0.12.0 record one hold KEY@UUID for all copies. Nothing here changes that hold, because a guest with such an
// image may be running on another copy.
func (sess *session) diskHolder(ctx context.Context, v *luks.Volume, keyName string) (workloadkeys.Holder, error) {
	uuid, err := v.UUID()
	if err != nil {
		return workloadkeys.Holder{}, err
	}
	device, err := filepath.Abs(v.Device())
	if err != nil {
		return workloadkeys.Holder{}, err
	}
	// Commands may name a disk by different links.
	device, err = filepath.EvalSymlinks(device)
	if err != nil {
		return workloadkeys.Holder{}, err
	}
	machine := func() [32]byte {
		id, _ := platform.MachineID(ctx, holder.OwnTEE(sess.place.TEE, sess.client)) // zero if the platform hides it
		return id
	}
	name := keyName + "@" + uuid + "/" + identifyCopy(os.DirFS("/sys"), device, machine)
	if v.Integrity() {
		name += integritySuffix
	}
	return workloadkeys.Holder{Kind: workloadkeys.Disk, Name: name}, nil
}

// identifyCopy returns a short id for the place of a disk: the network cards of the VM, and the device or file. The id should
// survive a reboot or an update, because each new one leaves a hold behind. It must differ for two guests that run at once.
//
// The host chooses these values. It gains nothing by that, because it can destroy the disk anyway.
func identifyCopy(sys fs.FS, device string, machine func() [32]byte) string {
	place := append(listMACAddresses(sys), describeDevice(sys, device, machine))
	hash := sha256.Sum256(fmt.Appendf(nil, "claviger/disk-copy/v1 %q", place))
	return fmt.Sprintf("%x", hash[:4])
}

// listMACAddresses returns the sorted addresses of the network cards. It omits bridges and other interfaces without a device,
// which containers create.
func listMACAddresses(sys fs.FS) []string {
	devices, _ := fs.Glob(sys, "class/net/*/device") // fails only for a malformed pattern
	var addresses []string
	for _, device := range devices {
		addresses = append(addresses, readAttribute(sys, path.Dir(device), "address"))
	}
	slices.Sort(addresses)
	return slices.Compact(addresses) // Azure adds a second card with the same address while the VM runs
}

// describeDevice returns a text that distinguishes a file or block device from the others that a VM could have.
func describeDevice(sys fs.FS, device string, machine func() [32]byte) string {
	if path.Dir(device) != "/dev" {
		return device
	}
	block := "class/block/" + path.Base(device)
	// The NVMe and SCSI disks of clouds have a worldwide id. Their VMs often change the machine, so that must not count.
	for _, attribute := range []string{"wwid", "device/wwid"} {
		if id := readAttribute(sys, block, attribute); id != "" {
			return id
		}
	}
	// Two servers with the same setup give their VMs the same addresses and serial numbers.
	if serial := readAttribute(sys, block, "serial"); serial != "" {
		return fmt.Sprintf("%s on %x", serial, machine())
	}
	return fmt.Sprintf("%s on %x", device, machine())
}

// readAttribute returns an attribute of a device in sysfs. The result is empty if the device lacks it.
func readAttribute(sys fs.FS, dir, name string) string {
	value, _ := fs.ReadFile(sys, path.Join(dir, name))
	return strings.TrimSpace(string(value))
}
