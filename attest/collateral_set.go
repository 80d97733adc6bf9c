package attest

import (
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/tcb"
)

// collateralSet is verified Intel collateral. It depends only on the five parts and the root, not on a quote or on the
// time, so it can be cached. Every use must still check its validity period, and whether its lists revoke the platform.
//
// While signing is nil, the set is incomplete and holds only the revocation lists.
type collateralSet struct {
	rootCRL, pckCRL *pck.CRL
	signing         *pck.SigningChain
	info            *tcb.Info
	identity        *tcb.Identity
	summary         CollateralClaims // its EarliestExpiry does not cover the PCK chain
}

func (c *Collateral) cacheKey() cacheKey {
	return cacheKey{c.TCBInfo, c.QEIdentity, c.TCBSigningChain, c.PCKCRL, c.RootCRL}
}

// lookUpOrParseLists returns the complete set if it is cached. Otherwise it returns an incomplete set with the two
// revocation lists, which the caller must verify.
func (v *Verifier) lookUpOrParseLists(c *Collateral) (*collateralSet, error) {
	if set, ok := v.caches.collateral.Get(c.cacheKey()); ok {
		return set, nil
	}
	rootCRL, err := v.lookUpOrParseList(c.RootCRL)
	if err != nil {
		return nil, err
	}
	pckCRL, err := v.lookUpOrParseList(c.PCKCRL)
	if err != nil {
		return nil, err
	}
	return &collateralSet{rootCRL: rootCRL, pckCRL: pckCRL}, nil
}

func (v *Verifier) lookUpOrParseList(raw []byte) (*pck.CRL, error) {
	if list, ok := v.caches.lists.Get(cacheKey{raw}); ok {
		return list, nil
	}
	return pck.ParseCRL(raw)
}

// cacheVerifiedLists caches the revocation lists whose signatures have been verified, even if they revoke the platform
// that is being checked.
func (v *Verifier) cacheVerifiedLists(c *Collateral, set *collateralSet) {
	if set.signing != nil {
		return // the whole set is cached already
	}
	if set.rootCRL.Signed() {
		v.caches.lists.Put(cacheKey{c.RootCRL}, set.rootCRL)
	}
	if set.pckCRL.Signed() {
		v.caches.lists.Put(cacheKey{c.PCKCRL}, set.pckCRL)
	}
}

// verifyDocuments verifies the signing chain, the TCB info and the QE identity, and returns the complete set. The caller
// must have verified the revocation lists.
func (v *Verifier) verifyDocuments(c *Collateral, set *collateralSet, now time.Time, grace time.Duration) (*collateralSet, error) {
	if set.signing != nil {
		// The set comes from the cache, so its signatures are verified.
		if err := set.signing.Check(set.rootCRL, now, grace); err != nil {
			return nil, err
		}
	} else {
		signing, err := v.store.SigningChain(c.TCBSigningChain)
		if err != nil {
			return nil, err
		}
		if err := signing.Check(set.rootCRL, now, grace); err != nil {
			return nil, err
		}
		set, err = v.verifyDocumentSignatures(c, set, signing)
		if err != nil {
			return nil, err
		}
		v.caches.collateral.Put(c.cacheKey(), set)
	}

	if err := set.info.CheckValidity(now, grace); err != nil {
		return nil, err
	}
	return set, set.identity.CheckValidity(now, grace)
}

// verifyDocumentSignatures verifies the TCB info and the QE identity with a signing chain that the caller has checked. It
// returns a new, complete set. It does not modify the incomplete one, whose revocation lists other callers may share.
func (v *Verifier) verifyDocumentSignatures(c *Collateral, incomplete *collateralSet, signing *pck.SigningChain) (*collateralSet, error) {
	set := &collateralSet{rootCRL: incomplete.rootCRL, pckCRL: incomplete.pckCRL, signing: signing}
	verifyInfo := tcb.VerifyInfo
	verifyIdentity := tcb.VerifyIdentity
	if v.acceptReserialized {
		verifyInfo = tcb.VerifyInfoReserialized
		verifyIdentity = tcb.VerifyIdentityReserialized
	}

	var err error
	set.info, err = verifyInfo(c.TCBInfo, signing.Key())
	if err != nil {
		return nil, err
	}
	set.identity, err = verifyIdentity(c.QEIdentity, signing.Key())
	if err != nil {
		return nil, err
	}

	infoIsTDX := set.info.ID == tcb.TDX
	identityIsTDX := set.identity.ID == tcb.TDQE
	if infoIsTDX != identityIsTDX {
		return nil, fmt.Errorf("%w: TCB info for %s does not match the QE identity of %s", ErrMismatch, set.info.ID, set.identity.ID)
	}
	set.summary = set.summarize(c.Hash())
	return set, nil
}

// summarize collects the set's dates and numbers. The argument hash is its Collateral.Hash.
func (s *collateralSet) summarize(hash [32]byte) CollateralClaims {
	expiries := []time.Time{
		s.info.NextUpdate, s.identity.NextUpdate, s.rootCRL.NextUpdate(), s.pckCRL.NextUpdate(), s.signing.NotAfter(),
	}
	issueDates := []time.Time{s.info.IssueDate, s.identity.IssueDate, s.rootCRL.ThisUpdate(), s.pckCRL.ThisUpdate()}
	return CollateralClaims{
		EarliestExpiry:      slices.MinFunc(expiries, time.Time.Compare).UTC(),
		LatestIssue:         slices.MaxFunc(issueDates, time.Time.Compare).UTC(),
		TCBInfoIssueDate:    s.info.IssueDate,
		QEIdentityIssueDate: s.identity.IssueDate,
		TCBEvaluation:       s.info.EvaluationNumber,
		QEEvaluation:        s.identity.EvaluationNumber,
		RootCRLIssueDate:    s.rootCRL.ThisUpdate().UTC(),
		PCKCRLIssueDate:     s.pckCRL.ThisUpdate().UTC(),
		RootCRLNumber:       s.rootCRL.Number().String(),
		PCKCRLNumber:        s.pckCRL.Number().String(),
		Hash:                hash,
	}
}

// claimsWithChainExpiry returns the set's claims, with an EarliestExpiry no later than chainEnd. The caller passes the
// expiry of the PCK chain, or of the PCK CA's chain, because those certificates are not part of the set.
func (s *collateralSet) claimsWithChainExpiry(chainEnd time.Time) CollateralClaims {
	c := s.summary
	if chainEnd.Before(c.EarliestExpiry) {
		c.EarliestExpiry = chainEnd.UTC()
	}
	return c
}
