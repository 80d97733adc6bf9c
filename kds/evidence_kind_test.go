package kds

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/govern"
)

// incidentalClaims do not tell kinds of evidence apart. Remove a claim from here when a policy begins to check it.
var incidentalClaims = strings.Fields(`.ReportData .Root .Collateral .Platform.PPID .Platform.ChipID
	.Platform.InstanceID .SNP.Report.ReportData .SNP.Report.ReportID .SNP.Report.ChipID .SNP.Report.R .SNP.Report.S
	.Azure.UserData .Azure.VM
	.Nitro.ModuleID .Nitro.Timestamp .Nitro.NotAfter .Nitro.UserData .Nitro.Nonce .Nitro.PublicKey`)

// changeEachField changes one part of the zero value v after another, and calls changed with the path of each.
func changeEachField(v reflect.Value, path string, changed func(path string)) {
	switch kind := v.Kind(); {
	case v.Type() == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(start))
	case v.Type() == reflect.TypeFor[attest.Root]():
		v.Set(reflect.ValueOf(attest.Root{Name: "other"}))
	case kind == reflect.Struct:
		for i := range v.NumField() {
			changeEachField(v.Field(i), path+"."+v.Type().Field(i).Name, changed)
		}
		return
	case kind == reflect.Array:
		for i := range v.Len() {
			changeEachField(v.Index(i), path, changed)
		}
		return
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		changed(path)
		changeEachField(v.Elem(), path, changed)
		return
	case kind == reflect.Slice:
		list := reflect.MakeSlice(v.Type(), 1, 1)
		changeEachField(list.Index(0), path, func(path string) {
			v.Set(list)
			changed(path)
		})
		return
	case kind == reflect.Map:
		key, value := reflect.ValueOf(2).Convert(v.Type().Key()), reflect.New(v.Type().Elem()).Elem()
		changeEachField(value, path, func(path string) {
			v.Set(reflect.MakeMap(v.Type()))
			v.SetMapIndex(key, value)
			changed(path)
		})
		return
	case kind == reflect.Bool:
		v.SetBool(true)
	default:
		v.Set(reflect.ValueOf(1).Convert(v.Type()))
	}
	changed(path)
}

func TestEveryClaimTellsEvidenceApart(t *testing.T) {
	t.Parallel()
	var claims attest.Claims
	previous := kindOfEvidence([32]byte{}, &claims, false)
	paths := map[string]bool{}
	changeEachField(reflect.ValueOf(&claims).Elem(), "", func(path string) {
		paths[path] = true
		isIncidental := slices.ContainsFunc(incidentalClaims, func(name string) bool {
			return strings.HasPrefix(path+".", name+".")
		})
		kind := kindOfEvidence([32]byte{}, &claims, false)
		if isSame := kind == previous; isSame != isIncidental {
			t.Fatalf("Claims%s is ignored: %t, want %t", path, isSame, isIncidental)
		}
		previous = kind
	})
	if len(paths) < 100 {
		t.Errorf("only %d claims were changed", len(paths))
	}
}

var allKinds = []enclave.Kind{
	enclave.SGX, enclave.TDX, enclave.SNP, enclave.AzureSNP, enclave.AzureTDX, enclave.Nitro, enclave.NitroTPM,
}

// verifiedOn returns the evidence of one image on the named machine, with that name as its report data.
func verifiedOn(t testing.TB, world *sim.World, kind enclave.Kind, name string) *attest.Verified {
	machine := must[*sim.Machine](t)(world.Machine(name))
	tee, err := machine.Launch(sim.Image{Kind: kind, Name: "app"})
	if err != nil {
		t.Fatalf("launch %s: %v", kind, err)
	}
	raw := must[[]byte](t)(tee.Quote(t.Context(), [64]byte{name[0]}))
	quote := must[*attest.Quote](t)(attest.ParseEvidence(raw))
	var collateral *attest.Collateral
	if !quote.TEE().OnAWS() {
		collateral = must[*attest.Collateral](t)(world.Collateral(t.Context(), raw))
	}
	verifier := must[*attest.Verifier](t)(attest.NewVerifier(attest.Config{Root: world.Root()}))
	return must[*attest.Verified](t)(verifier.Verify(quote, collateral, world.Now()))
}

func TestEqualMachinesShareARow(t *testing.T) {
	t.Parallel()
	world := sim.NewWorld([32]byte{'a'}, nil)
	rules := new(govern.Document).Enforce()
	for _, kind := range allKinds {
		a, b := verifiedOn(t, world, kind, "a"), verifiedOn(t, world, kind, "b")
		if kindOfEvidence([32]byte{}, new(a.Claims()), false) != kindOfEvidence([32]byte{}, new(b.Claims()), false) {
			t.Errorf("%s: two equal machines count as two kinds", kind)
		}
		rows := listVerdicts([]evidenceUse{{evidence: a, releases: 1}, {evidence: b, releases: 2}}, rules, rules)
		if len(rows) != 1 || rows[0].Releases != 3 {
			t.Errorf("%s: rows = %+v, want one with 3 releases", kind, rows)
		}
	}
}

func TestOnlyAPolicyThatLostARowIsIncomplete(t *testing.T) {
	t.Parallel()
	dropped, kept := [32]byte{1}, [32]byte{2}
	table := evidenceUses{
		older: map[evidenceKind]*evidenceUse{{policy: dropped}: {}},
		newer: map[evidenceKind]*evidenceUse{{policy: kept}: {}},
	}
	table.forgetOlderHalf()
	if !table.hasForgotten(dropped) || table.hasForgotten(kept) {
		t.Errorf("forgotten = %v, want only the policy of the older half", table.forgotten)
	}
}

// BenchmarkKindOfEvidence includes the copy of the claims that each key release makes for it.
func BenchmarkKindOfEvidence(b *testing.B) {
	world := sim.NewWorld([32]byte{'a'}, nil)
	for _, kind := range allKinds {
		evidence := verifiedOn(b, world, kind, "a")
		b.Run(string(kind), func(b *testing.B) {
			for b.Loop() {
				kindOfEvidence([32]byte{}, new(evidence.Claims()), false)
			}
		})
	}
}
