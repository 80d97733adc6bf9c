//go:build linux

package guest

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
)

// OtherPolicyError means that a disk's key is bound to a constraint that this guest does not trust.
type OtherPolicyError struct {
	Device string
	Disk   string // the constraint that the disk's key is bound to
	Guest  string // the constraint that this guest's keys are bound to
	Image  string // the constraint that exactly this image satisfies; empty if the guest cannot determine it
}

func (e *OtherPolicyError) Error() string {
	const start = "%s belongs to %s, and this guest opens disks of %s"
	if e.Image != "" && e.Disk == e.Image {
		return fmt.Sprintf("%s is bound only to this image, and not to %s, so the host may have created it and may know its key. "+
			"If the disk is yours, copy its data to a new disk as docs/how-to/handover.md describes. To read it, run 'claviger disk open' with --policy %s",
			e.Device, e.Guest, remedy.Word(e.Image))
	}
	if strings.HasPrefix(e.Disk, "POLICY:") || e.Image == "" {
		return fmt.Sprintf(start+". If that policy is yours, name it in the configuration or with --policy. If it is not, the host has given you another disk",
			e.Device, e.Disk, e.Guest)
	}
	return fmt.Sprintf(
		"%s belongs to exactly one image, which is not this one: %s. Start that image, and copy the data to a disk that is bound to a policy (see docs/how-to/handover.md); this one is %s",
		e.Device, describeDifferences(e.Disk, e.Image), e.Image)
}

// Reason implements cli.Reasoned.
func (e *OtherPolicyError) Reason() string { return "other_policy" }

// registerMeanings says what each measurement in a constraint covers.
var registerMeanings = map[string]string{
	"TD":             "firmware",
	"RTMR0":          "the firmware's configuration",
	"RTMR1":          "kernel",
	"RTMR2":          "kernel command line or initial file system",
	"C":              "program",
	"NITROTPM":       "boot image",
	"NITROTPM_PCR12": "kernel command line",
	"NITRO":          "enclave image",
	"NITRO_PCR1":     "kernel",
	"NITRO_PCR2":     "program",
}

// describeDifferences lists the measurements in which this image's constraint differs from the required one.
func describeDifferences(required, image string) string {
	actual := map[string]string{}
	for _, clause := range strings.Fields(image) {
		name, value, _ := strings.Cut(clause, ":")
		actual[name] = value
	}
	var out []string
	for _, clause := range strings.Fields(required) {
		name, value, _ := strings.Cut(clause, ":")
		if registerMeanings[name] != "" && actual[name] != value {
			out = append(out, fmt.Sprintf("%s (%s) was %.16s… and is %.16s…", name, registerMeanings[name], value, actual[name]))
		}
	}
	if len(out) == 0 {
		return "it requires " + required
	}
	return strings.Join(out, ", ")
}

var (
	errOtherCluster = errors.New("the disk's key belongs to another cluster")
	errOtherDisk    = errors.New("this is another disk")
	errUnfinished   = errors.New("formatting this disk was interrupted, so it has no data yet: run 'claviger disk open --format-if-empty' to format it again")
)

// checkBinding refuses a disk whose key the host may also know, and a disk other than the requested one. The binding is the part
// of the disk's header that identifies its key. The host can write it, so none of its fields is trusted.
//
// The argument from has further constraints to accept. A guest with a policy does not trust the constraint of its own
// image: that omits RTMR0 (and PCR2 on Azure), so the host may have obtained its keys on a machine that the policy refuses.
func (sess *session) checkBinding(b *luks.Binding, device, name string, from ...string) error {
	switch {
	case b.ClusterID != sess.clusterID:
		return fmt.Errorf("%s: %w: the disk's cluster is %s, but this guest's cluster is %s", device, errOtherCluster, b.ClusterID, sess.clusterID)
	case b.Constraint == "" || (b.Constraint != sess.policy && !slices.Contains(from, b.Constraint)):
		return &OtherPolicyError{Device: device, Disk: b.Constraint, Guest: sess.policy, Image: sess.image}
	case b.Name != name:
		return fmt.Errorf("%s: %w: its key is %s, but %s was expected. The host may have swapped two disks; if not, open it with --key %s",
			device, errOtherDisk, b.Name, name, remedy.Word(b.Name))
	case b.Unfinished:
		return fmt.Errorf("%s: %w", device, errUnfinished)
	case b.Purpose != diskPurpose || b.Version == api.Version{}:
		return fmt.Errorf("%s: %w", device, luks.ErrHeader)
	}
	return nil
}

// requireIntegrity refuses a volume without checksums if the user has asked for them. The host could attach a disk that an earlier
// image formatted without them.
func requireIntegrity(wanted bool, v *luks.Volume, device string) error {
	if !wanted || v.Integrity() {
		return nil
	}
	return fmt.Errorf("%s has no integrity protection, so the host could have changed its data unnoticed. "+
		"Omit --integrity to use this disk, or to copy it to a new one", device)
}

// explainDeviceError adds a remedy to the error for a device that does not exist or has no volume.
func explainDeviceError(device string, err error) error {
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return cli.Usagef("%s does not exist: 'lsblk' shows the disks of this machine", device)
	case errors.Is(err, luks.ErrNoVolume):
		return fmt.Errorf("%w; an empty disk is formatted with 'claviger disk open --format-if-empty'", err)
	}
	return err
}
