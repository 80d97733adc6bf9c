package endorsement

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

// HowItExtends is a paragraph for the help text of the commands that use Flags.
const HowItExtends = `Each build that is allowed with other firmware is also allowed with the new one. This applies to TDX guests, and to
SEV-SNP guests with FIRMWARE_ONLY_UNSAFE. Azure VMs, AWS builds and measurements with kernel hashes are not affected.
The old firmware stays allowed until you remove it. Every signer should verify the file with 'claviger firmware'.`

// Flags selects which measurements of an endorsement are added to a policy, and for which builds.
type Flags struct {
	root          RootFlag
	from          string
	memory, vcpus []uint
}

// Register adds the flags to a command.
func (f *Flags) Register(flags *pflag.FlagSet) {
	f.root.Register(flags)
	flags.StringVar(&f.from, "from", "",
		"`measurement` of the firmware whose builds get the new one; needed if builds differ from firmware to firmware")
	flags.UintSliceVar(&f.memory, "memory", nil, "`GiB` of memory that your TDX guests have; may be repeated; default all sizes")
	flags.UintSliceVar(&f.vcpus, "vcpus", nil, "`number` of vCPUs that your SEV-SNP guests have; may be repeated")
}

// Entry is a policy entry that could run on Google's firmware. It pairs a firmware with a build.
type Entry struct {
	TEE      attest.TEE // TDX or SNP
	Firmware string     // the firmware's measurement, in hex
	Build    string     // the rest of the entry, in an encoding that the caller chooses
	RTMR0    bool       // whether the build pins RTMR0
}

// Extend verifies the endorsement in a file. It returns the entries to add so that the policy's builds can run on the
// endorsed firmware, and notes to show to the signers. The simulator's world is nil unless the policy's cluster is simulated.
func (f *Flags) Extend(s *cli.Streams, file string, world *sim.World, entries []Entry) (added []Entry, notes []string, err error) {
	e, err := f.root.Verify(s, file, world)
	if err != nil {
		return nil, nil, err
	}
	return f.extendEntries(e, entries)
}

func (f *Flags) extendEntries(e *Endorsement, entries []Entry) (added []Entry, notes []string, err error) {
	notes = []string{fmt.Sprintf("firmware that %s signed on %s", e.Signer, e.Signed.Format(time.DateOnly))}
	found := false
	for _, tee := range []attest.TEE{attest.TDX, attest.SNP} {
		builds, err := f.selectBuilds(e, tee, entries)
		if err != nil {
			return nil, nil, err
		}
		if len(builds) == 0 {
			continue
		}
		found = true
		launches, err := f.selectLaunches(e, tee)
		if err != nil {
			return nil, nil, err
		}
		for _, l := range launches {
			notes = append(notes, fmt.Sprintf("%s, security version %d, %s: %s", tee, l.SVN, l.describeSize(), l.Measurement))
			for _, b := range builds {
				b.Firmware = l.Measurement
				if !slices.Contains(entries, b) && !slices.Contains(added, b) {
					added = append(added, b)
				}
			}
		}
	}

	switch {
	case !found:
		return nil, nil, errNoBuild
	case len(added) == 0:
		return nil, nil, ErrNothingNew
	case slices.ContainsFunc(added, func(b Entry) bool { return b.RTMR0 }):
		notes = append(notes, "RTMR0 is left unchanged, because Google does not sign it. If the new firmware changes it, these VMs will still be refused")
	}
	return added, notes, nil
}

var (
	errNoBuild = errors.New("the policy has no build that could run on this firmware; compare the kinds of TEE, and --from")
	// ErrNothingNew means that an endorsement adds no entry.
	ErrNothingNew = errors.New("the policy already allows all its builds with this firmware")
)

