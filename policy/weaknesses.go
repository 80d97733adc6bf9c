package policy

import (
	"errors"
	"slices"
)

// The weaknesses of a constraint. Such a constraint stays valid, because keys hang on its text.
var (
	ErrAnyProcessor = errors.New("it names no processor, so it accepts AMD's Milan, whose owner can forge reports of any code")
	ErrAnyDriver    = errors.New("it lacks PCR2, so another VM on Azure can run a UEFI driver and imitate the other registers")
	ErrAnyFirmware  = errors.New("its minimum firmware omits a processor that it accepts, so that processor passes with any firmware")
	ErrAnyACPI      = errors.New("it lacks RTMR0, so the owner of any TDX machine can obtain its keys through code in the ACPI tables. " +
		"Add the RTMR0 that 'claviger measure --machine-log' computes, or that 'claviger here --rtmr0' prints on a machine that you trust")
)

// Weaknesses returns the ways in which the constraint accepts more machines than it seems to: [ErrAnyProcessor], [ErrAnyDriver],
// [ErrAnyACPI] and [ErrAnyFirmware]. Tokens that say so, as AMDCPU:milan and FIRMWARE_ONLY_UNSAFE do, do not count.
// Later releases may report more weaknesses, so do not refuse a constraint for one that you do not know.
func (c Constraint) Weaknesses() []error {
	parsed, perr := read(c.canonical)
	if perr != nil {
		return nil
	}
	var found []error
	if len(parsed.snps)+len(parsed.snpKeys) > 0 && len(parsed.cpus) == 0 {
		found = append(found, ErrAnyProcessor)
	}
	if parsed.azure() && !parsed.given("PCR2") {
		found = append(found, ErrAnyDriver)
	}
	measuresTDKernel := len(parsed.tds) > 0 && !parsed.azure() && !parsed.firmwareOnly
	if measuresTDKernel && !parsed.given("RTMR0") {
		found = append(found, ErrAnyACPI)
	}
	for name, product := range products {
		_, compared := parsed.amdTCB[product]
		if len(parsed.amdTCB) > 0 && !compared && (len(parsed.cpus) == 0 || slices.Contains(parsed.cpus, name)) {
			return append(found, ErrAnyFirmware)
		}
	}
	return found
}
