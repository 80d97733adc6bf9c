package policy

import (
	"bytes"
	"crypto/sha256"
	"hash"
	"slices"
	"strings"
)

// validate refuses combinations of tokens that make no sense. It refuses a token without effect instead of ignoring it,
// because such a token would change the derived key and nothing else.
func (c *clauses) validate() *ParseError {
	if c.governed != nil {
		return nil // parse has checked that there is no other token
	}
	if c.aws != nil {
		return c.validateAWS()
	}

	sgx := len(c.codes) > 0 || len(c.signers) > 0
	td := len(c.tds) > 0
	amd := len(c.snps) > 0 || len(c.snpKeys) > 0
	switch {
	case c.sec == Secure && len(c.advisories) > 0:
		return newParseError(advisoryToken, ErrUnused, "SEC:SECURE accepts only fully patched platforms; remove one of the two tokens")
	case !sgx && !td && !amd:
		return newParseError("", ErrMissing,
			"name the code: at least one of C:<mrenclave>, S:<mrsigner>, TD:<mrtd> and SNP:<measurement>; on AWS, NITROTPM:<pcr4> or NITRO:<pcr0>")
	case len(c.signers) > 0 && c.prod == nil:
		return newParseError("S", ErrMissing, "a signer signs many products: add PROD:<n>")
	}

	if perr := c.validateTokensApply(sgx, td, amd); perr != nil {
		return perr
	}
	if c.isForAzure() {
		return c.validateAzure()
	}
	return c.validateKernelCoverage(td, amd)
}

// validateTokensApply refuses a token that applies only to platforms that the constraint does not accept. The arguments
// say for which TEEs the constraint has an alternative.
func (c *clauses) validateTokensApply(sgx, td, amd bool) *ParseError {
	for _, group := range []struct {
		accepted      bool     // the constraint accepts these platforms
		platforms     string   // for the error message
		prerequisites string   // for the error message
		tokens        []string // the tokens that apply only to these platforms
	}{
		{sgx, "SGX", "C or S", []string{"PROD", "REVOKE"}},
		{td, "TDX", "TD", tdxFields},
		{amd, "SEV-SNP", "SNP or SNPKEY", []string{guestSVNToken, kernelHashesToken, hostDataToken, vmplToken, cpuToken, amdTCBToken}},
		{sgx || td, "Intel's machines", "C, S or TD", []string{evaluationToken}},
		{td || amd, "machines whose firmware is measured", "TD, SNP or SNPKEY", append([]string{firmwareOnlyToken}, pcrTokens...)},
		{c.isForAzure(), "VMs on Azure", "PCR", []string{statelessTPMToken, boundReportToken}},
	} {
		for _, key := range group.tokens {
			if !group.accepted && c.hasToken(key) {
				return newParseError(key, ErrUnused, "it applies to %s, and the constraint has no %s", group.platforms, group.prerequisites)
			}
		}
	}
	if !amd && c.namesBulletin() {
		return newParseError(advisoryToken, ErrUnused, "AMD's bulletins apply to SEV-SNP, and the constraint has no SNP or SNPKEY")
	}
	return nil
}

// hasToken reports whether the constraint has a token with the given key.
func (c *clauses) hasToken(key string) bool {
	switch key {
	case firmwareOnlyToken:
		return c.firmwareOnly
	case kernelHashesToken:
		return c.kernelHashes
	case statelessTPMToken:
		return c.statelessTPM
	case boundReportToken:
		return c.boundReport
	}
	return len(c.canonicalValues(key)) > 0
}

// namesBulletin reports whether an ADVISORY token names an AMD security bulletin.
func (c *clauses) namesBulletin() bool {
	return slices.ContainsFunc(c.advisories, func(name string) bool { return strings.HasPrefix(name, amdAdvisoryPrefix) })
}

// isForAzure reports whether the constraint is for VMs on Azure. That is so if it has PCR tokens, because only a virtual
// TPM measures the kernel of such a VM.
func (c *clauses) isForAzure() bool { return slices.ContainsFunc(pcrTokens, c.hasToken) }

// validateKernelCoverage requires that the constraint pins the kernel, or explicitly accepts any kernel. At launch the
// hardware measures only the firmware, and the host could boot its own kernel under that firmware.
func (c *clauses) validateKernelCoverage(td, amd bool) *ParseError {
	tdKernelUnpinned := td && (c.fields["RTMR1"] == nil || c.fields["RTMR2"] == nil)
	// HOSTDATA does not pin the kernel, because the host can pass the same data to its own kernel.
	amdKernelUnpinned := amd && !c.kernelHashes
	switch {
	case tdKernelUnpinned && !c.firmwareOnly:
		return newParseError("TD", ErrMissing, "MRTD measures firmware only, and the host could boot its own kernel under it: "+
			"add RTMR1:<hex> and RTMR2:<hex>, or accept that with %s", firmwareOnlyToken)
	case amdKernelUnpinned && !c.firmwareOnly:
		return newParseError("SNP", ErrMissing, "the launch measurement covers firmware, and a kernel only if QEMU was told to add its hashes: "+
			"say so with %s, or accept any kernel with %s", kernelHashesToken, firmwareOnlyToken)
	case c.firmwareOnly && !tdKernelUnpinned && !amdKernelUnpinned:
		names := "RTMR1 and RTMR2 pin"
		if !td {
			names = "the launch measurement pins"
		}
		return newParseError(firmwareOnlyToken, ErrUnused, "%s the kernel already; remove it", names)
	}
	return nil
}

