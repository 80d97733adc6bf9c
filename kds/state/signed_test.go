package state

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// The state keeps the operators' signatures of its node policy. Restore rejects a policy that does not match them.
func TestNodePolicyKeepsItsProof(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
	if v := m.View(); len(v.NodePolicySigned) != 0 || v.LastStatement != [32]byte{} {
		t.Fatalf("before any statement: %x, %x, want no signed policy and no statement hash", v.NodePolicySigned, v.LastStatement)
	}
	change := &api.NodePolicyChange{Parent: 1, Constraints: []string{"C:aa", "C:bb"}}
	raw := adminStatement(t, m, change)
	mustOperate(t, m, change)
	v := m.View()
	if v.LastStatement != sha256.Sum256(raw) {
		t.Error("LastStatement is not the hash of the applied statement")
	}
	manifest, err := api.ParseManifest(v.Manifest)
	if err != nil {
		t.Fatal(err)
	}
	p, err := api.ParseNodePolicy(manifest, v.ClusterID, v.NodePolicySigned)
	if err != nil || p.Version != 2 || p.Epoch != v.Epoch || len(p.Constraints) != 2 {
		t.Fatalf("the proof says %+v, %v, want version 2 of this epoch, with 2 constraints", p, err)
	}
	good := snapshotBytes(t, m)
	restored := New()
	if err := restored.Restore(bytes.NewReader(good)); err != nil {
		t.Fatal(err)
	}
	if got := restored.View(); !bytes.Equal(got.NodePolicySigned, v.NodePolicySigned) || got.LastStatement != v.LastStatement {
		t.Error("the proof is lost in a snapshot")
	}
	for name, forge := range map[string]func(*data){
		"another list":      func(d *data) { d.nodeConstraints = []string{"C:aa"} },
		"no proof":          func(d *data) { d.mandate = nil },
		"another version":   func(d *data) { d.nodePolicyVersion, d.adminSequence = 3, 3 },
		"an older epoch":    func(d *data) { d.epoch-- },
		"no last statement": func(d *data) { d.lastStatementHash = [32]byte{} },
		"statement of nothing": func(d *data) {
			d.adminSequence, d.nodePolicyVersion, d.mandate, d.nodeConstraints = 0, 1, nil, manifest.NodePolicy
		},
	} {
		forged := m.data
		forge(&forged)
		var b bytes.Buffer
		if _, err := (&frozenState{forged}).WriteTo(&b); err != nil {
			t.Fatal(err)
		}
		if err := New().Restore(&b); !errors.Is(err, ErrSnapshot) {
			t.Errorf("%s: %v, want ErrSnapshot", name, err)
		}
	}
}

// Entitled predicts whether Apply accepts an admission, with the same errors.
func TestEntitledAgreesWithApply(t *testing.T) {
	t.Parallel()
	m := machineWith(t, genesisEntry(t), collateralEntry(1), admitEntry())
	first := admitEntry()
	other := [32]byte{77}
	for name, c := range map[string]struct {
		slot             string
		server, platform [32]byte
		want             error
	}{
		"the slot's own platform": {first.Slot, [32]byte{50}, first.PlatformID, nil},
		"another platform":        {first.Slot, [32]byte{50}, other, ErrTicket},
		"a second slot":           {"zz", [32]byte{50}, first.PlatformID, ErrOneSlot},
		"the boot of another one": {"zz", first.ServerID, other, ErrServerID},
	} {
		if err := m.Entitled(c.slot, c.server, c.platform); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
		e := admitEntry()
		e.Slot, e.ServerID, e.PlatformID, e.Incarnation = c.slot, c.server, c.platform, 1
		if c.slot == first.Slot {
			e.Incarnation = 2
		}
		copied := &Machine{knownLevel: m.knownLevel, data: m.data}
		err, _ := copied.Apply(copied.data.applied+1, mustEncode(t, e)).(error)
		if !errors.Is(err, c.want) {
			t.Errorf("%s: Apply says %v, want %v", name, err, c.want)
		}
	}
	mustOperate(t, m, &api.Ticket{Slot: first.Slot, ServerID: api.ID{50}, PlatformID: api.ID(other)})
	if err := m.Entitled(first.Slot, [32]byte{50}, other); err != nil {
		t.Errorf("with a ticket: %v, want no error", err)
	}
	if err := m.Entitled(first.Slot, [32]byte{51}, other); !errors.Is(err, ErrTicket) {
		t.Errorf("another boot with the same ticket: %v, want ErrTicket", err)
	}
}
