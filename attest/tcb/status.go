package tcb

// Status is a TCB status, spelled exactly as Intel's collateral and verification library spell it. The zero Status is
// not a status and equals none of them.
type Status string

// The statuses that an evaluation can end in.
const (
	UpToDate                             Status = "UpToDate"
	SWHardeningNeeded                    Status = "SWHardeningNeeded"
	ConfigurationNeeded                  Status = "ConfigurationNeeded"
	ConfigurationAndSWHardeningNeeded    Status = "ConfigurationAndSWHardeningNeeded"
	OutOfDate                            Status = "OutOfDate"
	OutOfDateConfigurationNeeded         Status = "OutOfDateConfigurationNeeded"
	Revoked                              Status = "Revoked"
	NotSupported                         Status = "NotSupported"
	TDRelaunchAdvised                    Status = "TDRelaunchAdvised"
	TDRelaunchAdvisedConfigurationNeeded Status = "TDRelaunchAdvisedConfigurationNeeded"
)

// asPlatformStatus returns s if it is a known status of a platform's TCB level, and NotSupported otherwise.
//
// Intel may add statuses, and an unknown one may be worse than all known ones. So a machine at such a level is
// NotSupported, while machines at other levels are unaffected. NotSupported and the relaunch statuses only result from an
// evaluation, so in a document they count as unknown.
func (s Status) asPlatformStatus() Status {
	switch s {
	case SWHardeningNeeded, ConfigurationNeeded, ConfigurationAndSWHardeningNeeded, OutOfDateConfigurationNeeded:
		return s
	}
	return s.asComponentStatus()
}

// asComponentStatus is like asPlatformStatus, but for a level of the quoting enclave or the TDX module. These have fewer
// statuses.
func (s Status) asComponentStatus() Status {
	switch s {
	case UpToDate, OutOfDate, Revoked:
		return s
	}
	return NotSupported
}

// Merge combines the platform's status with that of a component, which is the QE or the TDX module. A component can only
// lower the platform's status to Revoked, to NotSupported, or to one of the two out-of-date statuses. Any other status of
// the component changes nothing. Components are merged one after the other, and NotSupported is never undone.
//
// Source: Intel SGX DCAP Quote Verification Library, "convergeTcbStatusWithTdxModuleStatus" and
// "convergeTcbStatusWithQeTcbStatus".
func Merge(platform, component Status) Status {
	switch component {
	case NotSupported:
		return NotSupported
	case Revoked:
		if platform != NotSupported {
			return Revoked
		}
	case OutOfDate:
		switch platform {
		case UpToDate, SWHardeningNeeded:
			return OutOfDate
		case ConfigurationNeeded, ConfigurationAndSWHardeningNeeded:
			return OutOfDateConfigurationNeeded
		}
	}
	return platform
}
