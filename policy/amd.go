package policy

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// productsByName maps the names of AMD's processor generations, as tokens spell them, to their products.
var productsByName = map[string]snp.Product{"milan": snp.Milan, "genoa": snp.Genoa, "turin": snp.Turin}

func (c *clauses) addCPU(value string) *ParseError {
	switch {
	case productsByName[value] == "":
		return newParseError(cpuToken, ErrValue, "use milan, genoa (also for Siena and Bergamo) or turin")
	case slices.Contains(c.cpus, value):
		return newParseError(cpuToken, ErrDuplicate, "%s appears twice; remove one", value)
	}
	c.cpus = append(c.cpus, value)
	slices.Sort(c.cpus)
	return nil
}

// tcbComponents are the components of AMD's firmware, in the order of the canonical form.
var tcbComponents = []struct {
	name  string
	field func(*snp.Components) *uint8
}{
	{"fmc", func(c *snp.Components) *uint8 { return &c.FMC }},
	{"bootloader", func(c *snp.Components) *uint8 { return &c.BootLoader }},
	{"tee", func(c *snp.Components) *uint8 { return &c.TEE }},
	{"snp", func(c *snp.Components) *uint8 { return &c.SNP }},
	{"microcode", func(c *snp.Components) *uint8 { return &c.Microcode }},
}

var (
	tcbComponentPattern = lazyregexp.New(`^([a-z]+)([1-9][0-9]{0,2})$`)
	mitigationPattern   = lazyregexp.New(`^mit([0-9]|[1-5][0-9]|6[0-3])$`)
)

const aliasCheckPart = "aliascheck"

// minimumFirmware holds the requirements of an AMDTCB token for one product.
type minimumFirmware struct {
	versions    snp.Components
	mitigations uint64 // bits that must be set in both mitigation vectors, the one at launch and the current one
	aliasCheck  bool
}

// addPart adds one part of an AMDTCB token, such as "snp23" or "mit1". It reports false if the part is invalid or repeated.
func (m *minimumFirmware) addPart(product snp.Product, part string) bool {
	before := *m
	if part == aliasCheckPart {
		m.aliasCheck = true
	} else if match := mitigationPattern.FindStringSubmatch(part); match != nil {
		bit, _ := strconv.Atoi(match[1]) // the pattern allows 0 to 63
		m.mitigations |= 1 << bit
	} else if match := tcbComponentPattern.FindStringSubmatch(part); match != nil {
		m.setVersion(product, match[1], match[2])
	}
	return *m != before // an invalid or repeated part changes nothing
}

// setVersion sets the minimum version of the named component. It does nothing if the product has no such component, if the
// component has a minimum already, or if the version does not fit into a byte.
func (m *minimumFirmware) setVersion(product snp.Product, name, digits string) {
	if name == "fmc" && product != snp.Turin {
		return
	}
	n, err := strconv.ParseUint(digits, 10, 8)
	if err != nil {
		return
	}
	for _, component := range tcbComponents {
		if version := component.field(&m.versions); component.name == name && *version == 0 {
			*version = uint8(n)
		}
	}
}

// canonicalParts returns the parts of the token in their canonical order.
func (m minimumFirmware) canonicalParts() (parts []string) {
	for _, component := range tcbComponents {
		if n := *component.field(&m.versions); n > 0 {
			parts = append(parts, fmt.Sprintf("%s%d", component.name, n))
		}
	}
	for bit := range 64 {
		if m.mitigations&(1<<bit) != 0 {
			parts = append(parts, fmt.Sprintf("mit%d", bit))
		}
	}
	if m.aliasCheck {
		parts = append(parts, aliasCheckPart)
	}
	return parts
}

// describeShortfall describes how the report falls short of the requirements. It returns "" if the report meets them.
func (m minimumFirmware) describeShortfall(e *attest.SNPClaims) string {
	if below := e.Below(e.Product, m.versions); below != "" {
		return below
	}

	// Collect the required mitigations, and the alias check, that the report does not show.
	unmet := minimumFirmware{
		mitigations: m.mitigations,
		aliasCheck:  m.aliasCheck && e.PlatformInfo&snp.PlatformAliasCheck == 0,
	}
	if vectors := e.Mitigations; vectors != nil {
		unmet.mitigations &^= vectors.Launch & vectors.Current
	}
	if unmet == (minimumFirmware{}) {
		return ""
	}
	return "firmware without " + strings.Join(unmet.canonicalParts(), ", ")
}

// DemandsMitigations reports whether an AMDTCB token of c names a mitigation bit or the alias check. Builds before feature
// level 12 cannot parse such a constraint.
func (c Constraint) DemandsMitigations() bool {
	parsed, perr := parseCached(c.canonical)
	if perr != nil {
		return false
	}
	for _, minimum := range parsed.amdTCB {
		if minimum.mitigations != 0 || minimum.aliasCheck {
			return true
		}
	}
	return false
}

