package policy

import (
	"bytes"
	"crypto/sha256"
	"hash"
	"slices"
	"strings"
)

// check refuses combinations that cannot be meant. A token without effect is
// refused rather than ignored: it would change the key and nothing else.
func (c *clauses) check() *ParseError {
	if c.governed != nil {
		return nil // and nothing else: see parse
	}
	if c.aws != nil {
		return c.checkAWS()
	}
	sgx, td, amd := len(c.codes)+len(c.signers) > 0, len(c.tds) > 0, len(c.snps)+len(c.snpKeys) > 0
	switch {
	case c.sec == Secure && len(c.advisories) > 0:
		return refuse(advisoryToken, ErrUnused, "SEC:SECURE accepts only fully patched platforms; remove one of the two tokens")
	case !sgx && !td && !amd:
		return refuse("", ErrMissing, "name the code: at least one of C:<mrenclave>, S:<mrsigner>, TD:<mrtd> and SNP:<measurement>; on AWS, NITROTPM:<pcr4> or NITRO:<pcr0>")
	case len(c.signers) > 0 && c.prod == nil:
		return refuse("S", ErrMissing, "a signer signs many products: add PROD:<n>")
	}
	for _, kind := range []struct {
		there        bool
		maker        string
		alternatives string
		tokens       []string
	}{
		{sgx, "SGX", "C or S", []string{"PROD", "REVOKE"}},
		{td, "TDX", "TD", tdxFields},
		{amd, "SEV-SNP", "SNP or SNPKEY", []string{guestSVNToken, kernelHashesToken, hostDataToken, vmplToken, cpuToken, amdTCBToken}},
		{sgx || td, "Intel's machines", "C, S or TD", []string{evaluationToken}},
		{td || amd, "machines whose firmware is measured", "TD, SNP or SNPKEY", append([]string{firmwareOnlyToken}, pcrTokens...)},
		{c.azure(), "VMs on Azure", "PCR", []string{statelessTPMToken, boundReportToken}},
	} {
		for _, key := range kind.tokens {
			if !kind.there && c.given(key) {
				return refuse(key, ErrUnused, "it applies to %s, and the constraint has no %s", kind.maker, kind.alternatives)
			}
		}
	}
	if !amd && c.namesBulletin() {
		return refuse(advisoryToken, ErrUnused, "AMD's bulletins apply to SEV-SNP, and the constraint has no SNP or SNPKEY")
	}
	if c.azure() {
		return c.checkAzure()
	}
	return c.checkKernel(td, amd)
}

// given reports whether a token stands in the constraint.
func (c *clauses) given(key string) bool {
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
	return len(c.values(key)) > 0
}

// namesBulletin reports whether an ADVISORY is one of AMD's.
func (c *clauses) namesBulletin() bool {
	return slices.ContainsFunc(c.advisories, func(name string) bool { return strings.HasPrefix(name, amdAdvisory) })
}

// azure reports whether the constraint is for VMs on Azure: their kernel is measured by a virtual TPM, and by nothing else.
func (c *clauses) azure() bool { return slices.ContainsFunc(pcrTokens, c.given) }

// checkKernel demands that something covers the kernel: what the hardware measures at launch is firmware, and under it the host
// could boot a kernel of its own.
func (c *clauses) checkKernel(td, amd bool) *ParseError {
	tdKernel := c.fields["RTMR1"] != nil && c.fields["RTMR2"] != nil
	amdKernel := c.kernelHashes // and not host data: the host gives them to a kernel of its own, too
	switch {
	case td && !tdKernel && !c.firmwareOnly:
		return refuse("TD", ErrMissing, "MRTD measures firmware only, and the host could boot its own kernel under it: "+
			"add RTMR1:<hex> and RTMR2:<hex>, or accept that with %s", firmwareOnlyToken)
	case amd && !amdKernel && !c.firmwareOnly:
		return refuse("SNP", ErrMissing, "the launch measurement covers firmware, and a kernel only if QEMU was told to add its hashes: "+
			"say so with %s, or accept any kernel with %s", kernelHashesToken, firmwareOnlyToken)
	case c.firmwareOnly && (!td || tdKernel) && (!amd || amdKernel):
		names := "RTMR1 and RTMR2 pin"
		if !td {
			names = "the launch measurement pins"
		}
		return refuse(firmwareOnlyToken, ErrUnused, "%s the kernel already; remove it", names)
	}
	return nil
}

// kernelPCRs are the registers that measure what a VM on Azure has booted. The firmware and shim measure programs into 4, the kernel among them. GRUB
// measures what it reads into 8 and 9, the kernel its initial file system and command line into 9, systemd's stub the parts of a unified
// kernel image into 11 and command lines from outside into 12. All of them are named: an empty one says that nothing came that way.
var kernelPCRs = []string{"PCR4", "PCR8", "PCR9", "PCR11", "PCR12"}

// checkAzure demands PCRs that cover the kernel, and refuses what says nothing about a VM behind a paravisor.
func (c *clauses) checkAzure() *ParseError {
	for _, key := range []string{"RTMR0", "RTMR1", "RTMR2", "RTMR3", kernelHashesToken, hostDataToken, vmplToken, firmwareOnlyToken} {
		if c.given(key) {
			return refuse(key, ErrUnused, "PCRs are for VMs on Azure, whose hardware measures the paravisor only; remove it, or the PCRs")
		}
	}
	for _, key := range kernelPCRs {
		if c.fields[key] == nil {
			return refuse(key, ErrMissing, "the host could boot a kernel or command line of its own: name all of %s, as 'claviger here' prints them; zeros say that nothing was measured there",
				strings.Join(kernelPCRs, ", "))
		}
	}
	if empty(c.fields["PCR4"], sha256.New) || (empty(c.fields["PCR9"], sha256.New) && empty(c.fields["PCR11"], sha256.New)) {
		return refuse("PCR9", ErrMissing, "this VM measures no command line, and the host could boot any: use an image with Linux 6.1 or later, or a unified kernel image")
	}
	return nil
}

// maxFences is how many separators are looked for.
const maxFences = 8

// empty reports whether nothing was measured into a PCR: it is zero, or holds separators alone. Some systems put them into unused registers, so that
// nobody else does, and they are the same everywhere.
func empty(register []byte, bank func() hash.Hash) bool {
	sum := func(data []byte) []byte {
		h := bank()
		h.Write(data)
		return h.Sum(nil)
	}
	separator := sum(make([]byte, 4))
	value := make([]byte, len(separator))
	for range maxFences + 1 {
		if string(register) == string(value) {
			return true
		}
		value = sum(append(value, separator...))
	}
	return false
}

// zero reports whether a register is all zeros: nothing was measured into it.
func zero(register []byte) bool { return bytes.Count(register, []byte{0}) == len(register) }

// unmeasured names the registers that the constraint relies on for a TD's kernel and that are all zeros, as on machines whose
// firmware measures nothing into them. Constraints like that exist, so they can be read; nothing satisfies them.
func (c *clauses) unmeasured() string {
	var names []string
	for _, key := range []string{"RTMR1", "RTMR2"} {
		if value := c.fields[key]; value != nil && zero(value) {
			names = append(names, key)
		}
	}
	return strings.Join(names, " and ")
}

const hintUnmeasured = "On Azure name the PCRs of the virtual TPM instead; elsewhere use firmware that measures what it boots"
