package kds

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/attest"
)

// evidenceKind identifies the evidence that no document of a policy can tell apart. It covers every claim except those
// that clearIncidentalClaims names. So a new claim can add a row to the preview, but cannot hide one.
type evidenceKind struct {
	policy   [32]byte
	claims   [32]byte // their hash
	keyBound bool
}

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

// hashValue resists collisions, so a workload cannot hide another one by choosing its claims. A seeded hash would not do, because
// under EGo the host chooses the seeds of package maphash.
func hashValue(v reflect.Value) [32]byte {
	buffer := hashBuffers.Get().(*[]byte)
	defer hashBuffers.Put(buffer)
	*buffer = appendValue((*buffer)[:0], v)
	return sha256.Sum256(*buffer)
}

// hashBuffers saves an allocation in each key release.
var hashBuffers = sync.Pool{New: func() any { return new([]byte) }}

// appendValue encodes everything that v refers to. A value of variable size begins with its size.
func appendValue(b []byte, v reflect.Value) []byte {
	switch kind := v.Kind(); {
	case v.CanUint():
		return binary.AppendUvarint(b, v.Uint())
	case v.CanInt():
		return binary.AppendVarint(b, v.Int())
	case kind == reflect.String:
		return append(appendSize(b, v.Len()), v.String()...)
	case kind == reflect.Bool, kind == reflect.Pointer:
		if v.IsZero() {
			return append(b, 0)
		}
		b = append(b, 1)
		if kind == reflect.Pointer {
			b = appendValue(b, v.Elem())
		}
	case kind == reflect.Array && v.Type().Elem().Kind() == reflect.Uint8:
		return append(b, v.Bytes()...)
	case kind == reflect.Array, kind == reflect.Slice:
		b = appendSize(b, v.Len())
		for i := range v.Len() {
			b = appendValue(b, v.Index(i))
		}
	case v.Type() == reflect.TypeFor[time.Time]():
		return binary.AppendVarint(b, v.Addr().Interface().(*time.Time).Unix())
	case kind == reflect.Struct:
		for i := range v.NumField() {
			b = appendValue(b, v.Field(i))
		}
	case kind == reflect.Map:
		return appendMap(b, v)
	default:
		return appendValue(b, reflect.ValueOf(fmt.Sprintf("%#v", v)))
	}
	return b
}

// appendMap encodes a map's entries in sorted order.
func appendMap(b []byte, m reflect.Value) []byte {
	key, value := reflect.New(m.Type().Key()).Elem(), reflect.New(m.Type().Elem()).Elem()
	entries := make([][]byte, 0, m.Len())
	for entry := m.MapRange(); entry.Next(); {
		key.SetIterKey(entry)
		value.SetIterValue(entry)
		entries = append(entries, appendValue(appendValue(nil, key), value))
	}
	slices.SortFunc(entries, bytes.Compare)
	b = appendSize(b, len(entries))
	for _, entry := range entries {
		b = append(b, entry...)
	}
	return b
}

func appendSize(b []byte, n int) []byte { return binary.AppendUvarint(b, uint64(n)) }
