package evidence

import (
	"crypto/ed25519"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// A change of the node policy counts from the next request on.
func TestGraceFollowsTheNodePolicy(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	for _, grace := range []string{"", " GRACE:P7D", " GRACE:P3D"} {
		v := w.machine.View()
		raw := must[[]byte](t)(api.NewAdmin(v.ClusterID, v.Epoch, v.Sequence+1,
			&api.NodePolicyChange{Parent: v.NodePolicy, Constraints: []string{"C:" + strings.Repeat("a1", 32) + grace}}))
		w.index++
		if err, bad := w.machine.Apply(w.index, must[[]byte](t)(state.Encode(&state.Operate{
			Statement: raw, Approvals: api.Approve(raw, ed25519.NewKeyFromSeed(make([]byte, 32)))}))).(error); bad {
			t.Fatalf("apply the node policy: %v", err)
		}
		want := map[string]time.Duration{"": 0, " GRACE:P7D": 7 * day, " GRACE:P3D": 3 * day}[grace]
		for range 2 { // also when the judge remembers it
			if got := w.judge.Grace(); got != want {
				t.Errorf("after%s: %v, want %v", grace, got, want)
			}
		}
	}
}

// The cached grace period applies only if both the epoch and the node policy's version match.
func TestGraceOfAnotherPolicy(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	epoch, version, _ := w.machine.NodePolicy()
	for name, c := range map[string]struct {
		known policyGrace
		want  time.Duration
	}{"the same": {policyGrace{epoch, version, day}, day}, "another epoch": {policyGrace{epoch + 1, version, day}, 0}, "another version": {policyGrace{epoch, version + 1, day}, 0}} {
		w.judge.cachedGrace.Store(&c.known)
		if got := w.judge.Grace(); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}

// Nodes of an earlier release know Intel's evidence.
func TestIntelEvidenceNeedsNoNewFeatureLevel(t *testing.T) {
	t.Parallel()
	w := newWorldAt(t, state.LevelMakers-1, nil)
	w.wantAccepted("SGX at the level before", newQuote(t, w.newPlatform("one")), w.currentBundle(), ForChannel)
}

// AMD evidence is accepted from LevelMakers on.
func TestAMDCountsFromItsLevel(t *testing.T) {
	t.Parallel()
	w := newWorldAt(t, state.LevelMakers, nil)
	list := must[*attest.Collateral](t)(w.pki.Collateral(attest.SNP, simpki.DefaultFMSPC, w.clock))
	w.wantAccepted("a guest", must[[]byte](t)(w.newPlatform("one").QuoteSNP(snp.Report{})), must[[]byte](t)(list.Marshal()), ForChannel)
}

// A revoked AMD machine cannot replicate the list that revokes it, so the list waits for the leader.
func TestAMDListThatRevokesIsPending(t *testing.T) {
	t.Parallel()
	w := newWorldAt(t, state.LevelMakers, nil) // the first level that knows AMD
	guest := must[[]byte](t)(w.newPlatform("one").QuoteSNP(snp.Report{}))
	w.pki.RevokeAMD(w.clock)
	list := must[*attest.Collateral](t)(w.pki.Collateral(attest.SNP, simpki.DefaultFMSPC, w.clock))
	w.wantRefused("with the list", guest, must[[]byte](t)(list.Marshal()), ForChannel, attest.StageRevocation)
	if pending := w.judge.Pending(); len(pending) != 1 || pending[0].Key.TEE != "snp" {
		t.Errorf("%d sets to replicate, want one for snp", len(pending))
	}
}
