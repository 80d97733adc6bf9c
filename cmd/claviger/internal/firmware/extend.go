package firmware

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/sim"
)

// HowItExtends is for the help of the commands that use Flags.
const HowItExtends = `Each build that is allowed with other firmware is also allowed with the new one. This applies to TDX guests, and to
SEV-SNP guests with FIRMWARE_ONLY_UNSAFE. Azure VMs, AWS builds and measurements with kernel hashes are not affected.
The old firmware stays allowed until you remove it. Every signer should verify the file with 'claviger firmware'.`

// Flags say which values of an endorsement are let in, and for which builds.
type Flags struct {
	root          rootFlag
	from          string
	memory, vcpus []uint
}

// Register adds the flags to a command.
func (f *Flags) Register(flags *pflag.FlagSet) {
	f.root.register(flags)
	flags.StringVar(&f.from, "from", "", "`measurement` of the firmware whose builds get the new one; needed if builds differ from firmware to firmware")
	flags.UintSliceVar(&f.memory, "memory", nil, "`GiB` of memory that your TDX guests have; may be repeated; default all sizes")
	flags.UintSliceVar(&f.vcpus, "vcpus", nil, "`number` of vCPUs that your SEV-SNP guests have; may be repeated")
}

// Entry is an entry of a policy that could run on Google's firmware.
type Entry struct {
	TEE      attest.TEE // TDX or SNP
	Firmware string     // its measurement, hex
	Build    string     // all else that the entry says, in a form of the caller's
	RTMR0    bool       // the build names this register
}

// Extend verifies the endorsement in a file. It returns the entries that let the builds of a policy run on that firmware, and lines for
// the people who sign. World is nil unless the policy's cluster is simulated.
func (f *Flags) Extend(s *cli.Streams, file string, world *sim.World, entries []Entry) (added []Entry, says []string, err error) {
	e, err := f.root.verify(s, file, world)
	if err != nil {
		return nil, nil, err
	}
	return f.extend(e, entries)
}

func (f *Flags) extend(e *endorsement, entries []Entry) (added []Entry, says []string, err error) {
	says = []string{fmt.Sprintf("firmware that %s signed on %s", e.Signer, e.Signed.Format(time.DateOnly))}
	found := false
	for _, tee := range []attest.TEE{attest.TDX, attest.SNP} {
		builds, err := f.builds(e, tee, entries)
		if err != nil {
			return nil, nil, err
		}
		if len(builds) == 0 {
			continue
		}
		found = true
		launches, err := f.launches(e, tee)
		if err != nil {
			return nil, nil, err
		}
		for _, l := range launches {
			says = append(says, fmt.Sprintf("%s, security version %d, %s: %s", tee, l.SVN, l.size(), l.Measurement))
			for _, b := range builds {
				if b.Firmware = l.Measurement; !slices.Contains(entries, b) && !slices.Contains(added, b) {
					added = append(added, b)
				}
			}
		}
	}
	switch {
	case !found:
		return nil, nil, errNoBuild
	case len(added) == 0:
		return nil, nil, errNothingNew
	case slices.ContainsFunc(added, func(b Entry) bool { return b.RTMR0 }):
		says = append(says, "RTMR0 is left unchanged, because Google does not sign it. If the new firmware changes it, these VMs will still be refused")
	}
	return added, says, nil
}

var (
	errNoBuild    = errors.New("the policy has no build that could run on this firmware; compare the kinds of TEE, and --from")
	errNothingNew = errors.New("the policy already allows all its builds with this firmware")
)

// builds returns the builds that get the new firmware, without a firmware. A policy may be for Google's machines and for others. So it
// refuses to choose where the builds differ from firmware to firmware.
func (f *Flags) builds(e *endorsement, tee attest.TEE, entries []Entry) ([]Entry, error) {
	if !slices.ContainsFunc(e.Launches, func(l launch) bool { return l.TEE == tee }) {
		return nil, nil
	}
	byFirmware := map[string][]Entry{}
	for _, b := range entries {
		firmware := b.Firmware
		b.Firmware = ""
		if b.TEE == tee && (f.from == "" || strings.EqualFold(f.from, firmware)) {
			byFirmware[firmware] = append(byFirmware[firmware], b)
		}
	}
	if len(byFirmware) > 1 && f.from == "" { // an earlier run has let some builds in with the new firmware
		others := maps.Clone(byFirmware)
		for _, l := range e.Launches {
			delete(others, l.Measurement)
		}
		if len(others) > 0 {
			byFirmware = others
		}
	}
	values := slices.Sorted(maps.Keys(byFirmware))
	var builds []Entry
	for i, value := range values {
		list := byFirmware[value]
		slices.SortFunc(list, func(a, b Entry) int { return strings.Compare(a.Build, b.Build) })
		if list = slices.Compact(list); i > 0 && !slices.Equal(list, builds) {
			return nil, cli.Usagef("--from is missing: the policy has different builds for each firmware. Specify the one that your VMs on Google have now: %s", strings.Join(values, " or "))
		}
		builds = list
	}
	return builds, nil
}

// launches returns the measurements for the sizes that the flags name.
func (f *Flags) launches(e *endorsement, tee attest.TEE) ([]launch, error) {
	all := slices.DeleteFunc(slices.Clone(e.Launches), func(l launch) bool { return l.TEE != tee })
	flag, sizes := "--memory", f.memory
	if tee == attest.SNP {
		flag, sizes = "--vcpus", f.vcpus
	}
	if len(sizes) == 0 && tee == attest.SNP {
		return nil, cli.Usagef("--vcpus is missing: the measurement of an SEV-SNP guest depends on its number of vCPUs")
	}
	if len(sizes) == 0 {
		return all, nil
	}
	fits := func(l launch, size uint) bool {
		return (tee == attest.TDX && (l.Memory == 0 || uint(l.Memory) == size)) || (tee == attest.SNP && uint(l.VCPUs) == size)
	}
	for _, size := range sizes {
		if !slices.ContainsFunc(all, func(l launch) bool { return fits(l, size) }) {
			return nil, cli.Usagef("%s %d: the endorsement has no measurement for that size; 'claviger firmware' lists what it has", flag, size)
		}
	}
	return slices.DeleteFunc(all, func(l launch) bool { return !slices.ContainsFunc(sizes, func(size uint) bool { return fits(l, size) }) }), nil
}

// Lacking returns the entries that a change of a policy leaves out. The change adds a build for a firmware that the policy has, and nothing
// for another firmware of the policy. That one may be announced, and the build would be refused when it arrives.
func Lacking(old, next []Entry) (lacking []Entry) {
	added := slices.DeleteFunc(slices.Clone(next), func(e Entry) bool { return slices.Contains(old, e) })
	for _, build := range added {
		if !build.FirmwareIn(old) {
			continue // the change is about firmware
		}
		for _, other := range old {
			build.Firmware = other.Firmware
			if other.TEE == build.TEE && !other.FirmwareIn(added) && !slices.Contains(next, build) && !slices.Contains(lacking, build) {
				lacking = append(lacking, build)
			}
		}
	}
	return lacking
}

// FirmwareIn reports whether a list has a build for the firmware of the entry.
func (e Entry) FirmwareIn(list []Entry) bool {
	return slices.ContainsFunc(list, func(other Entry) bool { return other.TEE == e.TEE && other.Firmware == e.Firmware })
}
