// Package buildmatch relates builds to the entries of a policy, for programs that know a build only by its measurements. It
// gives builds their ids, and says why a policy refuses one. Its answers are advice: the nodes check complete evidence, with
// govern.Rules.
//
// It finds an entry's fields through their JSON form. So a new field counts as a requirement that no build records, until
// Registers or ignoredFields names it.
package buildmatch

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/govern"
)

// Verdict says whether a build matches an entry, apart from the entry's requirements on the machine.
type Verdict int

// The verdicts of Compare.
const (
	Contradicts Verdict = iota // the kind of TEE or a measurement differs
	Depends                    // nothing differs, but the entry has fields whose values are unknown for the build
	Matches
)

// Result is the answer of Compare.
type Result struct {
	Verdict    Verdict
	Unrecorded []string // with Depends: the names of those fields in a policy document, sorted
	PinsAll    bool     // the entry requires every known measurement of the build
}

// Compare compares an entry with what is known of a build.
func Compare(entry govern.Alternative, build Build) Result {
	if !slices.Contains(build.kinds, KindOf(entry)) {
		return Result{Verdict: Contradicts}
	}
	result := Result{Verdict: Matches}
	required := requirementsOf(entry)
	for _, name := range slices.Sorted(maps.Keys(required)) {
		want, isMeasurement := required[name].(string)
		got, known := build.measurements[name]
		bothZero := isZero(want) && isZero(got)
		switch {
		case !isMeasurement || !known:
			result.Verdict = Depends
			result.Unrecorded = append(result.Unrecorded, name)
		case want != got && !bothZero:
			return Result{Verdict: Contradicts}
		}
	}
	result.PinsAll = len(required)-len(result.Unrecorded) == len(build.measurements)
	return result
}

// KindOf returns the only kind of evidence that an entry accepts.
func KindOf(entry govern.Alternative) attest.TEE {
	switch {
	case entry.SGX != nil:
		return attest.SGX
	case entry.TDX != nil && entry.PCRs != nil:
		return attest.AzureTDX
	case entry.TDX != nil:
		return attest.TDX
	case entry.SNP != nil && entry.PCRs != nil:
		return attest.AzureSNP
	case entry.SNP != nil:
		return attest.SNP
	case entry.NitroTPM != nil:
		return attest.NitroTPM
	case entry.Nitro != nil:
		return attest.Nitro
	}
	return ""
}

// ignoredFields require nothing of a build.
var ignoredFields = []string{
	"name",                         // only a label
	"tcb", "min_tcb", "processors", // requirements on the machine
	"kernel_hashes", "firmware_only_unsafe", // the approvers' statements of what a measurement covers
}

// requirementsOf returns the fields that an entry sets, by their names in a document. Measurements are strings.
func requirementsOf(entry govern.Alternative) map[string]any {
	fields := map[string]any{}
	for name, value := range sectionsOf(entry) {
		section, isSection := value.(map[string]any)
		if !isSection || slices.Contains(ignoredFields, name) {
			fields[name] = value
			continue
		}
		for field, inner := range section {
			fields[FieldName(name, field)] = inner
		}
	}
	maps.DeleteFunc(fields, func(name string, value any) bool { return value == "" || slices.Contains(ignoredFields, name) })
	return fields
}

// SameImage reports whether two entries seem to allow one image, perhaps on different firmware or machines.
func SameImage(a, b govern.Alternative) bool {
	image := ImageOf(a)
	return image != "" && image == ImageOf(b)
}

// ImageOf concatenates the measurements that depend on a VM's image or a pod, but not on the machine or its firmware. It
// returns "" if there are none. A ConfigID or HostData of all zeros is trimmed to "", so that it counts as absent.
func ImageOf(a govern.Alternative) string {
	switch {
	case a.PCRs != nil:
		return (*a.PCRs)[4] + (*a.PCRs)[9] + (*a.PCRs)[11]
	case a.TDX != nil:
		// RTMR1 is left out, because it also covers the partition table, and so the size of the disk.
		return cmp.Or(strings.Trim(a.TDX.ConfigID, "0"), a.TDX.RTMR2)
	case a.SNP != nil:
		return strings.Trim(a.SNP.HostData, "0")
	case a.NitroTPM != nil:
		return a.NitroTPM.PCR4 + a.NitroTPM.PCR9 + a.NitroTPM.PCR11
	case a.Nitro != nil:
		return a.Nitro.PCR0
	}
	return ""
}

// imageFields names the fields that ImageOf has used.
func imageFields(a govern.Alternative) []string {
	switch {
	case a.PCRs != nil || a.NitroTPM != nil:
		return []string{"pcr4", "pcr9", "pcr11"}
	case a.TDX != nil && !isZero(a.TDX.ConfigID):
		return []string{ConfigID}
	case a.TDX != nil:
		return []string{"rtmr2"}
	case a.SNP != nil:
		return []string{"host_data"}
	}
	return []string{"pcr0"}
}
