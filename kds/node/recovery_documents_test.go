package node

import (
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
)

// The host could send collateral from before a revocation with its request for shares. That collateral therefore has the same
// age limit as for any transfer of roots. An operator with fresh collateral of their own sees a revocation at once, and can also
// verify an older request.
func TestShareRequestsNeedRecentCollateral(t *testing.T) {
	t.Parallel()
	clock := &offsetClock{}
	l := newRecoverySite(t)
	l.world, l.clock = sim.NewWorld([32]byte{4}, clock.now), clock.now
	l.bootstrapCluster("a")
	l.crashAll()
	x := l.newManualRecovery("a")
	key, err := kds.NewShareRecipient()
	if err != nil {
		t.Fatal(err)
	}
	p := &recoveryCeremony{Recovery: x.n.cfg.Recovery, self: api.ID(x.n.boot.id), prove: x.n.prover.proveForRoots, key: key}
	if err := p.makeRequest(t.Context()); err != nil {
		t.Fatal(err)
	}
	request := p.request
	v, err := attest.NewVerifier(attest.Config{Root: l.world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	// judge verifies the request with the host's collateral or, if own is set, with collateral that the operator fetches now.
	judge := func(own bool) error {
		j := Judge{Verifier: v, Now: l.now()}
		if own {
			c, err := l.world.Collateral(t.Context(), request.Quote)
			if err != nil {
				t.Fatal(err)
			}
			if j.Collateral, err = c.Marshal(); err != nil {
				t.Fatal(err)
			}
		}
		_, err := request.Verify(j)
		return err
	}
	for _, own := range []bool{false, true} {
		if err := judge(own); err != nil {
			t.Errorf("today, by a bundle of the holder's own %t: %v, want no error", own, err)
		}
	}
	clock.advanceBy(evidence.RootsAge + 24*time.Hour)
	if err := judge(false); !errors.Is(err, ErrOldCollateral) {
		t.Errorf("after four days, by what the host sent then: %v, want ErrOldCollateral", err)
	}
	if err := judge(true); err != nil {
		t.Errorf("after four days, by a bundle of the holder's own: %v, want no error", err)
	}
	x.n.cfg.TEE.(*sim.Enclave).Machine().Revoke()
	clock.advanceDays(1)
	if err := judge(true); !errors.Is(err, pck.ErrRevoked) {
		t.Errorf("a revoked machine: %v, want pck.ErrRevoked", err)
	}
}
