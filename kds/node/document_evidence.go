package node

import (
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/state"
)

// ErrNodePolicy means that evidence is genuine, but does not satisfy this cluster's node policy.
var ErrNodePolicy = nodepolicy.ErrRefused

// parseAndVerify verifies the quote of a document that an enclave has written for the operators.
func parseAndVerify(v *attest.Verifier, quote, bundle []byte, now time.Time) (*attest.Verified, error) {
	q, err := attest.ParseEvidence(quote)
	if err != nil {
		return nil, err
	}
	if q.TEE().OnAWS() {
		if err := q.CheckReportData(); err != nil {
			return nil, err
		}
		if issued, _ := q.Timestamp(); now.Sub(issued) > nodepolicy.MaxDocumentAge {
			return nil, fmt.Errorf("node: the AWS attestation document is dated %s, and is accepted for %d days; restart the node, and use its new files",
				issued.Format(time.DateOnly), nodepolicy.MaxDocumentAge/(24*time.Hour))
		}
		// An AWS document expires within hours, but operators may need days. So it is verified as of its own timestamp.
		return v.Verify(q, nil, nodepolicy.TimeToJudge(quote, now))
	}
	c, err := attest.ParseCollateral(bundle)
	if err != nil {
		return nil, err
	}
	return v.Verify(q, c, now)
}

// ErrOldCollateral refuses evidence whose collateral is too many days old. The platform may have been revoked since, and
// its host chooses which revocation list it sends.
var ErrOldCollateral = errors.New("node: the collateral supplied with the evidence is too old")

// checkCollateralAge refuses collateral that is older than evidence.RootsAge. Nodes make the same check when they assess
// evidence with evidence.ForRoots. Operators need this function, because they verify evidence without a source of
// collateral.
func checkCollateralAge(v *attest.Verified, now time.Time) error {
	claims := v.Claims()
	p := claims.Platform
	oldest := claims.Collateral.Oldest()
	if oldest.IsZero() || now.Sub(oldest) <= evidence.RootsAge {
		return nil
	}
	return fmt.Errorf(
		"%w: a part of it was issued on %s, but a node that will hold root secrets needs collateral from the last %d days; fetch it yourself on another machine: claviger collateral fetch --tee %s --fmspc %x --ca %s",
		ErrOldCollateral, oldest.UTC().Format(time.DateOnly), evidence.RootsAge/(24*time.Hour),
		state.CollateralTEE(string(claims.TEE)), p.FMSPC, p.CA)
}
