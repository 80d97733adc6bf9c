package state

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/kds/govern"
)

// Govern adds signatures to a statement about a policy. The statement takes effect when the signatures reach the threshold of the
// policy's current document. Until then the state keeps the statement as a proposal. Every node verifies the signatures in Apply.
type Govern struct {
	_          struct{} `cbor:",toarray"`
	Time       int64    // Unix seconds, by the clock of the node that received it; not below the time floor
	Statement  []byte   // see govern.Statement
	Signatures [][]byte // SSH signatures, in the order of the keys that made them
}

// ReleaseGoverned is like Release, for a key that is bound to a policy. It is rejected if the policy has changed since the node
// checked the request.
type ReleaseGoverned struct {
	_       struct{} `cbor:",toarray"`
	Release Release
	Policy  [32]byte
	Last    [32]byte // see Policy.Last
	Use     Use      // the build that gets the key
}

// Governed is the result of Govern.
type Governed struct {
	Policy  [32]byte
	Done    bool   // the statement has been carried out
	Missing uint64 // how many more signatures the statement needs

	Switched bool   // the statement has disabled or enabled keys
	Disabled uint64 // set only if Switched is true; see Policy.Disabled
}

func (*Govern) kindNumber() uint64          { return kindGovern }
func (*Govern) requiredLevel() uint64       { return LevelPolicies }
func (*ReleaseGoverned) kindNumber() uint64 { return kindGoverned }
func (e *ReleaseGoverned) requiredLevel() uint64 {
	return max(LevelPolicies, e.Release.requiredLevel(), e.Use.requiredLevel())
}

func (e *Govern) checkWellFormed() error {
	switch {
	case len(e.Statement) == 0 || len(e.Statement) > govern.MaxStatement:
		return fmt.Errorf("%w: statement of %d bytes, limit %d", ErrEntry, len(e.Statement), govern.MaxStatement)
	case len(e.Signatures) == 0 || len(e.Signatures) > govern.MaxApprovers:
		return fmt.Errorf("%w: %d signatures, want 1 to %d", ErrEntry, len(e.Signatures), govern.MaxApprovers)
	case e.Time <= 0 || e.Time > maxUnix:
		return fmt.Errorf("%w: no time", ErrEntry)
	}
	for _, s := range e.Signatures {
		if len(s) == 0 || len(s) > govern.MaxSignature {
			return fmt.Errorf("%w: a signature of %d bytes", ErrEntry, len(s))
		}
	}
	return nil
}

func (e *ReleaseGoverned) checkWellFormed() error {
	if e.Policy == [32]byte{} || e.Last == [32]byte{} {
		return fmt.Errorf("%w: no policy", ErrEntry)
	}
	if err := e.Use.checkWellFormed(); err != nil {
		return err
	}
	return e.Release.checkWellFormed()
}

func (u *Use) requiredLevel() uint64 {
	if u.Counter == 0 {
		return max(LevelSecrets, requiredLevelOfTEE(u.TEE))
	}
	return requiredLevelOfTEE(u.TEE)
}

func (u *Use) checkWellFormed() error {
	if u.Day > maxUnix/86400 || !slices.Contains(measurementLengths[u.TEE], len(u.Measurement)) {
		return fmt.Errorf("%w: it does not say who gets the key", ErrEntry)
	}
	return nil
}

func (d *data) checkPolicyUnchanged(policy, last [32]byte) error {
	p, ok := d.policies.get(policy)
	switch {
	case !ok:
		return ErrPolicy
	case p.Last != last:
		return ErrPolicyMoved
	}
	return nil
}

func (d *data) recordGovernedRelease(e *ReleaseGoverned) (any, error) {
	if err := d.checkPolicyUnchanged(e.Policy, e.Last); err != nil {
		return nil, err
	}
	released, err := d.recordRelease(&e.Release)
	if err == nil {
		d.noteUse(e.Policy, e.Use)
	}
	return released, err
}

