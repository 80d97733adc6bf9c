package kds

import (
	"encoding/binary"
	"fmt"
	"hash/maphash"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/claviger/claviger/attest"
)

// evidenceKind identifies the evidence that no document of a policy can tell apart. It covers every claim except those
// that clearIncidentalClaims names. So a new claim can add a row to the preview, but cannot hide one.
type evidenceKind struct {
	policy   [32]byte
	claims   uint64 // their hash
	keyBound bool
}

// kindSeed is secret, so a workload cannot hide another one by choosing claims with the same hash.
var kindSeed = maphash.MakeSeed()

// rolePCR is the PCR of a Nitro Enclave that measures the IAM role of its parent instance.
const rolePCR = 3

// kindOfEvidence returns the kind of the claims, some of which it clears.
func kindOfEvidence(policyID [32]byte, claims *attest.Claims, keyBound bool) evidenceKind {
	clearIncidentalClaims(claims)
	return evidenceKind{policy: policyID, claims: hashValue(reflect.ValueOf(claims)), keyBound: keyBound}
}

// clearIncidentalClaims clears the claims that would give each request, machine or day its own row.
func clearIncidentalClaims(c *attest.Claims) {
	c.ReportData = [64]byte{}
	c.Root = attest.Root{}                   // follows from the cluster and the processor
	c.Collateral = attest.CollateralClaims{} // max_age reads its dates, but the cluster renews it for all workloads
	c.Platform.PPID = [16]byte{}
	c.Platform.ChipID = [64]byte{}
	c.Platform.InstanceID = ""
	if report := c.SNP; report != nil {
		report.ReportData = [64]byte{}
		report.ReportID = [32]byte{}
		report.ChipID = [64]byte{}
		report.R, report.S = [48]byte{}, [48]byte{}
	}
	if vm := c.Azure; vm != nil {
		vm.UserData = nil
		vm.VM = nil // has the VM's id
	}
	if document := c.Nitro; document != nil {
		document.ModuleID = ""
		document.Timestamp, document.NotAfter = time.Time{}, time.Time{}
		document.UserData = nil
		document.Nonce = nil
		document.PublicKey = nil
		// No token names the other PCRs, which change with the instance or with AWS's firmware.
		named := attest.NitroTPMPCRs()
		if c.TEE == attest.Nitro {
			named = append(attest.NitroPCRs(), rolePCR)
		}
		maps.DeleteFunc(document.PCRs, func(n int, _ [48]byte) bool { return !slices.Contains(named, n) })
	}
}

func hashValue(v reflect.Value) uint64 {
	var h maphash.Hash
	h.SetSeed(kindSeed)
	writeValue(&h, v)
	return h.Sum64()
}

// writeValue hashes everything that v refers to. A value of variable size begins with its size.
func writeValue(h *maphash.Hash, v reflect.Value) {
	switch kind := v.Kind(); {
	case v.CanUint():
		writeNumber(h, v.Uint())
	case v.CanInt():
		writeNumber(h, uint64(v.Int()))
	case kind == reflect.String:
		writeNumber(h, uint64(v.Len()))
		h.WriteString(v.String())
	case kind == reflect.Bool:
		writeNumber(h, maphash.Comparable(kindSeed, v.Bool()))
	case kind == reflect.Pointer:
		writeNumber(h, maphash.Comparable(kindSeed, v.IsNil()))
		if !v.IsNil() {
			writeValue(h, v.Elem())
		}
	case kind == reflect.Array && v.Type().Elem().Kind() == reflect.Uint8:
		h.Write(v.Bytes())
	case kind == reflect.Array, kind == reflect.Slice:
		writeNumber(h, uint64(v.Len()))
		for i := range v.Len() {
			writeValue(h, v.Index(i))
		}
	case v.Type() == reflect.TypeFor[time.Time]():
		writeNumber(h, uint64(v.Addr().Interface().(*time.Time).Unix()))
	case kind == reflect.Struct:
		for i := range v.NumField() {
			writeValue(h, v.Field(i))
		}
	case kind == reflect.Map:
		writeNumber(h, hashMap(v))
	default:
		writeNumber(h, maphash.String(kindSeed, fmt.Sprintf("%#v", v)))
	}
}

// hashMap adds the hashes of a map's entries, so that their order does not matter.
func hashMap(m reflect.Value) (sum uint64) {
	key, value := reflect.New(m.Type().Key()).Elem(), reflect.New(m.Type().Elem()).Elem()
	for entry := m.MapRange(); entry.Next(); {
		key.SetIterKey(entry)
		value.SetIterValue(entry)
		sum += maphash.Comparable(kindSeed, [2]uint64{hashValue(key), hashValue(value)})
	}
	return sum
}

func writeNumber(h *maphash.Hash, n uint64) {
	var raw [8]byte
	binary.LittleEndian.PutUint64(raw[:], n)
	h.Write(raw[:])
}
