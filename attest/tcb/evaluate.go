package tcb

import (
	"fmt"
	"slices"
	"time"
)

// Platform is what an evaluation compares with the levels of a TCB info document.
type Platform struct {
	Components [16]byte // SGX TCB component SVNs of the PCK certificate
	PCESVN     uint16   // of the PCK certificate
	QEISVSVN   uint16   // of the QE report
	TD         *TD      // nil for SGX
}

// TD is the part of a TD report that an evaluation looks at.
type TD struct {
	TEETCBSVN      [16]byte
	TEETCBSVN2     *[16]byte // TDX 1.5 bodies only: the current TCB; TEETCBSVN is the TCB at launch
	MRSignerSEAM   [48]byte
	SEAMAttributes [8]byte
}

// The first two bytes of a TEE_TCB_SVN describe the TDX module. These are their indexes.
const (
	moduleSVNByte   = 0
	moduleMajorByte = 1 // the module's major version
)

// Part is the evaluation of one part of the TCB. Date is zero and Advisories is empty if no level matched. The same holds
// for a TDX module of major version 0, because the platform's level covers such a module.
type Part struct {
	Status     Status // as the document states it; an unknown one makes Result.Status NotSupported
	Date       time.Time
	Advisories []string
}

// Result is the outcome of Evaluate: the combined status, and the evaluation of each part.
type Result struct {
	Status     Status
	Date       time.Time // the oldest of the parts' dates
	Advisories []string  // sorted union of the parts' advisories
	Platform   Part
	QE         Part
	Module     *Part // TDX only
	// Unknown is usually empty. It is set if Status is NotSupported because the document gives one of the parts an invalid
	// status, and it then holds that status. A status is invalid if this version does not know it, or if it is not defined
	// for that kind of part.
	Unknown Status
}

// Evaluate compares a platform with TCB info and QE identity. The documents must match the platform: same TEE, FMSPC and
// PCEID. An error means that the TDX module is not genuine. A platform without a matching level is not an error, but has
// the status NotSupported.
//
// Source: Intel SGX DCAP Quote Verification Library, "checkTcbLevel" and the checks it calls.
func Evaluate(info *Info, identity *Identity, p Platform) (Result, error) {
	var r Result
	r.QE = matchISV(identity.Levels, p.QEISVSVN)
	if p.TD == nil {
		r.Platform = info.matchLevel(p, nil)
		r.Status = r.mergedStatus()
		r.summarizeParts()
		return r, nil
	}

	if err := info.CheckModule(p.TD); err != nil {
		return Result{}, err
	}
	r.evaluateTD(info, p, p.TD.TEETCBSVN)
	r.summarizeParts()

	// A TDX 1.5 body also has the current TCB, which may be newer than the TCB at launch.
	if p.TD.TEETCBSVN2 != nil {
		current := Result{QE: r.QE}
		current.evaluateTD(info, p, *p.TD.TEETCBSVN2)
		r.Status = mergeLaunchAndCurrent(r.Status, current.Status)
		if r.Status == NotSupported && r.Unknown == "" {
			r.Unknown = current.unknownStatus()
		}
	}
	return r, nil
}

// evaluateTD sets r.Platform, r.Module and r.Status for a TD with the given TEE_TCB_SVN. The caller must have set r.QE.
func (r *Result) evaluateTD(info *Info, p Platform, svn [16]byte) {
	r.Platform = info.matchLevel(p, &svn)
	r.Module = new(info.matchModule(svn))
	r.Status = r.mergedStatus()
}

// mergedStatus returns the combined status of all parts.
func (r *Result) mergedStatus() Status {
	status := r.Platform.Status.asPlatformStatus()
	if r.Module != nil {
		status = Merge(status, r.Module.Status.asComponentStatus())
	}
	return Merge(status, r.QE.Status.asComponentStatus())
}

// summarizeParts sets r.Date, r.Advisories and r.Unknown from the parts.
func (r *Result) summarizeParts() {
	parts := []Part{r.Platform, r.QE}
	if r.Module != nil {
		parts = append(parts, *r.Module)
	}
	for _, p := range parts {
		if !p.Date.IsZero() && (r.Date.IsZero() || p.Date.Before(r.Date)) {
			r.Date = p.Date
		}
		r.Advisories = append(r.Advisories, p.Advisories...)
	}
	slices.Sort(r.Advisories)
	r.Advisories = slices.Compact(r.Advisories)
	if r.Status == NotSupported {
		r.Unknown = r.unknownStatus()
	}
}

