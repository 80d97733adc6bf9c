package buildmatch

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// fieldsByVerdict lists every field of a policy entry, by the verdict that Compare must give when the entry sets only that field, to a
// value that the build's record does not have.
var fieldsByVerdict = map[Verdict]string{
	Contradicts: `sgx.enclave tdx.mrtd tdx.rtmr0 tdx.rtmr1 tdx.rtmr2 tdx.rtmr3 tdx.mrconfigid snp.measurement snp.host_data pcrs
		nitro_tpm.pcr2 nitro_tpm.pcr4 nitro_tpm.pcr8 nitro_tpm.pcr9 nitro_tpm.pcr11 nitro_tpm.pcr12 nitro.pcr0 nitro.pcr1 nitro.pcr2`,
	Depends: `sgx.signer sgx.product sgx.min_svn tdx.mrsignerseam tdx.mrowner tdx.mrownerconfig tdx.mrservicetd tdx.xfam
		snp.id_key snp.min_guest_svn snp.vmpl nitro.pcr3 stateless_tpm bound_report`,
	Matches: `name tdx.firmware_only_unsafe snp.firmware_only_unsafe snp.kernel_hashes snp.processors snp.min_tcb
		tcb.accept tcb.advisories tcb.min_evaluation tcb.max_age`,
}

// emptyEntries has an entry without requirements for each kind of TEE.
var emptyEntries = map[string]govern.Alternative{
	"sgx":       {SGX: &govern.SGX{}},
	"tdx":       {TDX: &govern.TDX{}},
	"snp":       {SNP: &govern.SNP{}},
	"azure-tdx": {TDX: &govern.TDX{}, PCRs: &govern.PCRs{}},
	"azure-snp": {SNP: &govern.SNP{}, PCRs: &govern.PCRs{}},
	"nitro-tpm": {NitroTPM: &govern.NitroTPM{}},
	"nitro":     {Nitro: &govern.Nitro{}},
}

// recordedBuild returns the build of a complete record, in which every byte is 0xaa.
func recordedBuild(tee string) api.Build {
	sizes := map[string]int{"sgx": 32, "tdx": 288, "snp": 80, "azure-tdx": 272, "azure-snp": 272, "nitro-tpm": 288, "nitro": 144}
	record := api.Record{TEE: tee, Measurement: bytes.Repeat([]byte{0xaa}, sizes[tee])}
	return record.Build()
}

func jsonName(field reflect.StructField) string {
	name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
	return name
}

func setNonZero(t *testing.T, field reflect.Value) {
	t.Helper()
	for _, sample := range []any{"bb", true, uint16(1), uint64(1), new(uint16(0)), []string{"bb"}, &govern.PCRs{4: "bb"}} {
		if value := reflect.ValueOf(sample); value.Type() == field.Type() {
			field.Set(value)
			return
		}
	}
	t.Fatalf("setNonZero needs a sample of the type %s", field.Type())
}

// entriesWithOneField returns an entry for each field of govern.Alternative, by the field's path in a document.
func entriesWithOneField(t *testing.T) map[string]govern.Alternative {
	entries := map[string]govern.Alternative{}
	for outer := range reflect.TypeFor[govern.Alternative]().Fields() {
		entry, namesTEE := emptyEntries[strings.ReplaceAll(jsonName(outer), "_", "-")]
		if !namesTEE {
			entry = emptyEntries["azure-snp"]
		}
		member := reflect.ValueOf(&entry).Elem().FieldByIndex(outer.Index)
		if outer.Type.Kind() != reflect.Pointer || outer.Type.Elem().Kind() != reflect.Struct {
			setNonZero(t, member)
			entries[jsonName(outer)] = entry
			continue
		}
		for inner := range outer.Type.Elem().Fields() {
			member.Set(reflect.New(outer.Type.Elem()))
			setNonZero(t, member.Elem().FieldByIndex(inner.Index))
			entries[jsonName(outer)+"."+jsonName(inner)] = entry
		}
	}
	return entries
}

func TestEveryFieldOfAnEntryIsCompared(t *testing.T) {
	entries := entriesWithOneField(t)
	for verdict, paths := range fieldsByVerdict {
		for path := range strings.FieldsSeq(paths) {
			entry, found := entries[path]
			if !found {
				t.Fatalf("fieldsByVerdict lists %s twice, or an entry has no such field", path)
			}
			delete(entries, path)
			want := Result{Verdict: verdict}
			if verdict == Depends {
				want.Unrecorded = []string{path[strings.Index(path, ".")+1:]}
			}
			if got := Compare(entry, OfRecord(recordedBuild(string(KindOf(entry))))); !reflect.DeepEqual(got, want) {
				t.Errorf("%s: comparison with a record = %+v, want %+v", path, got, want)
			}
			if got := Compare(entry, OfEntry(entry)); !got.PinsAll {
				t.Errorf("%s: comparison with the entry's own build = %+v, want PinsAll", path, got)
			}
		}
	}
	for path := range entries {
		t.Errorf("%s is new: decide how Compare treats it, and add it to fieldsByVerdict", path)
	}
}

func TestEveryFieldOfABuildIsARegister(t *testing.T) {
	for field := range reflect.TypeFor[api.Build]().Fields() {
		used := false
		for tee := range emptyEntries {
			without := recordedBuild(tee)
			reflect.ValueOf(&without).Elem().FieldByIndex(field.Index).SetZero()
			used = used || !slices.Equal(Registers(without), Registers(recordedBuild(tee)))
		}
		if !used {
			t.Errorf("Registers ignores api.Build.%s", field.Name)
		}
	}
}