// addTCB adds the value of an AMDTCB token, which is the minimum firmware of one product, as in genoa-snp23-microcode84.
func (c *clauses) addTCB(value string) *ParseError {
	const hint = "write the product and the minimum versions, as in genoa-snp23-microcode84; the parts are fmc (turin only), bootloader, tee, snp and microcode, 1 to 255, " +
		"the mitigation bits mit0 to mit63, and aliascheck"
	name, rest, _ := strings.Cut(value, "-")
	product := productsByName[name]
	if product == "" || rest == "" {
		return newParseError(amdTCBToken, ErrValue, hint)
	}
	if _, twice := c.amdTCB[product]; twice {
		return newParseError(amdTCBToken, ErrDuplicate, "%s appears twice; remove one", name)
	}
	var minimum minimumFirmware
	for part := range strings.SplitSeq(rest, "-") {
		if !minimum.addPart(product, part) {
			return newParseError(amdTCBToken, ErrValue, hint)
		}
	}
	if c.amdTCB == nil {
		c.amdTCB = make(map[snp.Product]minimumFirmware)
	}
	c.amdTCB[product] = minimum
	return nil
}

// tcbValues returns the canonical values of the AMDTCB tokens, sorted.
func (c *clauses) tcbValues() (values []string) {
	for product, minimum := range c.amdTCB {
		values = append(values, strings.ToLower(string(product))+"-"+strings.Join(minimum.canonicalParts(), "-"))
	}
	slices.Sort(values)
	return values
}

// checkSNP checks the report of an SEV-SNP guest, or that of the paravisor of a VM on Azure.
func (k *checker) checkSNP(e *attest.SNPClaims) {
	if !containsBytes(k.snps, e.Measurement[:]) && !containsBytes(k.snpKeys, e.IDKeyDigest[:]) {
		k.failSGXAlternatives("snp")
		k.failTDAlternatives("snp")
		for _, want := range k.snps {
			k.failAlternative("SNP", want, hex.EncodeToString(e.Measurement[:]), hintSNP)
		}
		for _, want := range k.snpKeys {
			k.failAlternative("SNPKEY", want, hex.EncodeToString(e.IDKeyDigest[:]),
				"the guest was launched without an id block by this key")
		}
	}
	if k.guestSVN != nil && e.GuestSVN < uint32(*k.guestSVN) {
		k.fail(guestSVNToken, fmt.Sprintf("at least %d", *k.guestSVN), fmt.Sprint(e.GuestSVN),
			"this version of the guest has been revoked; deploy a newer one")
	}
	if want := k.fields[hostDataToken]; want != nil && string(want) != string(e.HostData[:]) {
		k.fail(hostDataToken, hex.EncodeToString(want), hex.EncodeToString(e.HostData[:]), hintField)
	}

	if name := strings.ToLower(string(e.Product)); len(k.cpus) > 0 && !slices.Contains(k.cpus, name) {
		k.fail(cpuToken, strings.Join(k.cpus, " or "), name,
			"this processor model is not allowed; run the guest on another processor")
	}
	if minimum, given := k.amdTCB[e.Product]; given {
		if shortfall := minimum.describeShortfall(e); shortfall != "" {
			k.fail(amdTCBToken, strings.Join(k.tcbValues(), " "), shortfall,
				"the firmware is too old; update the machine's firmware and microcode, commit the update, and launch the guest again")
		}
	}

	if e.Policy&snp.PolicyMigration != 0 {
		k.fail("MIGRATE_MA", "cleared", "set", "a migration agent could export the guest's memory: start the guest without it")
	}
	if k.forNode && k.claims.Platform.ChipID == (snp.ChipID{}) {
		k.fail("CHIP_ID", "a chip-specific key (VCEK), for a node of the cluster", "a key of "+strconv.Quote(e.Provider),
			"nodes are admitted per machine, and machines with a provider's key cannot be told apart: run the node on another machine")
	}

	// The default is VMPL 0. For a paravisor's report, package attest has already required that level.
	wantVMPL := uint32(0)
	if k.vmpl != nil {
		wantVMPL = uint32(*k.vmpl)
	}
	if e.VMPL != wantVMPL {
		k.fail(vmplToken, fmt.Sprint(wantVMPL), fmt.Sprint(e.VMPL),
			"the report is from another privilege level; name it with VMPL:<n> if that is meant")
	}
}

// checkPCRs checks the PCRs of the virtual TPM of a VM on Azure.
func (k *checker) checkPCRs(e *attest.AzureClaims) {
	for n, key := range pcrTokens {
		want := k.fields[key]
		if want == nil {
			continue
		}
		got, quoted := e.PCRs[n]
		switch {
		case !quoted:
			k.fail(key, hex.EncodeToString(want), "not quoted", "the TPM quote lacks a PCR; make the VM quote all PCRs")
		case string(got[:]) != string(want):
			k.fail(key, hex.EncodeToString(want), hex.EncodeToString(got[:]), mismatchHint(key))
		}
	}
}

// checkAzureAssurances enforces STATELESS_TPM and BOUND_REPORT, which protect the attestation key of the virtual TPM.
func (k *checker) checkAzureAssurances(e *attest.AzureClaims) {
	if k.statelessTPM && !e.StatelessTPM {
		k.fail(statelessTPMToken, "a virtual TPM that is recreated at each start", "one whose state may come from the host",
			"create the VM with the encryption type NonPersistedTPM")
	}
	if k.boundReport && !e.BoundReport {
		k.fail(boundReportToken, "a hardware report made for this evidence", "a report of unknown age",
			"update the program, and start it with CLAVIGER_BOUND_REPORT=1")
	}
}
