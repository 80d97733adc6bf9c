package evidence

import (
	"context"
	"errors"
	"math/big"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/state"
)

// Assessment is verified evidence and what it was verified with.
type Assessment struct {
	verified *attest.Verified
	now      time.Time
	key      state.CollateralKey
	meta     state.CollateralMeta // of the set that decided
	version  uint64               // of the set that decided; 0 while it is not replicated
	offer    *state.PutCollateral // the set that decided, if the cluster did not hold it
	unknown  error                // why nothing about this evidence may go into the log
	facts    *quoteFacts
}

// Verified is the evidence.
func (a *Assessment) Verified() *attest.Verified { return a.verified }

// Now is the instant that the evidence was judged for.
func (a *Assessment) Now() time.Time { return a.now }

// Collateral names the replicated set that decided. The version is 0 until
// Replicate has succeeded, if a newer set decided.
func (a *Assessment) Collateral() (key state.CollateralKey, version uint64) { return a.key, a.version }

// Measurement is all that identifies the code: see attest.Claims.Code.
func (a *Assessment) Measurement() []byte { return a.verified.Claims().Code() }

// TCBStatus is the platform's, as Intel spells it.
func (a *Assessment) TCBStatus() string { return string(a.verified.Claims().TCB.Status) }

// Replicate makes the set that decided the cluster's, if it is not yet, so
// that an entry can name its version. It comes before every entry about the
// evidence, and refuses kinds that some nodes cannot read. Those can still be
// judged: a node that is behind, or has no state yet, must take the evidence of
// the members that will tell it the rest.
func (a *Assessment) Replicate(ctx context.Context, submit state.Submit, epoch uint64) error {
	if a.unknown != nil {
		return a.unknown
	}
	if a.offer == nil {
		return nil
	}
	entry := *a.offer
	entry.Epoch = epoch
	put, err := state.Commit[state.Put](ctx, submit, &entry)
	if err != nil {
		return err
	}
	a.version = put.Version
	return nil
}

// putOf makes the entry that replicates a verified set.
func putOf(key state.CollateralKey, claims attest.CollateralClaims, c *attest.Collateral) (*state.PutCollateral, error) {
	bundle, err := c.Marshal()
	if err != nil {
		return nil, err
	}
	meta, err := metaOf(claims)
	if err != nil {
		return nil, err
	}
	put := &state.PutCollateral{Key: key, Bundle: bundle, Meta: meta}
	_, err = state.Encode(put) // no machine takes a set that is too large, or without dates
	return put, err
}

var errNumbers = errors.New("evidence: a number that orders collateral is negative or missing")

// metaOf returns what decides whether one verified collateral set is newer
// than another. Numbers that are missing or negative are refused: they could
// not be compared.
func metaOf(claims attest.CollateralClaims) (state.CollateralMeta, error) {
	if !claims.AMDCRLIssueDate.IsZero() { // one list is all that there is
		issue, number := claims.AMDCRLIssueDate, claims.AMDCRLNumber
		claims.TCBInfoIssueDate, claims.QEIdentityIssueDate, claims.PCKCRLIssueDate, claims.RootCRLIssueDate = issue, issue, issue, issue
		claims.RootCRLNumber, claims.PCKCRLNumber = number, number
	}
	root, okRoot := new(big.Int).SetString(claims.RootCRLNumber, 10)
	number, okPCK := new(big.Int).SetString(claims.PCKCRLNumber, 10)
	if !okRoot || !okPCK || root.Sign() < 0 || number.Sign() < 0 || claims.TCBEvaluation < 0 || claims.QEEvaluation < 0 {
		return state.CollateralMeta{}, errNumbers
	}
	return state.CollateralMeta{
		TCBEvaluation: uint64(claims.TCBEvaluation), QEEvaluation: uint64(claims.QEEvaluation),
		TCBInfoIssue: claims.TCBInfoIssueDate.Unix(), QEIdentityIssue: claims.QEIdentityIssueDate.Unix(),
		PCKCRLIssue: claims.PCKCRLIssueDate.Unix(), RootCRLIssue: claims.RootCRLIssueDate.Unix(),
		RootCRLNumber: root.Bytes(), PCKCRLNumber: number.Bytes(),
		LatestIssue: claims.LatestIssue.Unix(), CollateralSHA256: claims.Hash,
	}, nil
}
