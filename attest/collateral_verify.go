package attest

import (
	"fmt"
	"time"

	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/tcb"
)

// CollateralReport says which platforms a set of collateral is for, and identifies the set. It is for programs that fetch,
// store and forward collateral. It is not evidence, and quote verification never accepts it as input.
type CollateralReport struct {
	TEE   TEE // Nitro stands for both Nitro and NitroTPM
	FMSPC [6]byte
	PCEID [2]byte
	CA    string // for Intel, the CA of the PCK revocation list ("platform" or "processor"); for AMD, the product
	Set   CollateralClaims
}

// VerifyCollateral verifies collateral at the time now, without a quote. It runs the revocation and collateral stages of
// Verify, except for the checks that depend on a platform. It refuses a revoked PCK CA or TCB signing certificate. Only
// Verify can tell whether a particular platform is revoked.
//
// Collateral does not hold the certificate that signs the PCK revocation list, because every quote carries it. So the
// caller passes it as pckIssuer, in PEM, the PCK CA first and then the root. PCS serves this chain in the header
// SGX-PCK-CRL-Issuer-Chain, and PCKIssuer extracts it from a quote. Like the collateral, it is untrusted input. AMD and
// AWS collateral needs no pckIssuer.
//
// The report's Set.EarliestExpiry covers pckIssuer and the collateral, but not the PCK certificate of any platform.
func (v *Verifier) VerifyCollateral(c *Collateral, pckIssuer []byte, now time.Time, opts ...Option) (*CollateralReport, error) {
	if v == nil || v.store == nil {
		return nil, refuse(StageParse, "make the verifier with NewVerifier", ErrConfig)
	}
	// Without a time, collateral of every vendor falls through to the ErrInput below.
	if c.isAWS() && !now.IsZero() {
		set, err := v.verifyNitroCollateral(c, now)
		if err != nil {
			return nil, err
		}
		return &CollateralReport{TEE: Nitro, Set: set}, nil
	}
	if c.isAMD() && !now.IsZero() {
		return v.verifyAMDCollateral(c, now, opts)
	}
	if c == nil || len(pckIssuer) == 0 || now.IsZero() {
		return nil, refuse(StageParse, "pass collateral, the chain of the PCK CA and the time", ErrInput)
	}
	if err := c.checkParts(); err != nil {
		return nil, refuse(StageParse, "fetch the collateral again", fmt.Errorf("%w: %w", ErrBundle, err))
	}

	o := applyOptions(opts)
	set, issuer, err := v.verifyLists(c, pckIssuer, now, o.grace)
	if err != nil {
		return nil, refuseByCause(StageRevocation, "fetch both revocation lists again, with the chain of the PCK CA", err)
	}
	set, err = v.verifyDocuments(c, set, now, o.grace)
	if err != nil {
		return nil, refuseByCause(StageCollateral, "fetch the collateral again, and keep the bytes as they were served", err)
	}

	r := &CollateralReport{TEE: SGX, FMSPC: set.info.FMSPC, PCEID: set.info.PCEID, CA: string(issuer.CA())}
	if set.info.ID == tcb.TDX {
		r.TEE = TDX
	}
	r.Set = set.claimsWithChainExpiry(issuer.NotAfter())
	return r, nil
}

// PCKIssuer returns the chain of the PCK CA inside the quote, in PEM, the PCK CA first and then the root. It is NOT
// verified: it is input for VerifyCollateral.
func PCKIssuer(q *Quote) ([]byte, error) {
	if q != nil && q.azure != nil && q.azure.td != nil {
		q = q.azure.td
	}
	if q == nil || !q.isDCAP() {
		return nil, refuse(StageParse, "pass a parsed quote", ErrInput)
	}
	chain, err := pck.ParseChain(q.dcapParts().CertData)
	if err != nil {
		return nil, refuse(StageChain, "the quote must carry its PCK certificate chain", err)
	}
	return chain.Issuer().PEM(), nil
}

// verifyLists verifies both revocation lists with the chain of a PCK CA.
func (v *Verifier) verifyLists(c *Collateral, pckIssuer []byte, now time.Time, grace time.Duration) (*collateralSet, *pck.IssuerChain, error) {
	set, err := v.lookUpOrParseLists(c)
	if err != nil {
		return nil, nil, err
	}
	issuer, err := v.store.IssuerChain(pckIssuer)
	if err != nil {
		return nil, nil, err
	}

	// A list whose signature verifies is cached even if a later check fails.
	defer v.cacheVerifiedLists(c, set)
	if err := issuer.Check(set.rootCRL, now, grace); err != nil {
		return set, issuer, err
	}
	return set, issuer, issuer.CheckCRL(set.pckCRL, now, grace)
}