// noteUse records which build got a key of a policy.
func (d *data) noteUse(policy [32]byte, u Use) {
	p, ok := d.policies.get(policy)
	if !ok {
		return
	}
	uses, news := p.usesWith(u)
	if !news {
		return
	}
	next := *p
	next.Uses = uses
	if (d.level >= LevelKeptRoom && next.size() > d.policies.roomFor(p, MaxGoverned)) || d.policies.putWithin(&next, MaxGoverned) != nil {
		uses = p.Uses // there is no room to record the use
	}
	if d.level >= LevelHolds {
		d.holds.markUse(p, u, uses)
	}
}

// approval is a signature with the key that made it.
type approval struct{ key, signature []byte }

// verifySignatures verifies all signatures, and requires that they are sorted by key. So a list has only one encoding, and no key
// signs twice.
func (e *Govern) verifySignatures() ([]approval, error) {
	list := make([]approval, len(e.Signatures))
	for i, s := range e.Signatures {
		key, err := govern.Verify(e.Statement, s)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrApprover, err)
		}
		if i > 0 && bytes.Compare(list[i-1].key, key.Wire) >= 0 {
			return nil, fmt.Errorf("%w: one signature for each key, in the order of the keys", ErrApprover)
		}
		list[i] = approval{key.Wire, s}
	}
	return list, nil
}

