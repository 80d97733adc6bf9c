package policy

import (
	"encoding/hex"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
)

// products are AMD's generations, as tokens write them.
var products = map[string]snp.Product{"milan": snp.Milan, "genoa": snp.Genoa, "turin": snp.Turin}

func (c *clauses) addCPU(value string) *ParseError {
	switch {
	case products[value] == "":
		return refuse(cpuToken, ErrValue, "use milan, genoa (also for Siena and Bergamo) or turin")
	case slices.Contains(c.cpus, value):
		return refuse(cpuToken, ErrDuplicate, "%s appears twice; remove one", value)
	}
	c.cpus = append(c.cpus, value)
	slices.Sort(c.cpus)
	return nil
}

// tcbParts are the components of AMD's firmware, in the order of the canonical form.
var tcbParts = []struct {
	name string
	of   func(*snp.Components) *uint8
}{
	{"fmc", func(c *snp.Components) *uint8 { return &c.FMC }},
	{"bootloader", func(c *snp.Components) *uint8 { return &c.BootLoader }},
	{"tee", func(c *snp.Components) *uint8 { return &c.TEE }},
	{"snp", func(c *snp.Components) *uint8 { return &c.SNP }},
	{"microcode", func(c *snp.Components) *uint8 { return &c.Microcode }},
}

var (
	tcbPart        = regexp.MustCompile(`^([a-z]+)([1-9][0-9]{0,2})$`)
	mitigationPart = regexp.MustCompile(`^mit([0-9]|[1-5][0-9]|6[0-3])$`)
)

const aliasCheckPart = "aliascheck"

// leastFirmware is what an AMDTCB token demands of one product.
type leastFirmware struct {
	versions    snp.Components
	mitigations uint64 // bits of both vectors
	aliasCheck  bool
}

// add reads one part of a token. It reports whether the part is valid and new.
func (l *leastFirmware) add(product snp.Product, part string) bool {
	before := *l
	if part == aliasCheckPart {
		l.aliasCheck = true
	} else if match := mitigationPart.FindStringSubmatch(part); match != nil {
		bit, _ := strconv.Atoi(match[1]) // the pattern allows 0 to 63
		l.mitigations |= 1 << bit
	} else if match := tcbPart.FindStringSubmatch(part); match != nil && (match[1] != "fmc" || product == snp.Turin) {
		n, err := strconv.ParseUint(match[2], 10, 8)
		for _, p := range tcbParts {
			if version := p.of(&l.versions); err == nil && p.name == match[1] && *version == 0 {
				*version = uint8(n)
			}
		}
	}
	return *l != before
}

// parts returns the parts of the token in their canonical order.
func (l leastFirmware) parts() (parts []string) {
	for _, part := range tcbParts {
		if n := *part.of(&l.versions); n > 0 {
			parts = append(parts, fmt.Sprintf("%s%d", part.name, n))
		}
	}
	for bit := range 64 {
		if l.mitigations>>bit&1 == 1 {
			parts = append(parts, fmt.Sprintf("mit%d", bit))
		}
	}
	if l.aliasCheck {
		parts = append(parts, aliasCheckPart)
	}
	return parts
}

// missing describes what the report lacks, or returns "".
func (l leastFirmware) missing(e *attest.SNPClaims) string {
	if below := e.Below(e.Product, l.versions); below != "" {
		return below
	}
	lacks := leastFirmware{mitigations: l.mitigations, aliasCheck: l.aliasCheck && e.PlatformInfo&snp.PlatformAliasCheck == 0}
	if m := e.Mitigations; m != nil {
		lacks.mitigations &^= m.Launch & m.Current
	}
	if lacks == (leastFirmware{}) {
		return ""
	}
	return "firmware without " + strings.Join(lacks.parts(), ", ")
}

// DemandsMitigations reports whether an AMDTCB of c names a mitigation bit or the alias check. Builds before feature level 12 cannot read
// such a constraint.
func (c Constraint) DemandsMitigations() bool {
	parsed, perr := read(c.canonical)
	if perr != nil {
		return false
	}
	for _, least := range parsed.amdTCB {
		if least.mitigations != 0 || least.aliasCheck {
			return true
		}
	}
	return false
}

// addTCB reads the least firmware of one product, as in genoa-snp23-microcode84.
func (c *clauses) addTCB(value string) *ParseError {
	const form = "write the product and the minimum versions, as in genoa-snp23-microcode84; the parts are fmc (turin only), bootloader, tee, snp and microcode, 1 to 255, " +
		"the mitigation bits mit0 to mit63, and aliascheck"
	name, rest, _ := strings.Cut(value, "-")
	product := products[name]
	if product == "" || rest == "" {
		return refuse(amdTCBToken, ErrValue, form)
	}
	if _, twice := c.amdTCB[product]; twice {
		return refuse(amdTCBToken, ErrDuplicate, "%s appears twice; remove one", name)
	}
	var least leastFirmware
	for part := range strings.SplitSeq(rest, "-") {
		if !least.add(product, part) {
			return refuse(amdTCBToken, ErrValue, form)
		}
	}
	if c.amdTCB == nil {
		c.amdTCB = make(map[snp.Product]leastFirmware)
	}
	c.amdTCB[product] = least
	return nil
}

