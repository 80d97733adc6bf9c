package state

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/govern"
)

// All nodes reject entries about AMD and Azure machines while an older build may be a member, because that build would halt at
// some of them.
func TestAMDAndAzureNeedTheirLevel(t *testing.T) {
	t.Parallel()
	low := genesisEntry(t)
	low.Level = LevelMakers - 1
	first := admitEntry()
	first.Level = LevelMakers
	m := machineWith(t, low, collateralEntry(1), first)

	amd := CollateralKey{TEE: "snp", CA: "Genoa"}
	set, key := collateralEntry(1), releaseEntry(1)
	set.Key, key.CollateralKey = amd, amd
	guest := admitEntry()
	guest.Slot, guest.ServerID, guest.PlatformID, guest.Level = "b", [32]byte{9}, [32]byte{9}, LevelMakers
	guest.TEE, guest.CollateralKey, guest.Measurement = "snp", amd, make([]byte, lenSNP)
	// All builds know TDX collateral, but older ones do not know Azure's TDX measurements.
	vm := *guest
	vm.TEE, vm.CollateralKey, vm.Measurement = "azure-tdx", CollateralKey{TEE: "tdx", CA: "platform"}, make([]byte, lenAzure)
	used := releaseOf(&Policy{ID: [32]byte{1}, Last: [32]byte{1}}, 1, 1)
	used.Use.TEE, used.Use.Measurement = "azure-tdx", make([]byte, lenAzure)
	for name, e := range map[string]Entry{"collateral": set, "a release": key, "a guest": guest, "a VM on Azure": &vm, "a use by a VM on Azure": used} {
		expectRejected(t, name, m, e, ErrLevel)
	}
}

// A build of level 11 cannot read a min_tcb with a mitigation bit or the alias check. So all nodes refuse it until the level rises.
func TestMitigationsNeedTheirLevel(t *testing.T) {
	t.Parallel()
	for _, least := range []string{"genoa-snp27-mit1", "genoa-aliascheck"} {
		low, first := genesisEntry(t), admitEntry()
		low.Level, first.Level = LevelMitigations-1, LevelMitigations
		m := machineWith(t, low, collateralEntry(1), first)
		mustApply(t, m, operatorSigned(adminStatement(t, m, acmeTeam(alice))))
		create := approvedBy(t, createStatement(t, policyDocument(1, func(d *govern.Document) {
			d.Allow = []govern.Alternative{{SNP: &govern.SNP{Measurement: strings.Repeat("a1", 48), KernelHashes: true, MinTCB: []string{least}}}}
		})), alice)
		expectRejected(t, least, m, create, ErrLevel)
		mustApply(t, m, &RaiseLevel{Epoch: 1, Level: LevelMitigations})
		mustApply(t, m, create)
	}
}

// A build of level 12 cannot read these alternatives. So all nodes refuse them until the level rises.
func TestAzureDemandsNeedTheirLevel(t *testing.T) {
	t.Parallel()
	r := strings.Repeat("b2", 32)
	launch, pcrs := &govern.SNP{Measurement: strings.Repeat("a1", 48)}, &govern.PCRs{4: r, 8: r, 9: r, 11: r, 12: r}
	for name, a := range map[string]govern.Alternative{
		"stateless_tpm": {SNP: launch, PCRs: pcrs, StatelessTPM: true},
		"bound_report":  {SNP: launch, PCRs: pcrs, BoundReport: true},
		"a bulletin":    {SNP: launch, PCRs: pcrs, TCB: &govern.TCB{Advisories: []string{"AMD-SB-3020"}}},
	} {
		low := genesisEntry(t)
		low.Level = LevelAzureDemands - 1
		m := machineWith(t, low, collateralEntry(1), admitEntry())
		mustApply(t, m, operatorSigned(adminStatement(t, m, acmeTeam(alice))))
		create := approvedBy(t, createStatement(t, policyDocument(1, func(d *govern.Document) { d.Allow = []govern.Alternative{a} })), alice)
		expectRejected(t, name, m, create, ErrLevel)
		mustApply(t, m, &RaiseLevel{Epoch: 1, Level: LevelAzureDemands})
		mustApply(t, m, create)
	}
}