// applyPolicyStatement adds signatures to a statement, and carries it out if there are enough.
func (d *data) applyPolicyStatement(e *Govern, states []byte) (any, error) {
	s, err := govern.Parse(e.Statement)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	now := time.Unix(e.Time, 0)
	switch {
	case s.Kind == govern.Read:
		return nil, fmt.Errorf("%w: there is nothing to apply", ErrStatement)
	case s.Document != nil && s.Document.Freshness != "" && d.level < LevelKeyBound: // earlier builds cannot read it
		return nil, fmt.Errorf("%w: freshness needs level %d, the cluster is at %d; update all nodes first", ErrLevel, LevelKeyBound, d.level)
	case s.Document != nil && s.Document.OtherMakers() && d.level < LevelMakers: // likewise
		return nil, fmt.Errorf("%w: snp and pcrs need level %d, the cluster is at %d; update all nodes first", ErrLevel, LevelMakers, d.level)
	case s.Document != nil && s.Document.DemandsMitigations() && d.level < LevelMitigations: // likewise
		return nil, fmt.Errorf("%w: mit and aliascheck in min_tcb need level %d, the cluster is at %d; update all nodes first", ErrLevel, LevelMitigations, d.level)
	case s.Document != nil && s.Document.NamesAWS() && d.level < LevelAWS: // likewise
		return nil, fmt.Errorf("%w: nitro_tpm and nitro need level %d, the cluster is at %d; update all nodes first", ErrLevel, LevelAWS, d.level)
	case s.Document != nil && s.Document.FeatureLevel() >= LevelAzureDemands && d.level < LevelAzureDemands: // likewise
		return nil, fmt.Errorf("%w: stateless_tpm, bound_report and AMD advisories need level %d, the cluster is at %d; update all nodes first", ErrLevel, LevelAzureDemands, d.level)
	case s.Document != nil && s.Document.HasSecretsOrCertificates() && d.level < LevelSecrets: // likewise
		return nil, fmt.Errorf("%w: writers and certificates need level %d, the cluster is at %d; update all nodes first", ErrLevel, LevelSecrets, d.level)
	case s.Kind == govern.Create && s.Epoch > 0 && d.level < LevelCreationEpoch: // likewise
		return nil, fmt.Errorf("%w: a creation names its epoch from level %d on, and the cluster is at %d", ErrLevel, LevelCreationEpoch, d.level)
	case s.Kind == govern.ConfirmRegisters && d.level < LevelRegisters:
		return nil, fmt.Errorf("%w: there are no registers before feature level %d", ErrStatement, LevelRegisters)
	case s.AcceptsMany() && d.level < LevelQuotas: // earlier builds cannot read it
		return nil, ErrOneState
	case s.GivesUpHolders() && d.level < LevelHolds: // earlier builds cannot read it
		return nil, fmt.Errorf("%w: holders are recorded from level %d on, and the cluster is at %d; a retirement needs no override", ErrLevel, LevelHolds, d.level)
	case s.NeedsDisabling() && d.level < LevelDisabling: // likewise
		return nil, fmt.Errorf("%w: this statement needs level %d, the cluster is at %d; update all nodes first", ErrLevel, LevelDisabling, d.level)
	case s.Repeats > 0 && d.level < LevelKeyRecords: // likewise
		return nil, fmt.Errorf("%w: a repeated move needs level %d, the cluster is at %d; update all nodes first", ErrLevel, LevelKeyRecords, d.level)
	case len(states) > 0 && !s.AcceptsMany():
		return nil, errUnwantedStates
	case [32]byte(s.Cluster) != [32]byte(d.clusterID):
		return nil, fmt.Errorf("%w: it belongs to cluster %s", ErrStatement, s.Cluster)
	case e.Time < d.timeFloorUnix:
		return nil, fmt.Errorf("%w: the node's clock is behind", ErrExpired)
	}
	signers, err := e.verifySignatures()
	if err != nil {
		return nil, err
	}
	if s.Kind == govern.Create {
		return d.createPolicy(e, s, signers)
	}
	p, ok := d.policies.get(s.Policy)
	switch {
	case !ok:
		return nil, ErrPolicy
	case p.Last == govern.Hash(e.Statement): // a retry of a statement that has already been carried out
		return Governed{Policy: p.ID, Done: true}, nil
	case s.Epoch != d.epoch:
		return nil, ErrEpoch
	case s.Subject() != p.Name:
		return nil, fmt.Errorf("%w: the policy is %s, the statement says %s", ErrPolicyName, p.Name, s.Subject())
	case s.After != p.Last:
		return nil, ErrOvertaken
	case s.Expired(now) || s.TooLong(now):
		return nil, fmt.Errorf("%w: its expiry date is %s", ErrExpired, s.Expires)
	}
	old, err := p.Document()
	if err != nil {
		return nil, err
	}
	for _, by := range signers {
		if _, ok := old.Approvers.Find(by.key); !ok {
			return nil, fmt.Errorf("%w: a signer for %s is not one of its approvers", ErrApprover, p.Name)
		}
	}
	if s.Kind == govern.RotateKeys {
		if err := d.checkRotation(p, s); err != nil {
			return nil, err
		}
	}
	var confirmed registers
	if s.Kind == govern.ConfirmRegisters {
		var already bool
		if confirmed, already, err = d.registersAfterConfirmation(derive.Policy(p.ID), &confirmation{s.Register, s.Accept, s.Version, states}, true); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrStatement, err)
		}
		if already {
			return Governed{Policy: p.ID, Done: true}, nil
		}
	}
	next := *p
	next.Open = slices.DeleteFunc(slices.Clone(p.Open), func(o Proposal) bool {
		waiting, err := govern.Parse(o.Statement)
		return err != nil || waiting.Expired(now)
	})
	result := Governed{Policy: p.ID}
	if s.Kind == govern.Reject {
		result.Done, err = true, next.rejectProposal(s, &old.Approvers, signers)
	} else {
		result.Done, result.Missing, err = next.addApprovals(e, s, old, signers)
	}
	if err != nil {
		return nil, err
	}
	after, carriedOut := *d, next
	if err := after.changeHolds(p, &carriedOut, s); err != nil { // runs for each signature, so that the first approver already sees a refusal
		return nil, err
	}
	if result.Done {
		next = carriedOut
	}
	if s.Kind == govern.Change && result.Done {
		next.floorsBindNamedBuilds = d.level >= LevelNamedBuilds
	}
	if next.Last == p.Last && d.level >= LevelWithdrawals {
		if err := next.recordWithdrawals(p.Open, e.Statement, s, signers); err != nil {
			return nil, err
		}
	}
	if err := d.putPolicy(&next); err != nil {
		return nil, err
	}
	if s.Kind == govern.ConfirmRegisters && result.Done {
		d.registers = confirmed
	}
	if result.Done {
		d.holds = after.holds
	}
	if result.Switched = result.Done && (s.Kind == govern.DisableKeys || s.Kind == govern.EnableKeys); result.Switched {
		result.Disabled = next.Disabled()
	}
	return result, nil
}

