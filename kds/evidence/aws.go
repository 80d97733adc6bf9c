package evidence

import (
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/state"
)

var (
	// ErrAWSOff refuses evidence of AWS, unverified, until the operators allow it.
	ErrAWSOff = errors.New("evidence: this cluster does not accept AWS evidence")
	// ErrClockBehind means that AWS has signed a time which this node's clock has not reached. The evidence is genuine, so another
	// node may accept it.
	ErrClockBehind = errors.New("evidence: this node's clock is behind AWS's; ask another node, and correct the clock of this one")
)

func isAWS(key state.CollateralKey) bool { return key.TEE == string(attest.Nitro) }

func (j *Judge) refuseAWS() error {
	hint := "ask its operators to run 'claviger cluster aws --allow'"
	if j.machine.Level() < state.LevelAWS {
		hint = "update all nodes, and then " + hint
	}
	return &attest.Error{Stage: attest.StageParse, Err: ErrAWSOff, Hint: hint}
}

// assessAWS verifies a document of AWS, which needs no collateral. The replicated set is an earlier document, and only proves a time.
// This document becomes the deciding set if it is a day later than that one.
func (j *Judge) assessAWS(q *attest.Quote, d Demand, now time.Time) (*verification, error) {
	made, _ := q.Timestamp()
	if d == ForMembers && made.Before(now) { // a follower may have no newer document of another follower, and AWS revokes nothing
		now = made
	}
	v, err := j.verifier.Verify(q, nil, now)
	if errors.Is(err, attest.ErrClock) {
		if _, forged := j.verifier.Verify(q, nil, made); forged == nil {
			return nil, fmt.Errorf("%w: it shows %s, and the document is dated %s", ErrClockBehind, now.Format(time.RFC3339), made.Format(time.RFC3339))
		}
	}
	if err != nil {
		return nil, err
	}
	said := &quoteFacts{quote: q, key: state.CollateralKey{TEE: string(attest.Nitro)}, machine: v.Claims().Platform.ID()}
	h := j.newVerification(said, now)
	h.verified, h.version, h.meta = v, h.replicated.Version, h.replicated.Meta
	if !j.machine.AllowsAWS() { // a member's document, while this node has not applied the switch yet
		h.errUnsupported = j.refuseAWS()
	}
	return h, h.adoptDocumentIfDue(made.Unix())
}

// adoptDocumentIfDue makes the verified document the deciding set, if the cluster would replace its set with it.
func (h *verification) adoptDocumentIfDue(made int64) error {
	put := &state.PutCollateral{Key: h.key, Meta: state.CollateralMeta{ // the document has one time, which fills all fields
		TCBInfoIssue: made, QEIdentityIssue: made, PCKCRLIssue: made, RootCRLIssue: made, LatestIssue: made}}
	if !put.Replaces(h.replicated.Meta) {
		return nil
	}
	set, err := attest.NitroCollateral(h.parsed.quote.Raw())
	if err != nil {
		return err
	}
	put.Meta.CollateralSHA256 = set.Hash()
	if put.Bundle, err = set.Marshal(); err != nil {
		return err
	}
	h.version, h.toReplicate, h.meta = 0, put, put.Meta
	return nil
}
