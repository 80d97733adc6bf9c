package buildmatch

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// ConfigID is the name of the field that tells apart the TDX pods of one guest image.
const ConfigID = "mrconfigid"

// Build is what is known of a build. The zero value contradicts every entry.
type Build struct {
	id           string
	kinds        []attest.TEE      // it has one of these
	measurements map[string]string // by their names in a policy document
}

// OfRecord returns the build of a line in an audit trail.
func OfRecord(b api.Build) Build {
	build := Build{id: IDOfRecord(b), kinds: []attest.TEE{attest.TEE(b.TEE)}, measurements: map[string]string{}}
	for _, r := range Registers(b) {
		build.measurements[r.Name] = r.Value
	}
	return build
}

// OfUsage returns the build of a holder or of evidence in an api.Usage. There, an absent MRCONFIGID is unknown instead of zero.
func OfUsage(b api.Build) Build {
	build := OfRecord(b)
	delete(build.measurements, ConfigID)
	return build
}

// OfEntry returns the build that has an entry's measurements. A user may quote only one section of an entry for Azure.
func OfEntry(entry govern.Alternative) Build {
	build := Build{id: ID(entry), measurements: measurementsOf(entry)}
	switch kind := KindOf(entry); {
	case kind == attest.TDX:
		build.kinds = []attest.TEE{kind, attest.AzureTDX}
	case kind == attest.SNP:
		build.kinds = []attest.TEE{kind, attest.AzureSNP}
	case kind != "":
		build.kinds = []attest.TEE{kind}
	case entry.PCRs != nil:
		build.kinds = []attest.TEE{attest.AzureTDX, attest.AzureSNP}
	}
	return build
}

// OfSummary returns a build of which only an entry that would allow it is known. Such an entry omits some registers of a VM, so the
// VM's id is unknown.
func OfSummary(entry govern.Alternative) Build {
	build := OfEntry(entry)
	if entry.SGX == nil {
		build.id = ""
	}
	return build
}

// String names the build in a sentence.
func (b Build) String() string {
	if b.id == "" {
		return "this build"
	}
	return "build " + b.id
}

func measurementsOf(entry govern.Alternative) map[string]string {
	measurements := map[string]string{}
	for name, value := range requirementsOf(entry) {
		if measurement, ok := value.(string); ok {
			measurements[name] = measurement
		}
	}
	return measurements
}

// Includes reports whether b is of the same kind as other, and has all its measurements.
func (b Build) Includes(other Build) bool {
	for name, value := range other.measurements {
		if b.measurements[name] != value {
			return false
		}
	}
	return slices.Equal(b.kinds, other.kinds)
}

// Register is a measurement, under the name of its field in a policy document.
type Register struct{ Name, Value string }

// IsZero reports whether the measurement has only zeros. An empty value stands for zeros.
func (r Register) IsZero() bool { return isZero(r.Value) }

func isZero(value string) bool { return strings.Trim(value, "0") == "" }

// Registers returns the measurements that a record has of a build. Saved audit lines contain a hash of this list, so it must not
// change for existing records.
func Registers(b api.Build) (list []Register) {
	switch attest.TEE(b.TEE) {
	case attest.SGX:
		list = []Register{{"enclave", b.Measurement}}
	case attest.TDX:
		list = []Register{{"mrtd", b.Measurement}, {ConfigID, b.ConfigID}}
	case attest.AzureTDX:
		list = []Register{{"mrtd", b.Measurement}}
	case attest.SNP:
		list = []Register{{"measurement", b.Measurement}, {"host_data", b.HostData}}
	case attest.NitroTPM, attest.Nitro: // Measurement repeats one of the PCRs
	default:
		list = []Register{{"measurement", b.Measurement}}
	}
	for n, value := range b.RTMR {
		list = append(list, Register{fmt.Sprint("rtmr", n), value})
	}
	for _, n := range slices.Sorted(maps.Keys(b.PCRs)) {
		list = append(list, Register{fmt.Sprint("pcr", n), b.PCRs[n]})
	}
	return list
}