// unknownStatus returns the first status of a part that is not valid for that part, or "" if all are valid. A status is
// valid if asPlatformStatus, or asComponentStatus for the QE and the module, returns it unchanged.
func (r *Result) unknownStatus() Status {
	if s := r.Platform.Status; s != s.asPlatformStatus() {
		return s
	}
	for _, p := range []*Part{&r.QE, r.Module} {
		if p != nil && p.Status != p.Status.asComponentStatus() {
			return p.Status
		}
	}
	return ""
}

// matchLevel returns the highest level whose SVNs are all at most the platform's. SVNs are compared one by one, never as
// one number, so a higher first component does not make up for a lower second one. teeTCBSVN is nil for SGX. For a TD,
// it is compared with the level's TDX components too.
func (info *Info) matchLevel(p Platform, teeTCBSVN *[16]byte) Part {
	for i := range info.Levels {
		level := &info.Levels[i]
		if level.PCESVN > p.PCESVN || !allAtLeast(p.Components[:], level.SGX[:]) {
			continue
		}
		if teeTCBSVN != nil {
			// From module major version 1 on, the first two bytes describe the module. They are skipped here, because matchModule
			// evaluates them.
			first := 0
			if teeTCBSVN[moduleMajorByte] > 0 {
				first = 2
			}
			if !allAtLeast(teeTCBSVN[first:], level.TDX[first:]) {
				continue
			}
		}
		return Part{level.Status, level.Date, slices.Clone(level.Advisories)}
	}
	return Part{Status: NotSupported}
}

// allAtLeast reports whether each SVN is at least the minimum with the same index.
func allAtLeast(svns, minimums []byte) bool {
	for i := range svns {
		if svns[i] < minimums[i] {
			return false
		}
	}
	return true
}

// matchISV returns the first of the given levels whose SVN is at most svn.
func matchISV(levels []ISVLevel, svn uint16) Part {
	for _, l := range levels {
		if l.ISVSVN <= svn {
			return Part{l.Status, l.Date, slices.Clone(l.Advisories)}
		}
	}
	return Part{Status: NotSupported}
}

// CheckModule verifies that the TDX module that measured the TD is one that the document describes, by its signer and
// attributes.
func (info *Info) CheckModule(td *TD) error {
	if info.Module == nil {
		return fmt.Errorf("%w: the document describes none", ErrModule)
	}
	want := info.Module
	if version := td.TEETCBSVN[moduleMajorByte]; version > 0 {
		identity := info.findModule("TDX_" + hexID(version))
		if identity == nil {
			return fmt.Errorf("%w: no identity TDX_%s", ErrModule, hexID(version))
		}
		want = &identity.Module
	}
	// Like Intel's library, this check ignores the document's attributes mask and requires SEAMATTRIBUTES to be zero.
	if td.SEAMAttributes != want.Attributes || td.SEAMAttributes != [8]byte{} {
		return fmt.Errorf("%w: SEAMATTRIBUTES are %x", ErrModule, td.SEAMAttributes)
	}
	if td.MRSignerSEAM != want.MRSigner {
		return fmt.Errorf("%w: MRSIGNERSEAM is %x", ErrModule, td.MRSignerSEAM)
	}
	return nil
}

// matchModule evaluates the TDX module that a TEE_TCB_SVN describes. A module of major version 0 has no levels of its
// own, because the platform's level covers it.
func (info *Info) matchModule(svn [16]byte) Part {
	if svn[moduleMajorByte] == 0 {
		return Part{Status: UpToDate}
	}
	if identity := info.findModule("TDX_" + hexID(svn[moduleMajorByte])); identity != nil {
		return matchISV(identity.Levels, uint16(svn[moduleSVNByte]))
	}
	return Part{Status: NotSupported}
}

// mergeLaunchAndCurrent combines the status of the TCB at the TD's launch with that of the current TCB. If only the TCB
// at launch is out of date, relaunching the TD is enough, and the result is one of the TDRelaunchAdvised statuses.
func mergeLaunchAndCurrent(launch, current Status) Status {
	if current == NotSupported {
		return NotSupported
	}
	if launch != OutOfDate && launch != OutOfDateConfigurationNeeded {
		return launch
	}
	switch current {
	case UpToDate, SWHardeningNeeded:
		if launch == OutOfDate {
			return TDRelaunchAdvised
		}
		return TDRelaunchAdvisedConfigurationNeeded
	case ConfigurationNeeded, ConfigurationAndSWHardeningNeeded:
		return TDRelaunchAdvisedConfigurationNeeded
	}
	return launch
}
