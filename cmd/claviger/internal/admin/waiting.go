package admin

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Proposals holds the proposals of a policy that await approvals, and decides which of them another statement may end.
//
// The cluster ends a proposal without notice when its proposer makes another one, and when any statement other than a
// rejection or a confirmation of registers is applied. A revocation that ends in this way leaves its build allowed, although
// an approver has signed it.
type Proposals struct {
	policy    *api.Policy
	inForce   *govern.Document
	proposals []waitingProposal
}

type waitingProposal struct {
	*govern.Statement
	hash     api.ID
	says     []string
	signers  []govern.Key // one of them is the proposer, but the cluster does not say which
	rejected [][]byte     // public keys in SSH wire format
}

// Strictness selects which signatures Proposals.Check refuses for a statement that lacks a waiting removal.
type Strictness int

const (
	// RefuseAny refuses every such signature, because nobody knows whose will be the last.
	RefuseAny Strictness = iota
	// RefuseEnding refuses only a signature that could itself end the removal: its signer has signed that proposal, or it
	// completes the threshold. So a CI job that only proposes keeps working.
	RefuseEnding
)

// Ending is a waiting proposal that another statement ends.
type Ending struct {
	Kind      govern.Kind `json:"kind"`
	Statement string      `json:"statement"` // its hash
	Says      []string    `json:"says"`
	Signed    []string    `json:"signed"`
	// DropsRemoval is true if the proposal takes away a build, an approver, a writer or a key version, and the other statement
	// does not.
	DropsRemoval bool `json:"drops_removal"`
}

// WaitingOf verifies a policy's history and proposals. It leaves out the proposals that have expired at the time now, which
// the cluster lists until it receives the next signature.
func WaitingOf(p *api.Policy, now time.Time) (*Proposals, error) {
	events, err := govern.Trace(p)
	if err != nil {
		return nil, err
	}
	w := &Proposals{policy: p, inForce: govern.InForce(events)}
	for _, open := range p.Open {
		text := []byte(open.Statement)
		st, err := govern.Parse(text)
		if err != nil {
			return nil, err
		}
		if st.Expired(now) {
			continue
		}
		signers, err := signersOf(text, open.Signatures)
		if err != nil {
			return nil, err
		}
		w.proposals = append(w.proposals, waitingProposal{
			Statement: st,
			hash:      govern.Hash(text),
			says:      ExplainStep(st, w.inForce),
			signers:   signers,
			rejected:  open.Rejected,
		})
	}
	return w, nil
}

// signersOf verifies the signatures of a text, and returns the keys that made them.
func signersOf(text []byte, signatures [][]byte) (signers []govern.Key, err error) {
	for _, raw := range signatures {
		key, err := govern.Verify(text, raw)
		if err != nil {
			return nil, err
		}
		signers = append(signers, key)
	}
	return signers, nil
}

// Check returns the proposals that a statement ends, at the latest when it is applied. If the signatures of signers must not
// be sent, it returns a *RevocationWaitingError. Without signers it is a preview, and refuses nothing.
func (w *Proposals) Check(st *govern.Statement, signers []govern.Key, strictness Strictness) ([]Ending, error) {
	// A rejection ends only the proposal that it names, and the cluster applies no statement that was overtaken.
	if st.Kind == govern.Reject || st.After != w.policy.Last || st.Epoch != w.policy.Epoch {
		return nil, nil
	}
	next, err := w.newSigning(st, signers)
	if err != nil {
		return nil, err
	}

	var ends, blocking []Ending
	for _, proposal := range w.proposals {
		if !next.ends(proposal) {
			continue
		}
		dropsRevocation := proposal.Kind == govern.Change && lacksRemoval(w.inForce, proposal.Document, next.document)
		ending := Ending{
			Kind:         proposal.Kind,
			Statement:    proposal.hash.String(),
			Says:         proposal.says,
			Signed:       keyNames(proposal.signers, w.inForce),
			DropsRemoval: dropsRevocation || keepsKeyVersions(proposal.Statement, st),
		}
		ends = append(ends, ending)
		// A proposal about key versions never blocks, because no revocation could include it.
		if dropsRevocation && next.isBlockedBy(proposal, strictness) {
			blocking = append(blocking, ending)
		}
	}
	if len(blocking) > 0 {
		return nil, &RevocationWaitingError{Policy: w.policy.Name, Proposals: blocking, refused: st.Kind}
	}
	return ends, nil
}

