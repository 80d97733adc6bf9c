package kds

import (
	"encoding/binary"
	"encoding/hex"
	"slices"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// Newer collateral is committed between each decision and its record, so Apply rejects every record. The node gives up after
// maxDecisionAttempts, and releases no key.
func TestRejectedRecordGivesNoKey(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	w.mustRelease(ev, newKeyRequest())
	day := w.clock
	rounds := 0
	w.store.before = func(e state.Entry) error {
		if !recordsReleases(e) {
			return nil
		}
		rounds++ // a TCB recovery is replicated just before each record
		day = day.AddDate(0, 0, 1)
		c := must[*attest.Collateral](t)(w.pki.Collateral(attest.SGX, simpki.DefaultFMSPC, day))
		put := &state.PutCollateral{Epoch: 1, Key: state.CollateralKey{TEE: "sgx", FMSPC: simpki.DefaultFMSPC, CA: "platform"},
			Bundle: must[[]byte](t)(c.Marshal()), Meta: state.CollateralMeta{TCBEvaluation: uint64(1000 + rounds), QEEvaluation: 1000,
				TCBInfoIssue: day.Unix(), QEIdentityIssue: day.Unix(), RootCRLNumber: []byte{0xff, 0xff, 0xff, 0xff, 0xff}, PCKCRLNumber: []byte{0xff, 0xff, 0xff, 0xff, 0xff},
				PCKCRLIssue: day.Unix(), RootCRLIssue: day.Unix(), LatestIssue: day.Unix(), CollateralSHA256: [32]byte{byte(rounds)}}}
		w.store.mu.Lock()
		defer w.store.mu.Unlock()
		w.store.index++
		if err, bad := w.machine.Apply(w.store.index, must[[]byte](t)(state.Encode(put))).(error); bad {
			t.Fatalf("apply the newer collateral: %v", err)
		}
		return nil
	}
	w.wantKeyRefusedOnce("collateral moves in every round", ev, newKeyRequest(), api.CodeStale)
	if rounds != maxDecisionAttempts {
		t.Errorf("%d rounds, want %d", rounds, maxDecisionAttempts)
	}
}

// If the collateral changes once during a key release, the node decides again with the new set and succeeds.
func TestReleaseDecidesAgain(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	w.mustRelease(ev, newKeyRequest())
	w.clock = w.clock.AddDate(0, 0, 2)
	newer := w.newEvidence(w.newPlatform("two", ""), appReport())
	moved := false
	w.store.before = func(e state.Entry) error {
		if recordsReleases(e) && !moved {
			moved = true
			w.mustRelease(newer, newKeyRequest()) // another enclave brings newer collateral in between
		}
		return nil
	}
	old := ev
	old.Collateral = nil
	reply := w.mustRelease(old, newKeyRequest())
	record, err := reply.CheckReceipt(w.secrets.Identity().Public(), w.id)
	if err != nil || record.Collateral != 2 || !moved {
		t.Fatalf("record of the release: got %+v %v, want collateral version 2", record, err)
	}
}

// The host of an unpatched machine replays collateral from before a TCB recovery. The node uses the newer replicated collateral, and denies
// the key.
func TestStaleCollateralReplay(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	victim := w.newPlatform("unpatched", "")
	before := w.newEvidence(victim, appReport())
	secure := newKeyRequest()
	secure.Constraint = code + " SEC:SECURE"
	w.mustRelease(before, secure)
	w.clock = w.clock.AddDate(0, 0, 2)
	if err := w.pki.Recover(w.clock.AddDate(0, 0, -1)); err != nil {
		t.Fatal(err)
	}
	w.mustRelease(w.newEvidence(w.newPlatform("patched", ""), appReport()), secure) // brings the new collateral
	replayed := w.newEvidence(victim, appReport())
	replayed.Collateral = before.Collateral
	p := w.wantKeyRefused("old collateral after a TCB recovery", replayed, secure, api.CodePolicyDenied)
	if len(p.Failures) != 1 || p.Failures[0].Got != "OutOfDate" {
		t.Errorf("failures %+v, want one for OutOfDate", p.Failures)
	}
	none := replayed
	none.Collateral = nil
	w.wantKeyRefused("no collateral after a TCB recovery", none, secure, api.CodePolicyDenied)
	if c, _ := w.machine.Collateral(state.CollateralKey{TEE: "sgx", FMSPC: simpki.DefaultFMSPC, CA: "platform"}); c.Version != 2 {
		t.Errorf("collateral version %d: the old set came back", c.Version)
	}
}

// Evidence is refused if its own collateral revokes it, even though the replicated collateral does not yet.
func TestOfferedRevocationCounts(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	p := w.newPlatform("one", "")
	w.mustRelease(w.newEvidence(p, appReport()), newKeyRequest())
	w.clock = w.clock.AddDate(0, 0, 1)
	w.pki.Revoke(p, w.clock)
	if got := w.wantKeyRefused("revoked platform", w.newEvidence(p, appReport()), newKeyRequest(), api.CodeEvidenceRefused); got.Stage != "revocation" {
		t.Errorf("stage %q, want revocation", got.Stage)
	}
}

// An app's host serves an expired bundle: the replicated set decides. Once
// that has expired too, nothing is released until somebody brings a new one.
func TestExpiredCollateral(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	p := w.newPlatform("one", "")
	old := w.collateralAt(w.clock.AddDate(0, 0, -40))
	ev := w.newEvidence(p, appReport())
	w.mustRelease(ev, newKeyRequest())
	ev.Collateral = old
	w.mustRelease(ev, newKeyRequest())
	w.clock = w.clock.AddDate(0, 0, 40)
	if got := w.wantKeyRefused("everything expired", ev, newKeyRequest(), api.CodeEvidenceRefused); got.Stage != "revocation" && got.Stage != "collateral" {
		t.Errorf("stage %q, want revocation or collateral", got.Stage)
	}
	w.mustRelease(w.newEvidence(p, appReport()), newKeyRequest())
}

// The host sets the clock back: the time floor, moved by signed times alone,
// keeps expired collateral expired.
func TestClockSetBack(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	p := w.newPlatform("one", "")
	expiring := newKeyRequest()
	expiring.Constraint = constraint + " EXPIRE:P10D"
	old := w.newEvidence(p, appReport())
	w.clock = w.clock.AddDate(0, 0, 20)
	tdxQuote := tdx.Body{ReportData: binding}
	binary.LittleEndian.PutUint64(tdxQuote.TDAttributes[:], 1<<28) // SEPT_VE_DISABLE
	for i := range tdxQuote.MRTD {
		tdxQuote.MRTD[i] = 0xd0
	}
	c := must[*attest.Collateral](t)(w.pki.Collateral(attest.TDX, simpki.DefaultFMSPC, w.clock))
	td := api.Evidence{Quote: must[[]byte](t)(p.QuoteTDX(tdxQuote)), Collateral: must[[]byte](t)(c.Marshal()), Binding: binding}
	req := newKeyRequest()
	req.Constraint = "TD:" + hex.EncodeToString(tdxQuote.MRTD[:]) + " FIRMWARE_ONLY_UNSAFE"
	w.mustRelease(td, req) // a TD brings collateral of day 20, which moves the floor
	w.clock = start
	if got := clausesOfProblem(w.wantKeyRefused("clock set back", old, expiring, api.CodePolicyDenied)); !slices.Equal(got, []string{"EXPIRE"}) {
		t.Errorf("failures %v, want EXPIRE", got)
	}
	if floor := w.machine.View().TimeFloor; floor.Before(start.AddDate(0, 0, 19)) {
		t.Errorf("time floor %s, want day 19 or later", floor)
	}
}
