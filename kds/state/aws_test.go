package state

import (
	"bytes"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

var (
	awsKey          = CollateralKey{TEE: teeNitro}
	allow, disallow = &api.AWSSwitch{Allow: true}, &api.AWSSwitch{}
)

const awsLine = "NITROTPM:aa NITROTPM_PCR2:bb"

// awsDocument replicates a document that was made at a time in Unix seconds.
func awsDocument(at int64) *PutCollateral {
	return &PutCollateral{Epoch: 1, Key: awsKey, Bundle: []byte("document"), Meta: CollateralMeta{
		TCBInfoIssue: at, QEIdentityIssue: at, PCKCRLIssue: at, RootCRLIssue: at, LatestIssue: at, CollateralSHA256: [32]byte{1, byte(at), byte(at >> 8), byte(at >> 16)}}}
}

func instance(slot string, id byte) *Admit {
	e := joining(slot, id, id)
	e.TEE, e.CollateralKey, e.Measurement = teeNitroTPM, awsKey, make([]byte, lenNitroTPM)
	return e
}

func awsRelease() *Release {
	e := release(1)
	e.CollateralKey = awsKey
	return e
}

func TestAWSNeedsItsLevelAndTheOperators(t *testing.T) {
	t.Parallel()
	low := genesis(t)
	low.Level = LevelAWS - 1
	m := run(t, low, put(1), admit())
	entries := map[string]Entry{"a document": awsDocument(5000), "a node": instance("b", 2), "a release": awsRelease()}
	for name, e := range entries {
		rejected(t, name, m, e, ErrLevel)
	}
	rejected(t, "the switch", m, signed(statement(t, m, allow)), ErrStatement)
	if err := buildAt(LevelAWS - 1).Restore(bytes.NewReader(snap(t, m))); err != nil {
		t.Errorf("restore the snapshot in an older build: %v, want no error", err)
	}

	accept(t, m, &RaiseLevel{Epoch: 1, Level: LevelAWS})
	for name, e := range entries {
		rejected(t, name+" after the update", m, e, ErrAWS)
	}
	rejected(t, "a node policy", m, signed(statement(t, m, &api.NodePolicyChange{Parent: 1, Constraints: []string{awsLine}})), ErrAWS)

	operate(t, m, allow)
	accept(t, m, awsDocument(5000))
	accept(t, m, awsRelease())

	// The switch also stops the decisions that a node has made before it.
	operate(t, m, disallow)
	rejected(t, "a release under way", m, awsRelease(), ErrAWS)
	if out := accept(t, m, together(t, awsRelease(), release(1))).(ReleasedTogether); !errors.Is(out.Results[0].Err, ErrAWS) || out.Results[1].Err != nil {
		t.Errorf("a batch under way: %+v, want ErrAWS for the first release only", out.Results)
	}
	hold := &PutHold{Basis: Basis{Epoch: 1, NodePolicy: 1, CollateralKey: awsKey, CollateralVersion: 1}, Binding: [32]byte{1},
		Kind: api.HolderProgram, Name: "db", TEE: teeNitro, Measurement: make([]byte, lenNitro)}
	rejected(t, "a hold under way", m, hold, ErrAWS)
}

func TestAWSStaysOnWhileNodesNeedIt(t *testing.T) {
	t.Parallel()
	m := run(t, genesisOf(t, func(m *api.Manifest) { m.NodePolicy = []string{"C:aa", awsLine} }), put(1), admit(), awsDocument(5000), instance("b", 2))
	rejected(t, "with a member", m, signed(statement(t, m, disallow)), ErrStatement)
	operate(t, m, &api.NodePolicyChange{Parent: 1, Constraints: []string{"C:aa"}})
	rejected(t, "with a member that the policy does not name", m, signed(statement(t, m, disallow)), ErrStatement)
	operate(t, m, &api.NodePolicyChange{Parent: 2, Constraints: []string{"C:aa", awsLine}})
	operate(t, m, &api.RemoveSlot{Slot: "b"})
	rejected(t, "with a line in the policy", m, signed(statement(t, m, disallow)), ErrStatement)
	operate(t, m, &api.NodePolicyChange{Parent: 3, Constraints: []string{"C:aa"}})
	operate(t, m, disallow)
	if m.AllowsAWS() {
		t.Error("AWS is still on")
	}
}

func TestAWSDocumentIsReplacedOnceADay(t *testing.T) {
	t.Parallel()
	m := run(t, genesis(t), put(1), admit())
	operate(t, m, allow)
	for _, step := range []struct{ at, version, floor int64 }{
		{5000, 1, 5000}, {5001, 1, 5000}, {4000, 1, 5000}, {4999 + secondsPerDay, 1, 5000}, {5000 + secondsPerDay, 2, 5000 + secondsPerDay},
	} {
		if got := accept(t, m, awsDocument(step.at)); got != (Put{uint64(step.version)}) || m.TimeFloor().Unix() != step.floor {
			t.Errorf("a document of %d: %v, time floor %d, want version %d and time floor %d", step.at, got, m.TimeFloor().Unix(), step.version, step.floor)
		}
	}
}

func TestAWSSwitchSurvivesSnapshotAndRecovery(t *testing.T) {
	t.Parallel()
	for _, on := range []bool{false, true} {
		m := run(t, genesis(t), put(1), admit())
		operate(t, m, &api.AWSSwitch{Allow: on})
		if on {
			accept(t, m, awsDocument(5000))
			accept(t, m, instance("b", 2))
		}
		raw, restored := snap(t, m), New()
		if err := restored.Restore(bytes.NewReader(raw)); err != nil || !reflect.DeepEqual(restored.View(), m.View()) || restored.AllowsAWS() != on {
			t.Errorf("restored with AWS %t: %v, want no error and the same view", on, err)
		}
		if recovered, _ := reopened(t, m); recovered.AllowsAWS() != on {
			t.Errorf("a recovery has changed the switch from %t", on)
		}
		if err := New().Restore(bytes.NewReader(raw[:len(raw)-emptyTrailsSize-1])); err == nil {
			t.Error("a snapshot without the switch was restored")
		}
		raw[len(raw)-emptyTrailsSize-1] = 0xf4 // false
		if err := New().Restore(bytes.NewReader(raw)); on && (err == nil || !strings.Contains(err.Error(), "switched off")) {
			t.Errorf("a member on AWS without the switch: %v, want an error that says AWS is switched off", err)
		}
	}
}

func TestEnclaveOfAWSIsNoMember(t *testing.T) {
	t.Parallel()
	enclave, short := instance("b", 2), instance("b", 2)
	enclave.TEE, enclave.Measurement, short.Measurement = teeNitro, make([]byte, lenNitro), make([]byte, lenNitro)
	for _, e := range []*Admit{enclave, short} {
		if _, err := Encode(e); !errors.Is(err, ErrEntry) {
			t.Errorf("%s with %d bytes: %v, want ErrEntry", e.TEE, len(e.Measurement), err)
		}
	}
}