// kernelPCRs are the PCRs that measure what a VM on Azure has booted:
//
//   - The firmware and shim measure programs into PCR4, including the kernel.
//   - GRUB measures what it reads into PCR8 and PCR9.
//   - The kernel measures its initial file system and its command line into PCR9.
//   - systemd-stub measures the parts of a unified kernel image into PCR11, and external command lines into PCR12.
//
// A constraint must name all of them, even unused ones, because an unused PCR proves that nothing was loaded that way.
var kernelPCRs = []string{"PCR4", "PCR8", "PCR9", "PCR11", "PCR12"}

// validateAzure validates a constraint for VMs on Azure. It requires PCRs that cover the kernel, and refuses tokens that
// say nothing about a VM behind a paravisor.
func (c *clauses) validateAzure() *ParseError {
	for _, key := range []string{"RTMR0", "RTMR1", "RTMR2", "RTMR3", kernelHashesToken, hostDataToken, vmplToken, firmwareOnlyToken} {
		if c.hasToken(key) {
			return newParseError(key, ErrUnused,
				"PCRs are for VMs on Azure, whose hardware measures the paravisor only; remove it, or the PCRs")
		}
	}
	for _, key := range kernelPCRs {
		if c.fields[key] == nil {
			return newParseError(key, ErrMissing,
				"the host could boot a kernel or command line of its own: name all of %s, as 'claviger here' prints them; zeros say that nothing was measured there",
				strings.Join(kernelPCRs, ", "))
		}
	}
	unused := func(key string) bool { return isUnusedPCR(c.fields[key], sha256.New) }
	// PCR4 must measure the boot programs, and PCR9 or PCR11 must measure the command line.
	if unused("PCR4") || (unused("PCR9") && unused("PCR11")) {
		return newParseError("PCR9", ErrMissing,
			"this VM measures no command line, and the host could boot any: use an image with Linux 6.1 or later, or a unified kernel image")
	}
	return nil
}

// maxSeparators is the largest number of separator events that isUnusedPCR recognises in a PCR.
const maxSeparators = 8

// isUnusedPCR reports whether nothing was measured into a PCR: it is zero, or was extended only with separator events.
// Some systems extend unused PCRs with separators, so that no later software can use them. A separator is the same on
// every machine, so it says nothing about what was booted.
func isUnusedPCR(register []byte, newHash func() hash.Hash) bool {
	sum := func(data []byte) []byte {
		h := newHash()
		h.Write(data)
		return h.Sum(nil)
	}
	separator := sum(make([]byte, 4)) // the data of a separator event is four zero bytes
	value := make([]byte, len(separator))
	// Compare the register with the value of a PCR after 0 to maxSeparators such events.
	for range maxSeparators + 1 {
		if string(register) == string(value) {
			return true
		}
		value = sum(append(value, separator...))
	}
	return false
}

// isAllZeros reports whether a register is all zeros, which means that nothing was measured into it.
func isAllZeros(register []byte) bool { return bytes.Count(register, []byte{0}) == len(register) }

// zeroKernelRTMRs returns the names of those of the kernel's measurement registers, RTMR1 and RTMR2, that the constraint
// requires to be all zeros. It returns "" if there are none. Such values come from machines whose firmware measures no
// kernel. ParseConstraint accepts them, because constraints with them are already in use, but Check denies all TD evidence
// for such a constraint.
func (c *clauses) zeroKernelRTMRs() string {
	var names []string
	for _, key := range []string{"RTMR1", "RTMR2"} {
		if value := c.fields[key]; value != nil && isAllZeros(value) {
			names = append(names, key)
		}
	}
	return strings.Join(names, " and ")
}

// zeroKernelRTMRs parses c, and returns the result of clauses.zeroKernelRTMRs. It returns "" for the zero Constraint.
func (c Constraint) zeroKernelRTMRs() string {
	parsed, perr := parse(c.canonical)
	if perr != nil {
		return ""
	}
	return parsed.zeroKernelRTMRs()
}

const hintUnmeasured = "On Azure name the PCRs of the virtual TPM instead; elsewhere use firmware that measures what it boots"
