package node

import (
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/kds/evidence"
)

func TestAMDsRevocationMakesAMemberUnfit(t *testing.T) {
	t.Parallel()
	s, clock := newSiteWithClock(t)
	a := s.startNodes("a")[0]
	quote, err := s.launchEnclave("machine-b", imageOn(enclave.SNP, nodeImage)).Quote(t.Context(), [64]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	clock.advanceDays(1)
	s.world.PKI().RevokeAMD(clock.now())
	clock.advanceBy(time.Hour)
	_, err = a.gate.judge.Assess(t.Context(), quote, nil, evidence.ForMembers)
	if !errors.Is(err, snp.ErrRevoked) {
		t.Fatalf("assess a revoked AMD platform: %v, want ErrRevoked", err)
	}
	if !provesUnfit(err) {
		t.Errorf("provesUnfit(%v) = false, want true", err)
	}
}
