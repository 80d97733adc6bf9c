package buildmatch

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// IDOfRecord returns 16 hex digits that tell builds apart. For an enclave, they are the start of MRENCLAVE. No single register
// identifies a VM, so its id is a hash of all of them. Saved audit lines contain the id, so it must not change.
//
// Somebody who writes two builds can give them the same id. So an id may select what to revoke, but never what to allow.
func IDOfRecord(b api.Build) string {
	if attest.TEE(b.TEE) == attest.SGX {
		return fmt.Sprintf("%.16s", b.Measurement)
	}
	hash := sha256.New()
	fmt.Fprintf(hash, "claviger/build-id/v1 %s", b.TEE)
	for _, r := range Registers(b) {
		fmt.Fprintf(hash, " %s=%s", r.Name, r.Value)
	}
	return fmt.Sprintf("%.8x", hash.Sum(nil))
}

// ID returns the id of the build that has an entry's measurements, and zeros in all other registers.
func ID(entry govern.Alternative) string { return IDOfRecord(recordOfEntry(entry)) }

var idPattern = lazyregexp.New(`^[0-9a-f]{16}$`)

// IsID reports whether a text has the form of an id.
func IsID(text string) bool { return idPattern.MatchString(text) }

// Label returns an entry's name, or else its id.
func Label(entry govern.Alternative) string { return cmp.Or(entry.Name, ID(entry)) }

// SameCode reports whether two entries differ at most in the machines and the firmware that they accept. It does not rely on ids.
func SameCode(a, b govern.Alternative) bool {
	sameImage := hasCodeOf(a, OfEntry(b)) && hasCodeOf(b, OfEntry(a))
	return sameImage || reflect.DeepEqual(recordOfEntry(a), recordOfEntry(b))
}

// HasBuildOf reports whether an entry is for the same build as one of the others, perhaps on other firmware or machines.
// SameImage is too loose for that: it also holds for a build's replacement with another kernel or application.
func HasBuildOf(entry govern.Alternative, others []govern.Alternative) bool {
	return IdentifiesBuild(entry) && slices.ContainsFunc(others, func(other govern.Alternative) bool { return SameCode(entry, other) })
}

// IdentifiesBuild reports whether an entry measures a workload's code. An entry for a signer or a firmware allows many builds.
func IdentifiesBuild(entry govern.Alternative) bool {
	measuresEnclave := entry.SGX != nil && entry.SGX.Enclave != ""
	measuresKernel := entry.SNP != nil && entry.SNP.Measurement != "" && entry.SNP.KernelHashes
	return measuresEnclave || measuresKernel || ImageOf(entry) != ""
}

// RecordOfQuote returns the build as an audit trail would record it. Nothing is verified.
func RecordOfQuote(q *attest.Quote) api.Build {
	values := map[string]string{}
	paravisor, pcrs := q.Azure()
	switch {
	case q.Nitro() != nil:
		pcrs = q.Nitro().PCRs
	case paravisor != nil:
		values["measurement"] = hex.EncodeToString(paravisor)
	case q.SGX() != nil:
		values["enclave"] = hex.EncodeToString(q.SGX().Report.MREnclave[:])
	case q.TDX() != nil:
		body := &q.TDX().Body
		values["mrtd"] = hex.EncodeToString(body.MRTD[:])
		values[ConfigID] = hex.EncodeToString(body.MRConfigID[:])
		for n, value := range body.RTMR {
			values[fmt.Sprint("rtmr", n)] = hex.EncodeToString(value[:])
		}
	case q.SNP() != nil:
		values["measurement"] = hex.EncodeToString(q.SNP().Measurement[:])
		values["host_data"] = hex.EncodeToString(q.SNP().HostData[:])
	}
	for n, value := range pcrs {
		values[fmt.Sprint("pcr", n)] = hex.EncodeToString(value)
	}
	return recordOf(q.TEE(), values)
}

func recordOfEntry(entry govern.Alternative) api.Build {
	values := measurementsOf(entry)
	if x := entry.SGX; x != nil && x.Product != nil {
		values["enclave"] = fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "claviger/signer-id/v1 %s %d", x.Signer, *x.Product)))
	}
	return recordOf(KindOf(entry), values)
}

// recordOf arranges measurements as api.Record.Build does. They are named as in a document, and a missing one counts as zero.
func recordOf(kind attest.TEE, values map[string]string) api.Build {
	const sha256Digits, sha384Digits = 64, 96
	orZeros := func(name string, digits int) string { return cmp.Or(values[name], strings.Repeat("0", digits)) }
	unlessZero := func(name string) string {
		if isZero(values[name]) {
			return ""
		}
		return values[name]
	}
	pcrs := func(numbers []int, digits int) map[int]string {
		list := map[int]string{}
		for _, n := range numbers {
			list[n] = orZeros(fmt.Sprint("pcr", n), digits)
		}
		return list
	}

	b := api.Build{TEE: string(kind), Measurement: cmp.Or(values["enclave"], values["mrtd"], values["measurement"], values["id_key"])}
	switch kind {
	case attest.TDX:
		b.ConfigID = unlessZero(ConfigID)
		for n := range 4 {
			b.RTMR = append(b.RTMR, orZeros(fmt.Sprint("rtmr", n), sha384Digits))
		}
	case attest.SNP:
		b.HostData = unlessZero("host_data")
	case attest.AzureTDX, attest.AzureSNP:
		b.PCRs = pcrs(attest.AzureBootPCRs(), sha256Digits)
	case attest.NitroTPM:
		b.PCRs = pcrs(attest.NitroTPMPCRs(), sha384Digits)
		b.Measurement = b.PCRs[4]
	case attest.Nitro:
		b.PCRs = pcrs(attest.NitroPCRs(), sha384Digits)
		b.Measurement = b.PCRs[0]
	}
	return b
}