// RevokingBuilds returns the hashes of the proposals that revoke a build.
func (w *Proposals) RevokingBuilds() (hashes []api.ID) {
	for _, proposal := range w.proposals {
		if proposal.Kind == govern.Change && len(removalsOf(w.inForce, proposal.Document).builds) > 0 {
			hashes = append(hashes, proposal.hash)
		}
	}
	return hashes
}

// keepsKeyVersions reports whether the statement waiting disables or retires key versions, and next does less than that.
func keepsKeyVersions(waiting, next *govern.Statement) bool {
	if waiting.Kind != govern.DisableKeys && waiting.Kind != govern.RetireKeys {
		return false
	}
	isAsFinal := next.Kind == waiting.Kind || next.Kind == govern.RetireKeys
	return !isAsFinal || next.Counter < waiting.Counter
}

// signing is a statement with the signatures that are about to be sent for it.
type signing struct {
	kind      govern.Kind
	hash      api.ID
	document  *govern.Document // the document in force after the statement
	signers   []govern.Key     // only approvers, because the cluster refuses everybody else
	isNew     bool             // the statement is not waiting yet
	completes bool             // with these signatures, it reaches the threshold
}

func (w *Proposals) newSigning(st *govern.Statement, signers []govern.Key) (*signing, error) {
	text, err := st.Marshal()
	if err != nil {
		return nil, err
	}
	s := &signing{kind: st.Kind, hash: govern.Hash(text), document: cmp.Or(st.Document, w.inForce), isNew: true}
	approvals := map[string]bool{}
	for _, key := range signers {
		if isApprover(w.inForce, key) {
			s.signers = append(s.signers, key)
			approvals[string(key.Wire)] = true
		}
	}
	for _, proposal := range w.proposals {
		if proposal.hash != s.hash {
			continue
		}
		s.isNew = false
		for _, key := range proposal.signers {
			approvals[string(key.Wire)] = true
		}
	}
	s.completes = uint64(len(approvals)) >= w.inForce.Approvers.Threshold
	return s, nil
}

// ends reports whether the statement can end a proposal, now or when it is applied.
func (s *signing) ends(proposal waitingProposal) bool {
	if s.kind != govern.ConfirmRegisters {
		return proposal.hash != s.hash
	}
	// Applying a confirmation ends nothing. But if it has to wait, it replaces its proposer's proposal like any other statement.
	mayBeProposer := len(s.signers) == 0 || slices.ContainsFunc(s.signers, proposal.isSignedBy)
	return s.isNew && !s.completes && mayBeProposer
}

// isBlockedBy reports whether the signatures must wait for a proposal whose removal the statement lacks.
func (s *signing) isBlockedBy(proposal waitingProposal, strictness Strictness) bool {
	// 1. A statement that removes all of the proposal's signers passes. Otherwise a stolen key could block its own removal.
	staysApprover := func(key govern.Key) bool { return isApprover(s.document, key) }
	if !slices.ContainsFunc(proposal.signers, staysApprover) {
		return false
	}
	return slices.ContainsFunc(s.signers, func(signer govern.Key) bool {
		// 2. A signer who has rejected the proposal ends it knowingly. Otherwise one approver could block the policy.
		if proposal.isRejectedBy(signer) {
			return false
		}
		// 3. The signature ends the proposal if it is the last one, or if it is the proposer's.
		return strictness == RefuseAny || s.completes || proposal.isSignedBy(signer)
	})
}

func (p waitingProposal) isSignedBy(key govern.Key) bool {
	return slices.ContainsFunc(p.signers, func(signer govern.Key) bool { return bytes.Equal(signer.Wire, key.Wire) })
}

func (p waitingProposal) isRejectedBy(key govern.Key) bool {
	return slices.ContainsFunc(p.rejected, func(wire []byte) bool { return bytes.Equal(wire, key.Wire) })
}

func isApprover(d *govern.Document, key govern.Key) bool {
	_, found := d.Approvers.Find(key.Wire)
	return found
}