func (c *clauses) tcbValues() (values []string) {
	for product, least := range c.amdTCB {
		values = append(values, strings.ToLower(string(product))+"-"+strings.Join(least.parts(), "-"))
	}
	slices.Sort(values)
	return values
}

// snp checks the report of an SEV-SNP guest, or of the paravisor below a VM on Azure.
func (k *checker) snp(e *attest.SNPClaims) {
	matches := func(list [][]byte, got []byte) bool {
		return slices.ContainsFunc(list, func(want []byte) bool { return string(want) == string(got) })
	}
	if !matches(k.snps, e.Measurement[:]) && !matches(k.snpKeys, e.IDKeyDigest[:]) {
		k.otherKinds("snp", false)
		for _, want := range k.snps {
			k.alternative("SNP", want, hex.EncodeToString(e.Measurement[:]), hintSNP)
		}
		for _, want := range k.snpKeys {
			k.alternative("SNPKEY", want, hex.EncodeToString(e.IDKeyDigest[:]), "the guest was launched without an id block by this key")
		}
	}
	if k.guestSVN != nil && e.GuestSVN < uint32(*k.guestSVN) {
		k.fail(guestSVNToken, fmt.Sprintf("at least %d", *k.guestSVN), fmt.Sprint(e.GuestSVN), "this version of the guest has been revoked; deploy a newer one")
	}
	if want := k.fields[hostDataToken]; want != nil && string(want) != string(e.HostData[:]) {
		k.fail(hostDataToken, hex.EncodeToString(want), hex.EncodeToString(e.HostData[:]), hintField)
	}
	if name := strings.ToLower(string(e.Product)); len(k.cpus) > 0 && !slices.Contains(k.cpus, name) {
		k.fail(cpuToken, strings.Join(k.cpus, " or "), name, "this processor model is not allowed; run the guest on another processor")
	}
	if least, given := k.amdTCB[e.Product]; given {
		if below := least.missing(e); below != "" {
			k.fail(amdTCBToken, strings.Join(k.tcbValues(), " "), below, "the firmware is too old; update the machine's firmware and microcode, commit the update, and launch the guest again")
		}
	}
	if e.Policy&snp.PolicyMigration != 0 {
		k.fail("MIGRATE_MA", "cleared", "set", "a migration agent could export the guest's memory: start the guest without it")
	}
	if k.node && k.claims.Platform.ChipID == (snp.ChipID{}) {
		k.fail("CHIP_ID", "a chip-specific key (VCEK), for a node of the cluster", "a key of "+strconv.Quote(e.Provider),
			"nodes are admitted per machine, and machines with a provider's key cannot be told apart: run the node on another machine")
	}
	want := uint32(0)
	if k.vmpl != nil {
		want = uint32(*k.vmpl)
	}
	if e.VMPL != want { // below a paravisor, package attest demands 0
		k.fail(vmplToken, fmt.Sprint(want), fmt.Sprint(e.VMPL), "the report is from another privilege level; name it with VMPL:<n> if that is meant")
	}
}

// pcrs checks the registers of the virtual TPM.
func (k *checker) pcrs(e *attest.AzureClaims) {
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
			k.fail(key, hex.EncodeToString(want), hex.EncodeToString(got[:]), hintOf(key))
		}
	}
}

// assurances checks what protects the attestation key of the virtual TPM.
func (k *checker) assurances(e *attest.AzureClaims) {
	if k.statelessTPM && !e.StatelessTPM {
		k.fail(statelessTPMToken, "a virtual TPM that is recreated at each start", "one whose state may come from the host",
			"create the VM with the encryption type NonPersistedTPM")
	}
	if k.boundReport && !e.BoundReport {
		k.fail(boundReportToken, "a hardware report made for this evidence", "a report of unknown age",
			"update the program, and start it with CLAVIGER_BOUND_REPORT=1")
	}
}

// amdAlternatives records the alternatives for AMD's machines, for evidence of others.
func (k *checker) amdAlternatives(name string) {
	for _, want := range k.snps {
		k.alternative("SNP", want, name+" evidence", hintKind)
	}
	for _, want := range k.snpKeys {
		k.alternative("SNPKEY", want, name+" evidence", hintKind)
	}
}

// otherKinds records the alternatives for other kinds of machines than this one.
func (k *checker) otherKinds(name string, td bool) {
	got := name + " evidence"
	for _, want := range k.codes {
		k.alternative("C", want, got, hintKind)
	}
	for _, want := range k.signers {
		k.alternative("S", want, got, hintKind)
	}
	if !td {
		for _, want := range k.tds {
			k.alternative("TD", want, got, hintKind)
		}
	}
}
