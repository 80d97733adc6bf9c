package govern

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// String describes the code and the platforms that an alternative allows. It begins with the name, if there is one.
func (a *Alternative) String() string {
	var parts []string
	if a.Name != "" {
		parts = append(parts, a.Name+":")
	}
	if x := a.SGX; x != nil && x.Enclave != "" {
		parts = append(parts, "the SGX enclave "+x.Enclave)
	} else if x != nil && x.Product != nil {
		parts = append(parts, fmt.Sprintf("SGX enclaves that %s signed as product %d, from security version %d on",
			x.Signer, *x.Product, x.MinSVN))
	}
	if x := a.TDX; x != nil {
		parts = append(parts, "TDs with")
		for _, t := range x.tokenFields() {
			if *t.value != "" {
				parts = append(parts, t.name+" "+*t.value)
			}
		}
		if x.FirmwareOnly {
			parts = append(parts, "and ANY kernel under that firmware")
		}
	}
	if a.SNP != nil {
		parts = append(parts, a.SNP.describe())
	}
	if a.PCRs != nil {
		parts = append(parts, "as the paravisor of a VM on Azure with")
		for _, n := range slices.Sorted(maps.Keys(*a.PCRs)) {
			parts = append(parts, fmt.Sprintf("PCR%d %s", n, (*a.PCRs)[n]))
		}
	}
	if a.onAWS() {
		parts = append(parts, a.describeAWS())
	}
	if a.StatelessTPM {
		parts = append(parts, "if its virtual TPM has no state from the host")
	}
	if a.BoundReport {
		parts = append(parts, "with a fresh hardware report for each quote")
	}
	if t := a.TCB; t != nil {
		if len(t.Accept) > 0 {
			parts = append(parts, "on platforms that are "+strings.Join(t.Accept, " or "))
		}
		if len(t.Advisories) > 0 {
			parts = append(parts, "with no advisories other than "+strings.Join(t.Advisories, " "))
		}
		if t.MinEvaluation > 0 {
			parts = append(parts, fmt.Sprintf("by collateral of evaluation %d or later", t.MinEvaluation))
		}
		if t.MaxAge != "" {
			parts = append(parts, "no older than "+t.MaxAge)
		}
	}
	return strings.Join(parts, " ")
}

func (x *SNP) describe() string {
	parts := []string{"SEV-SNP guests with"}
	if x.Measurement != "" {
		parts = append(parts, "MEASUREMENT "+x.Measurement)
	}
	if x.IDKey != "" {
		if x.Measurement != "" {
			parts = append(parts, "or any")
		}
		parts = append(parts, "launch that "+x.IDKey+" signed")
	}
	if x.MinGuestSVN > 0 {
		parts = append(parts, fmt.Sprintf("from GUEST_SVN %d on", x.MinGuestSVN))
	}
	if x.HostData != "" {
		parts = append(parts, "HOST_DATA "+x.HostData)
	}
	if x.VMPL > 0 {
		parts = append(parts, fmt.Sprintf("VMPL %d", x.VMPL))
	}
	if x.KernelHashes {
		parts = append(parts, "whose host adds the kernel to the measurement")
	}
	if x.FirmwareOnly {
		parts = append(parts, "and ANY kernel under that firmware")
	}
	if len(x.Processors) > 0 {
		parts = append(parts, "on "+strings.Join(x.Processors, " or "))
	}
	if len(x.MinTCB) > 0 {
		parts = append(parts, "with firmware from "+strings.Join(x.MinTCB, " and ")+" on")
	}
	return strings.Join(parts, " ")
}

// Describe describes the document in words, with one line for each setting.
func (d *Document) Describe() []string { return Differences(nil, d) }

// Differences describes, for approvers, the changes from the previous document to d. For a policy's first document,
// previous is nil.
func Differences(previous, d *Document) []string {
	var out []string
	addLine := func(format string, args ...any) { out = append(out, fmt.Sprintf(format, args...)) }
	before := &Document{}
	if previous != nil {
		before = previous
	}

	for i := range d.Allow {
		entry := &d.Allow[i]
		at := indexOfAlternative(before.Allow, entry)
		switch {
		case at < 0:
			addLine("allows    %s", entry)
		case before.Allow[at].Name == entry.Name:
		case before.Allow[at].Name == "":
			addLine("names     %s", entry)
		case entry.Name == "":
			addLine("takes the name from %s", &before.Allow[at])
		default:
			addLine("renames   %s to %s", before.Allow[at].Name, entry)
		}
	}
	for i := range before.Allow {
		if indexOfAlternative(d.Allow, &before.Allow[i]) < 0 {
			addLine("revokes   %s", &before.Allow[i])
		}
	}
	if len(d.Allow) == 0 {
		addLine("allows no builds")
	}

	keyRules := describeKeyRules(d.Keys)
	firstWithRules := previous == nil && len(d.Keys) > 0
	if firstWithRules || (previous != nil && keyRules != describeKeyRules(previous.Keys)) {
		addLine("has keys  %s", keyRules)
	}
	if d.Freshness != before.Freshness {
		addLine("evidence  %s", describeFreshness(d.Freshness))
	}

	for _, key := range keysNotIn(d.Approvers.Keys, before.Approvers.Keys) {
		addLine("approver  %s", key)
	}
	for _, key := range keysNotIn(before.Approvers.Keys, d.Approvers.Keys) {
		addLine("no longer an approver: %s", key)
	}
	if before.Approvers.Threshold != d.Approvers.Threshold || len(before.Approvers.Keys) != len(d.Approvers.Keys) {
		addLine("changes   need %d of %d approvers%s", d.Approvers.Threshold, len(d.Approvers.Keys), describeFormerThreshold(previous))
	}

	if limits := describeLimits(d.Limits); limits != describeLimits(before.Limits) {
		addLine("releases  %s", limits)
	}
	for _, key := range keysNotIn(d.Writers, before.Writers) {
		addLine("writer    of secrets, alone: %s", key)
	}
	for _, key := range keysNotIn(before.Writers, d.Writers) {
		addLine("no longer a writer: %s", key)
	}
	if certificates := d.Certificates.describe(); certificates != before.Certificates.describe() {
		addLine("certificates %s", certificates)
	}
	if d.Frozen {
		addLine("FREEZES the policy: nobody can change it afterwards")
	}
	return out
}

// keysNotIn returns the elements of keys that are not in others.
func keysNotIn(keys, others []string) []string {
	return slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return slices.Contains(others, key) })
}

func describeFreshness(freshness string) string {
	if freshness == FreshKey {
		return "may be as old as the client's TLS key, as with EGo's own helpers"
	}
	return "is made for each connection"
}

func describeLimits(l *Limits) string {
	if l == nil {
		return "unlimited"
	}
	return fmt.Sprintf("up to %d per minute on each node", l.ReleasesPerMinute)
}

func describeFormerThreshold(old *Document) string {
	if old == nil {
		return ""
	}
	return fmt.Sprintf(", previously %d of %d", old.Approvers.Threshold, len(old.Approvers.Keys))
}

func indexOfAlternative(list []Alternative, a *Alternative) int {
	return slices.IndexFunc(list, func(b Alternative) bool { return a.equal(&b) })
}

func describeKeyRules(list []KeyRule) string {
	if len(list) == 0 {
		return "of every name and purpose"
	}
	out := make([]string, len(list))
	for i := range list {
		out[i] = list[i].String()
	}
	return strings.Join(out, ", ")
}