// Try returns the error for which Apply would reject a statement now, or nil. It changes nothing.
//
// Deprecated: use Plan.
func (m *Machine) Try(e *Govern) error {
	_, _, err := m.Plan(e)
	return err
}

// createPolicy creates a policy. A repeated creation succeeds and changes nothing.
func (d *data) createPolicy(e *Govern, s *govern.Statement, signers []approval) (any, error) {
	id, name := govern.Hash(e.Statement), s.Document.Policy
	if _, exists := d.policies.get(id); exists {
		return Governed{Policy: id, Done: true}, nil
	}
	// A recovery may have lost this creation. Its id is part of all its keys, so a policy that took the name since must not block it.
	other, taken := d.policies.idOfName(name)
	if mayBeLost := d.level >= LevelKeyRecords && max(s.Epoch, 1) < d.epoch; taken && !mayBeLost {
		return nil, fmt.Errorf("%w: %s has id %x", ErrPolicyName, name, other)
	}
	if s.Epoch > d.epoch {
		return nil, ErrEpoch
	}
	team, _, _ := govern.SplitName(name)
	at, found := d.policies.findTeam(team)
	if !found {
		return nil, fmt.Errorf("%w: there is no team %s", ErrTeam, team)
	}
	t := d.policies.teams[at]
	for _, by := range signers {
		if !containsBytes(t.Team.Keys, by.key) {
			return nil, fmt.Errorf("%w: the signer is not a member of team %s", ErrTeam, team)
		}
	}
	if t.Created >= t.Team.Policies || d.policies.len() >= api.MaxPolicies {
		return nil, fmt.Errorf("%w: team %s has %d of %d policies", ErrTeam, team, t.Created, t.Team.Policies)
	}
	floors, err := s.Document.Follow(nil, nil)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	p := &Policy{ID: id, Name: name, nameTaken: taken, Accepted: 1, Last: id, Counter: 1, Floors: floors, floorsBindNamedBuilds: d.level >= LevelNamedBuilds,
		InForce: Step{Number: 1, Time: e.Time, Statement: e.Statement, Signatures: e.Signatures}}
	if d.level >= LevelDisabling {
		p.versions.NextRoot, p.versions.Checked = d.holds.nextRoot, s.Epoch
		p.versions.Roots = p.rootsWith(1, 0)
	}
	if err := d.putPolicy(p); err != nil {
		return nil, err
	}
	d.policies.teams = slices.Clone(d.policies.teams)
	d.policies.teams[at].Created++
	d.registers = d.registersWithNewPolicy(id, s.Epoch)
	return Governed{Policy: id, Done: true}, nil
}

// addApprovals adds signatures to a proposal, and carries it out if there are enough.
func (p *Policy) addApprovals(e *Govern, s *govern.Statement, old *govern.Document, signers []approval) (done bool, missing uint64, err error) {
	floors, err := p.checkStatement(s, old)
	if err != nil {
		return false, 0, err
	}
	if err := p.checkNotWithdrawn(e.Statement, s, signers); err != nil {
		return false, 0, err
	}
	at := slices.IndexFunc(p.Open, func(o Proposal) bool { return bytes.Equal(o.Statement, e.Statement) })
	o := Proposal{Proposer: signers[0].key, Statement: e.Statement}
	if at >= 0 {
		o = p.Open[at]
	}
	if o.Signatures, err = mergeSignatures(&o, signers); err != nil {
		return false, 0, err
	}
	if have := uint64(len(o.Signatures)); have < old.Approvers.Threshold {
		if at < 0 { // a new proposal replaces the same approver's older proposal
			p.Open = slices.DeleteFunc(p.Open, func(other Proposal) bool { return bytes.Equal(other.Proposer, o.Proposer) })
			p.Open = append(p.Open, o)
		} else {
			p.Open[at] = o
		}
		return false, old.Approvers.Threshold - have, nil
	}
	if s.Kind == govern.ConfirmRegisters { // the policy stays as it is
		p.Open = slices.DeleteFunc(p.Open, func(other Proposal) bool { return bytes.Equal(other.Statement, o.Statement) })
		return true, 0, nil
	}
	step := Step{Number: p.Accepted + 1, Time: e.Time, Statement: e.Statement, Signatures: o.Signatures}
	p.Accepted, p.Last, p.Floors, p.Open, p.withdrawn = step.Number, govern.Hash(e.Statement), floors, nil, nil
	switch s.Kind {
	case govern.Change:
		p.addToPast(p.InForce)
		p.InForce = step
		return true, 0, nil
	case govern.RotateKeys:
		p.versions.Roots = p.rootsWith(s.Counter, s.Generation)
		if s.Counter > p.Counter {
			p.Counter, p.versions.NextRoot = s.Counter, max(p.versions.NextRoot, s.Generation)
		}
	case govern.RetireKeys:
		if p.Retired = s.Counter; p.Retired >= p.Disabled() {
			p.versions.Disabled = 0
		}
	case govern.DisableKeys, govern.EnableKeys:
		p.versions.Disabled = s.Counter
	}
	p.addToPast(step)
	return true, 0, nil
}