// selectBuilds returns the builds to allow with the new firmware, as entries with an empty Firmware. A policy may cover both
// Google's machines and others. So if its builds differ from firmware to firmware, selectBuilds does not guess, and
// requires --from.
func (f *Flags) selectBuilds(e *Endorsement, tee attest.TEE, entries []Entry) ([]Entry, error) {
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
	// Ignore the new firmware itself, because an earlier run may have allowed only some of the builds with it.
	if len(byFirmware) > 1 && f.from == "" {
		others := maps.Clone(byFirmware)
		for _, l := range e.Launches {
			delete(others, l.Measurement)
		}
		if len(others) > 0 {
			byFirmware = others
		}
	}

	// Every remaining firmware must have the same builds.
	firmwares := slices.Sorted(maps.Keys(byFirmware))
	var builds []Entry
	for i, firmware := range firmwares {
		list := byFirmware[firmware]
		slices.SortFunc(list, func(a, b Entry) int { return strings.Compare(a.Build, b.Build) })
		list = slices.Compact(list)
		if i > 0 && !slices.Equal(list, builds) {
			return nil, cli.Usagef(
				"--from is missing: the policy has different builds for each firmware. Specify the one that your VMs on Google have now: %s",
				strings.Join(firmwares, " or "))
		}
		builds = list
	}
	return builds, nil
}

// selectLaunches returns the endorsement's measurements for one TEE and for the VM sizes given by --memory or --vcpus.
func (f *Flags) selectLaunches(e *Endorsement, tee attest.TEE) ([]launch, error) {
	all := slices.DeleteFunc(slices.Clone(e.Launches), func(l launch) bool { return l.TEE != tee })
	flag := "--memory"
	sizes := f.memory
	if tee == attest.SNP {
		flag = "--vcpus"
		sizes = f.vcpus
	}
	if len(sizes) == 0 && tee == attest.SNP {
		return nil, cli.Usagef("--vcpus is missing: the measurement of an SEV-SNP guest depends on its number of vCPUs")
	}
	if len(sizes) == 0 {
		return all, nil
	}

	for _, size := range sizes {
		if !slices.ContainsFunc(all, func(l launch) bool { return l.fitsSize(size) }) {
			return nil, cli.Usagef("%s %d: the endorsement has no measurement for that size; 'claviger firmware' lists what it has", flag, size)
		}
	}
	return slices.DeleteFunc(all, func(l launch) bool { return !slices.ContainsFunc(sizes, l.fitsSize) }), nil
}

// fitsSize reports whether the measurement applies to a VM of the given size, in vCPUs for SEV-SNP and in GiB for TDX.
func (l launch) fitsSize(size uint) bool {
	if l.TEE == attest.SNP {
		return uint(l.VCPUs) == size
	}
	return l.Memory == 0 || uint(l.Memory) == size // a measurement without a memory size fits every size
}

// Lacking compares a policy's entries before and after a change, and returns those that were probably forgotten. If the
// change adds a build for one of the policy's firmwares, and adds nothing at all for another, then the entry for that build
// on the other firmware counts as forgotten. Google may have announced the other firmware, and the new build would be
// refused once it is rolled out.
func Lacking(old, next []Entry) (lacking []Entry) {
	added := slices.DeleteFunc(slices.Clone(next), func(e Entry) bool { return slices.Contains(old, e) })
	for _, build := range added {
		if !build.FirmwareIn(old) {
			continue // this entry adds a firmware, not a build
		}
		for _, other := range old {
			if other.TEE != build.TEE || other.FirmwareIn(added) {
				continue
			}
			build.Firmware = other.Firmware
			if !slices.Contains(next, build) && !slices.Contains(lacking, build) {
				lacking = append(lacking, build)
			}
		}
	}
	return lacking
}

// FirmwareIn reports whether any entry in list has the same TEE and firmware as e.
func (e Entry) FirmwareIn(list []Entry) bool {
	return slices.ContainsFunc(list, func(other Entry) bool { return other.TEE == e.TEE && other.Firmware == e.Firmware })
}
