package audit

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// register is a measurement, under the name of its field in a policy document.
type register struct{ name, value string }

func isZero(value string) bool { return strings.Trim(value, "0") == "" }

// registersOf returns the measurements that the trail has of a build. An empty value stands for zeros.
func registersOf(b api.Build) (list []register) {
	switch attest.TEE(b.TEE) {
	case attest.SGX:
		list = []register{{"enclave", b.Measurement}}
	case attest.TDX:
		list = []register{{"mrtd", b.Measurement}, {"mrconfigid", b.ConfigID}}
	case attest.AzureTDX:
		list = []register{{"mrtd", b.Measurement}}
	case attest.SNP:
		list = []register{{"measurement", b.Measurement}, {"host_data", b.HostData}}
	case attest.NitroTPM, attest.Nitro: // Measurement repeats one of the PCRs
	default:
		list = []register{{"measurement", b.Measurement}}
	}
	for n, value := range b.RTMR {
		list = append(list, register{fmt.Sprint("rtmr", n), value})
	}
	for _, n := range slices.Sorted(maps.Keys(b.PCRs)) {
		list = append(list, register{fmt.Sprint("pcr", n), b.PCRs[n]})
	}
	return list
}

// buildID returns 16 hex digits that tell builds apart. For an enclave, they are the start of MRENCLAVE. No single register
// identifies a VM, so its id is a hash of all of them. Saved lines contain the id, so it must not change.
func buildID(b api.Build) string {
	if attest.TEE(b.TEE) == attest.SGX {
		return fmt.Sprintf("%.16s", b.Measurement)
	}
	hash := sha256.New()
	fmt.Fprintf(hash, "claviger/build-id/v1 %s", b.TEE)
	for _, r := range registersOf(b) {
		fmt.Fprintf(hash, " %s=%s", r.name, r.value)
	}
	return fmt.Sprintf("%.8x", hash.Sum(nil))
}

// pinsOf returns the kind of evidence that a policy's entry is for, and what it requires of the code. An empty value requires nothing.
func pinsOf(entry govern.Alternative) (tee attest.TEE, pins map[string]string) {
	if x := entry.SGX; x != nil {
		return attest.SGX, map[string]string{"enclave": x.Enclave, "signer": x.Signer}
	}
	if x := entry.Nitro; x != nil {
		return attest.Nitro, map[string]string{"pcr0": x.PCR0, "pcr1": x.PCR1, "pcr2": x.PCR2, "pcr3": x.PCR3}
	}
	if x := entry.NitroTPM; x != nil {
		return attest.NitroTPM, map[string]string{"pcr2": x.PCR2, "pcr4": x.PCR4, "pcr8": x.PCR8, "pcr9": x.PCR9, "pcr11": x.PCR11, "pcr12": x.PCR12}
	}
	var onAzure attest.TEE
	if x := entry.SNP; x != nil {
		tee = attest.SNP
		onAzure = attest.AzureSNP
		pins = map[string]string{"measurement": x.Measurement, "host_data": x.HostData, "id_key": x.IDKey}
	}
	if x := entry.TDX; x != nil {
		tee = attest.TDX
		onAzure = attest.AzureTDX
		pins = map[string]string{
			"mrtd": x.MRTD, "rtmr0": x.RTMR0, "rtmr1": x.RTMR1, "rtmr2": x.RTMR2, "rtmr3": x.RTMR3,
			"mrconfigid": x.ConfigID, "mrowner": x.Owner, "mrownerconfig": x.OwnerConfig,
		}
	}
	if entry.PCRs == nil {
		return tee, pins
	}
	for n, value := range *entry.PCRs {
		pins[fmt.Sprint("pcr", n)] = value
	}
	return onAzure, pins
}

// matchEntry reports whether no measurement of a build contradicts an entry. It also returns the entry's fields that the trail
// does not record. It ignores requirements on the platform, such as the TCB.
func matchEntry(entry govern.Alternative, b api.Build) (matches bool, unrecorded []string) {
	tee, pins := pinsOf(entry)
	if string(tee) != b.TEE {
		return false, nil
	}
	maps.DeleteFunc(pins, func(_, value string) bool { return value == "" })
	for _, r := range registersOf(b) {
		want, pinned := pins[r.name]
		bothZero := isZero(want) && isZero(r.value)
		if pinned && want != r.value && !bothZero {
			return false, nil
		}
		delete(pins, r.name)
	}
	return true, slices.Sorted(maps.Keys(pins))
}

// matchingEntries names the entries of a document that match a build, counted from 1. It returns "" if there are none.
func matchingEntries(d *govern.Document, b api.Build) string {
	var names []string
	for i, entry := range d.Allow {
		matches, unrecorded := matchEntry(entry, b)
		if !matches {
			continue
		}
		name := fmt.Sprint("entry ", i+1)
		if len(unrecorded) > 0 {
			name += " (if it has that entry's " + strings.Join(unrecorded, " and ") + ")"
		}
		names = append(names, name)
	}
	return strings.Join(names, " and ")
}

// describeStanding says which entries of the policy match a build, or which change has removed the last of them.
func (s *session) describeStanding(b api.Build) string {
	var later *api.PolicyStep // the next change of the document
	for i, e := range slices.Backward(s.history) {
		if e.Document == nil {
			continue
		}
		entries := matchingEntries(e.Document, b)
		switch {
		case entries == "":
			later = &s.policy.Steps[i]
		case later == nil:
			return "matches " + entries + " of the policy"
		default:
			return fmt.Sprintf("is REVOKED: it matched %s of the policy until %s", entries, later.Time.Format(time.RFC3339))
		}
	}
	return "matches no entry of the policy"
}

// adviseRevocation says how to revoke each entry of the current policy that matches a build. The commands are dry runs, and
// name the policy by its id, because another policy may have taken its name.
func (s *session) adviseRevocation(b api.Build) (advice []string) {
	key := remedy.Path(cmp.Or(s.keyFile, "YOUR_KEY"))
	for i, entry := range govern.InForce(s.history).Allow {
		if matches, _ := matchEntry(entry, b); !matches {
			continue
		}
		build, ok := policy.RevokeArgument(entry)
		if !ok {
			advice = append(advice, fmt.Sprintf("edit entry %d, which also allows other builds; see docs/how-to/revoke.md", i+1))
			continue
		}
		advice = append(advice, fmt.Sprintf("claviger policy revoke %s %s --key %s%s --dry-run", s.policy.ID, remedy.Word(build), key, s.cluster.SameCluster()))
	}
	return advice
}
