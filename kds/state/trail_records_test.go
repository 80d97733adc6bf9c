package state

import (
	"bytes"
	"errors"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

var exampleValues = knownValues{[]byte("cluster"), []byte("policy"), []byte("build")}

// A short record omits the three known values. For each, it has a two-byte length and the bytes that precede the value, or 0xffff if the value
// is absent. The rest of the record follows. Archives store this format, so it must not change.
func TestFormatOfShortRecords(t *testing.T) {
	t.Parallel()
	for record, short := range map[string]string{
		"a cluster, policy and build.": "\x00\x02a \x00\x02, \x00\x05 and .",
		"clusterbuild build":           "\x00\x00\xff\xff\x00\x00 build",
		"none":                         "\xff\xff\xff\xff\xff\xffnone",
	} {
		if got := exampleValues.shorten([]byte(record)); string(got) != short {
			t.Errorf("%q is shortened to %q, want %q", record, got, short)
		}
		if got := exampleValues.expand([]byte(short)); string(got) != record {
			t.Errorf("%q is expanded to %q, want %q", short, got, record)
		}
	}
}

// Encode sees only the short record. If the whole one exceeded maxTrailRecord, Apply would reject every attempt to release its key.
func TestLargestRecordOfEachTEEFitsTheTrail(t *testing.T) {
	t.Parallel()
	const most = math.MaxUint64
	const extraRegister = 48 // a record can have MRCONFIGID or PCR2 after the measurement of its decision
	clusterID := api.ID{1}
	for tee, lengths := range measurementLengths {
		length := slices.Max(lengths)
		measurement := bytes.Repeat([]byte{0xa1}, length+extraRegister)
		decision := Decision{Basis: Basis{Policy: [32]byte{2}}, Use: Use{Measurement: measurement[:length]}}
		record := api.Record{
			Label: api.RecordLabel, ClusterID: clusterID, Epoch: most, Realm: "sim-debug",
			Constraint: policy.Governed(decision.Basis.Policy).String(),
			Name:       strings.Repeat("n", api.MaxName), Purpose: strings.Repeat("p", api.MaxPurpose),
			Generation: most, Counter: most, Collateral: most, NodePolicy: most,
			TEE: tee, Measurement: measurement, Status: strings.Repeat("s", maxTCBStatus), Time: math.MaxInt64,
		}
		whole, err := record.Marshal()
		if err != nil {
			t.Fatal(err)
		}
		known := decision.knownValues(clusterID)
		if got := known.expand(known.shorten(whole)); !bytes.Equal(got, whole) {
			t.Errorf("%s: a record of %d bytes is expanded to %d, want the original record", tee, len(whole), len(got))
		}
	}
}

func FuzzShortRecords(f *testing.F) {
	f.Add([]byte("build policy cluster policy"))
	f.Add([]byte("\x00\x01a\xff\xff\x00\x09b"))
	f.Fuzz(func(t *testing.T, input []byte) {
		if record := exampleValues.expand(input); len(record) > maxTrailRecord {
			t.Errorf("a record of %d bytes, want at most %d", len(record), maxTrailRecord)
		}
		record := input[:min(len(input), maxTrailRecord)]
		short := exampleValues.shorten(record)
		if got := exampleValues.expand(short); len(short) > maxShortRecord || !bytes.Equal(got, record) {
			t.Errorf("%q became %q, and then %q, want the original record", record, short, got)
		}
	})
}

func TestReleaseWithAMalformedShortRecordIsRejected(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	for name, short := range map[string]string{
		"a missing length":        "\x00\x00\x00\x00\x00",
		"a length beyond the end": "\x00\x00\x00\x00\x00\x02a",
		"an empty record":         "\xff\xff\xff\xff\xff\xff",
		"a long record":           strings.Repeat("\x00", maxTrailRecord),
	} {
		e := auditedBatch(t, releaseOf(ordersPolicy(t, m), 1, 0))
		e.Records[0] = []byte(short)
		if out := mustApply(t, m, e).(ReleasedTogether); !errors.Is(out.Results[0].Err, errNoRecord) {
			t.Errorf("%s: %+v, want errNoRecord", name, out.Results)
		}
	}
	expectTrail(t, m, fromStart, "")
}