// checkStatement refuses a statement that is not valid for the policy's current state. It returns the policy's floors (the
// minimum security versions) after the statement.
func (p *Policy) checkStatement(s *govern.Statement, old *govern.Document) ([]govern.Floor, error) {
	switch s.Kind {
	case govern.Change:
		floors, err := s.Document.Follow(old, p.Floors)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrStatement, err)
		}
		return floors, nil
	case govern.RetireKeys:
		if s.Counter <= p.Retired || s.Counter >= p.Counter {
			return nil, fmt.Errorf("%w: the current version is %d and cannot be retired, and versions up to %d are already retired", ErrCounter, p.Counter, p.Retired)
		}
	case govern.DisableKeys, govern.EnableKeys:
		return p.Floors, p.checkDisableOrEnable(s)
	}
	return p.Floors, nil
}

// mergeSignatures returns the proposal's signatures together with the new signatures, sorted by key. It refuses an approver who
// has rejected the proposal, because other people could replay that approver's old signature.
func mergeSignatures(o *Proposal, signers []approval) ([][]byte, error) {
	have := &Govern{Statement: o.Statement, Signatures: o.Signatures}
	list, err := have.verifySignatures()
	if err != nil {
		return nil, err
	}
	for _, by := range signers {
		if containsBytes(o.Rejected, by.key) {
			return nil, fmt.Errorf("%w: this approver has rejected the statement; propose it again", ErrApprover)
		}
		at, found := slices.BinarySearchFunc(list, by, func(a, b approval) int { return bytes.Compare(a.key, b.key) })
		if !found {
			list = slices.Insert(list, at, by)
		}
	}
	out := make([][]byte, len(list))
	for i, s := range list {
		out[i] = s.signature
	}
	return out, nil
}

// rejectProposal records rejections of an open proposal. The proposal ends if its proposer rejects it, or if too few approvers
// are left to sign it.
func (p *Policy) rejectProposal(s *govern.Statement, a *govern.Approvers, signers []approval) error {
	at := slices.IndexFunc(p.Open, func(o Proposal) bool { return govern.Hash(o.Statement) == s.Proposal })
	if at < 0 {
		return ErrProposal
	}
	o := p.Open[at]
	list, err := (&Govern{Statement: o.Statement, Signatures: o.Signatures}).verifySignatures()
	if err != nil {
		return err
	}
	o.Rejected = slices.Clone(o.Rejected)
	withdrawn := false
	for _, by := range signers {
		withdrawn = withdrawn || bytes.Equal(by.key, o.Proposer)
		if !containsBytes(o.Rejected, by.key) {
			o.Rejected = append(o.Rejected, by.key)
		}
		list = slices.DeleteFunc(list, func(old approval) bool { return bytes.Equal(old.key, by.key) })
	}
	if left := uint64(len(a.Keys) - len(o.Rejected)); withdrawn || left < a.Threshold {
		p.Open = slices.Delete(p.Open, at, at+1)
		return nil
	}
	o.Signatures = nil
	for _, s := range list {
		o.Signatures = append(o.Signatures, s.signature)
	}
	p.Open[at] = o
	return nil
}