func TestEntryMatchesOnlyItsKindOfTEE(t *testing.T) {
	for entryTEE, entry := range emptyEntries {
		for buildTEE := range emptyEntries {
			want := Contradicts
			if entryTEE == buildTEE {
				want = Matches
			}
			if got := Compare(entry, OfRecord(recordedBuild(buildTEE))).Verdict; got != want {
				t.Errorf("entry for %s, build for %s: verdict = %d, want %d", entryTEE, buildTEE, got, want)
			}
		}
	}
}

func TestAbsentConfigIDIsZeroOnlyInARecord(t *testing.T) {
	pod := govern.Alternative{TDX: &govern.TDX{MRTD: "aa", ConfigID: "01"}}
	build := api.Build{TEE: "tdx", Measurement: "aa"}
	if got := Compare(pod, OfRecord(build)); got.Verdict != Contradicts {
		t.Errorf("comparison with a record = %+v, want a contradiction", got)
	}
	if got := Compare(pod, OfUsage(build)); fmt.Sprint(got.Unrecorded) != "[mrconfigid]" {
		t.Errorf("comparison with a holder = %+v, want it to depend on mrconfigid", got)
	}
}

func TestMatchBuild(t *testing.T) {
	t.Parallel()
	type entry = govern.Alternative
	sgx := entry{SGX: &govern.SGX{Enclave: "aa"}}
	tdx := entry{TDX: &govern.TDX{MRTD: "aa", RTMR1: "bb", RTMR2: "cc"}}
	snp := entry{SNP: &govern.SNP{Measurement: "aa", Processors: []string{"genoa", "turin"}}}
	azure := entry{SNP: snp.SNP, PCRs: &govern.PCRs{4: "bb"}, StatelessTPM: true}
	nitro := entry{Nitro: &govern.Nitro{PCR0: "aa", PCR1: "bb", PCR2: "cc"}}
	for name, c := range map[string]struct {
		entry, build      entry
		pinsAll, mayAllow bool
	}{
		"same enclave":       {sgx, sgx, true, true},
		"with TCB rules":     {entry{SGX: sgx.SGX, TCB: &govern.TCB{MaxAge: "P1D"}}, sgx, true, true},
		"pasted TCB rules":   {sgx, entry{SGX: sgx.SGX, TCB: &govern.TCB{MaxAge: "P1D"}}, true, true},
		"other enclave":      {entry{SGX: &govern.SGX{Enclave: "ab"}}, sgx, false, false},
		"signer":             {entry{SGX: &govern.SGX{Signer: "aa"}}, sgx, false, true},
		"other TEE":          {tdx, sgx, false, false},
		"other kernel":       {entry{TDX: &govern.TDX{MRTD: "aa", RTMR1: "bb", RTMR2: "dd"}}, tdx, false, false},
		"any kernel":         {entry{TDX: &govern.TDX{MRTD: "aa", FirmwareOnly: true}}, tdx, false, true},
		"other processors":   {entry{SNP: &govern.SNP{Measurement: "aa", Processors: []string{"milan"}}}, snp, true, true},
		"same Azure image":   {azure, azure, true, true},
		"only the PCRs":      {azure, entry{PCRs: azure.PCRs}, true, true},
		"only the paravisor": {azure, snp, true, true},
		"PCRs of no enclave": {sgx, entry{PCRs: azure.PCRs}, false, false},
		"other Azure image":  {entry{SNP: snp.SNP, PCRs: &govern.PCRs{4: "cc"}, StatelessTPM: true}, azure, false, false},
		"paravisor's signer": {entry{SNP: &govern.SNP{IDKey: "ee"}, PCRs: azure.PCRs}, azure, false, true},
		"with an IAM role":   {entry{Nitro: &govern.Nitro{PCR0: "aa", PCR1: "bb", PCR2: "cc", PCR3: "dd"}}, nitro, true, true},
	} {
		result := Compare(c.entry, OfEntry(c.build))
		mayAllow := result.Verdict != Contradicts
		if result.PinsAll != c.pinsAll || mayAllow != c.mayAllow {
			t.Errorf("%s: pins all: %v, may allow: %v; want %v and %v", name, result.PinsAll, mayAllow, c.pinsAll, c.mayAllow)
		}
	}
}

func TestImageOf(t *testing.T) {
	t.Parallel()
	type entry = govern.Alternative
	for name, build := range map[string]func(machine, image string) entry{
		"TDX": func(m, i string) entry {
			return entry{TDX: &govern.TDX{MRTD: m, RTMR0: m, RTMR1: m + i, RTMR2: i, ConfigID: "00"}}
		},
		"TDX pod": func(m, i string) entry { return entry{TDX: &govern.TDX{MRTD: m, RTMR2: "ee", ConfigID: i}} },
		"SNP pod": func(m, i string) entry { return entry{SNP: &govern.SNP{Measurement: m, HostData: i}} },
		"Azure": func(m, i string) entry {
			return entry{SNP: &govern.SNP{Measurement: m}, PCRs: &govern.PCRs{2: m, 4: i}}
		},
		"NitroTPM": func(m, i string) entry { return entry{NitroTPM: &govern.NitroTPM{PCR2: m, PCR4: i}} },
		"Nitro":    func(m, i string) entry { return entry{Nitro: &govern.Nitro{PCR0: i, PCR3: m}} },
	} {
		image := ImageOf(build("aa", "11"))
		if image != ImageOf(build("bb", "11")) || image == ImageOf(build("aa", "22")) {
			t.Errorf("%s: %q depends on the machine, or not on the image", name, image)
		}
	}
}
