package nodesetup

import (
	"fmt"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/lazyregexp"
)

const (
	reportedRTMR0Warning = "WARNING: RTMR0 is the value that the machines reported, and nothing has checked it. It covers the host's ACPI tables, " +
		"whose code can read the root secrets. Sign only if you trust these hosts now, or pin RTMR0 with 'claviger measure --machine-log' or '--rtmr0'"
	differentRTMR0Warning = "WARNING: the machines reported %d different values of RTMR0. Machines with the same size, devices and firmware report the same value, " +
		"so a host may have changed its ACPI tables. Sign only if you can explain the difference"
)

var rtmr0Token = lazyregexp.New(`RTMR0:\w+`)

// ReportedValueWarnings warns about the values in a new node policy that were taken unchecked from the machines. These
// values matter, because the node policy decides which code receives the root secrets.
func ReportedValueWarnings(s *cli.Streams, nodePolicy []string, image clusterspec.Image, dir string) []string {
	if len(image.Constraints) > 0 || image.PinsRTMR0(s, dir) { // the operators have written or computed the value
		return nil
	}
	return reportedRTMR0Warnings(nodePolicy)
}

// reportedRTMR0Warnings returns the warnings for a node policy whose RTMR0 values come from the machines. It returns nil if
// the policy has no RTMR0.
func reportedRTMR0Warnings(nodePolicy []string) []string {
	values := map[string]bool{}
	for _, line := range nodePolicy {
		if token := rtmr0Token.FindString(line); token != "" {
			values[token] = true
		}
	}
	switch len(values) {
	case 0:
		return nil
	case 1:
		return []string{reportedRTMR0Warning}
	}
	return []string{reportedRTMR0Warning, fmt.Sprintf(differentRTMR0Warning, len(values))}
}

// pinnedImage returns the image section of the folder's cluster.yaml. A folder without that file pins nothing.
func (t *Folder) pinnedImage() clusterspec.Image {
	if t.Spec == nil {
		return clusterspec.Image{}
	}
	return t.Spec.Image
}
