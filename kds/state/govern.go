package state

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/kds/govern"
)

// Govern adds signatures to a statement about a policy. The statement takes effect when the signatures reach the threshold of the
// policy's current document, or the higher count of a closed policy. Until then the state keeps the statement as a proposal.
// Every node verifies the signatures in Apply.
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
	Disabled uint64 // set only if Switched is true: the highest key counter that is now disabled, or 0
}

func (*Govern) kindNumber() uint64          { return kindGovern }
func (*Govern) requiredLevel() uint64       { return LevelPolicies }
func (*ReleaseGoverned) kindNumber() uint64 { return kindReleaseGoverned }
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
	if u.Counter == 0 { // a secret or a certificate
		return max(LevelSecrets, requiredLevelOfTEE(u.TEE))
	}
	return requiredLevelOfTEE(u.TEE)
}

func (u *Use) checkWellFormed() error {
	if u.Day > maxUnix/secondsPerDay || !slices.Contains(measurementLengths[u.TEE], len(u.Measurement)) {
		return fmt.Errorf("%w: it does not say who gets the key", ErrEntry)
	}
	return nil
}

func (d *data) checkPolicyUnchanged(policy, last [32]byte) error {
	p, ok := d.policies.get(policy)
	switch {
	case !ok:
		return ErrPolicy
	case p.Last != last, d.isClosed(p): // a node that is behind may not know that the policy is closed
		return ErrPolicyMoved
	}
	return nil
}

func (d *data) recordGovernedRelease(e *ReleaseGoverned) (any, error) {
	if err := d.checkPolicyUnchanged(e.Policy, e.Last); err != nil {
		return nil, err
	}
	if d.level >= LevelAudit {
		return nil, errNoRecord
	}
	released, err := d.recordRelease(&e.Release)
	if err != nil {
		return nil, err
	}
	d.noteUse(e.Policy, e.Use)
	return released, nil
}

// noteUse records which build got a key of a policy.
func (d *data) noteUse(policy [32]byte, u Use) {
	p, ok := d.policies.get(policy)
	if !ok {
		return
	}
	uses, changed := p.usesWith(u)
	if !changed {
		return
	}
	if !d.storeUses(p, uses) {
		uses = p.Uses // the new list did not fit, so the policy keeps its old uses
	}
	if d.level >= LevelHolds {
		d.holds.markUse(p, u, uses)
	}
}

// storeUses replaces the uses of a policy. It returns false if there is not enough space for them.
func (d *data) storeUses(p *Policy, uses []Use) bool {
	next := *p
	next.Uses = uses
	// putWithin would drop the policy's past statements to make space for a use. That is allowed only below LevelKeptRoom.
	if d.level >= LevelKeptRoom && next.size() > d.policies.roomFor(p, MaxGoverned) {
		return false
	}
	return d.policies.putWithin(&next, MaxGoverned) == nil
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

// applyPolicyStatement adds signatures to a statement, and carries it out if there are enough. A statement about rollback
// registers may come with the argument states, which lists the store states that the registers are to accept. For other
// statements, that list is empty.
func (d *data) applyPolicyStatement(e *Govern, states []byte) (any, error) {
	s, err := govern.Parse(e.Statement)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	if err := d.checkStatementAcceptable(e, s, states); err != nil {
		return nil, err
	}
	signers, err := e.verifySignatures()
	if err != nil {
		return nil, err
	}
	if s.Kind == govern.Create {
		return d.createPolicy(e, s, signers)
	}

	p, ok := d.policies.get(s.Policy)
	if !ok {
		return nil, ErrPolicy
	}
	if p.Last == govern.Hash(e.Statement) { // a retry of a statement that has already been carried out
		return Governed{Policy: p.ID, Done: true}, nil
	}
	if err := d.checkStatementIsNext(p, s, time.Unix(e.Time, 0)); err != nil {
		return nil, err
	}
	inForce, err := p.Document()
	if err != nil {
		return nil, err
	}
	for _, by := range signers {
		if _, ok := inForce.Approvers.Find(by.key); !ok {
			return nil, fmt.Errorf("%w: a signer for %s is not one of its approvers", ErrApprover, p.Name)
		}
	}

	switch s.Kind {
	case govern.RotateKeys:
		if err := d.checkRotation(p, s); err != nil {
			return nil, err
		}
	case govern.RetireKeys:
		if err := d.checkRetirement(p, s); err != nil {
			return nil, err
		}
	case govern.ConfirmRegisters:
		return d.approveConfirmation(p, inForce, e, s, signers, states)
	case govern.Reopen:
		if !d.isClosed(p) {
			return Governed{Policy: p.ID, Done: true}, nil
		}
	}
	result, err := d.recordApprovals(p, inForce, e, s, signers)
	if err != nil {
		return nil, err
	}
	return result, nil
}

// checkStatementAcceptable makes the checks that need neither the policy nor the signatures.
func (d *data) checkStatementAcceptable(e *Govern, s *govern.Statement, states []byte) error {
	if s.Kind == govern.Read || s.Kind == govern.ReadAudit {
		return fmt.Errorf("%w: there is nothing to apply", ErrStatement)
	}
	if s.Document != nil {
		if err := checkDocumentLevel(s.Document, d.level); err != nil {
			return err
		}
	}
	if err := checkStatementLevel(s, d.level); err != nil {
		return err
	}
	switch {
	case len(states) > 0 && !s.AcceptsMany():
		return errUnwantedStates
	case s.Cluster != d.clusterID:
		return fmt.Errorf("%w: it belongs to cluster %s", ErrStatement, s.Cluster)
	case e.Time < d.timeFloorUnix:
		return fmt.Errorf("%w: the node's clock is behind", ErrExpired)
	}
	return nil
}

// checkDocumentLevel refuses a document with fields that the cluster's feature level does not have yet. Older builds
// cannot parse such a document and reject it, so this build must reject it too.
func checkDocumentLevel(doc *govern.Document, level uint64) error {
	needed := doc.FeatureLevel()
	switch {
	case doc.Freshness != "" && level < LevelKeyBound:
		return fmt.Errorf("%w: freshness needs level %d, the cluster is at %d; update all nodes first",
			ErrLevel, LevelKeyBound, level)
	case doc.OtherMakers() && level < LevelMakers:
		return fmt.Errorf("%w: snp and pcrs need level %d, the cluster is at %d; update all nodes first",
			ErrLevel, LevelMakers, level)
	case doc.DemandsMitigations() && level < LevelMitigations:
		return fmt.Errorf("%w: mit and aliascheck in min_tcb need level %d, the cluster is at %d; update all nodes first",
			ErrLevel, LevelMitigations, level)
	case doc.NamesAWS() && level < LevelAWS:
		return fmt.Errorf("%w: nitro_tpm and nitro need level %d, the cluster is at %d; update all nodes first",
			ErrLevel, LevelAWS, level)
	case needed == LevelAzureDemands && level < LevelAzureDemands:
		return fmt.Errorf("%w: stateless_tpm, bound_report and AMD advisories need level %d, the cluster is at %d; update all nodes first",
			ErrLevel, LevelAzureDemands, level)
	case doc.HasSecretsOrCertificates() && level < LevelSecrets:
		return fmt.Errorf("%w: writers and certificates need level %d, the cluster is at %d; update all nodes first",
			ErrLevel, LevelSecrets, level)
	case doc.HasNames() && level < govern.LevelNames:
		return fmt.Errorf("%w: names of builds need level %d, the cluster is at %d; update all nodes first",
			ErrLevel, govern.LevelNames, level)
	case level < needed: // so a new field of an alternative needs no case of its own
		return fmt.Errorf("%w: an entry of allow needs level %d, the cluster is at %d; update all nodes first",
			ErrLevel, needed, level)
	}
	return nil
}

// checkStatementLevel is like checkDocumentLevel, for the kind and the other fields of a statement.
func checkStatementLevel(s *govern.Statement, level uint64) error {
	switch {
	case s.Kind == govern.Create && s.Epoch > 0 && level < LevelCreationEpoch:
		return fmt.Errorf("%w: a creation names its epoch from level %d on, and the cluster is at %d",
			ErrLevel, LevelCreationEpoch, level)
	case s.Kind == govern.ConfirmRegisters && level < LevelRegisters:
		return fmt.Errorf("%w: there are no registers before feature level %d", ErrStatement, LevelRegisters)
	case s.Kind == govern.Reopen && level < LevelClosing:
		return fmt.Errorf("%w: no policy is closed before feature level %d", ErrStatement, LevelClosing)
	case s.Kind == govern.Reopen && level >= LevelRepairs:
		return fmt.Errorf("%w: a policy is now reopened by a signed list; update the command, and run 'claviger repair --key KEY'", ErrStatement)
	case s.AcceptsMany() && level < LevelQuotas:
		return ErrOneState
	case s.GivesUpHolders() && level < LevelHolds:
		return fmt.Errorf("%w: holders are recorded from level %d on, and the cluster is at %d; a retirement needs no override",
			ErrLevel, LevelHolds, level)
	case s.NeedsDisabling() && level < LevelDisabling:
		return fmt.Errorf("%w: this statement needs level %d, the cluster is at %d; update all nodes first",
			ErrLevel, LevelDisabling, level)
	case s.Repeats > 0 && level < LevelKeyRecords:
		return fmt.Errorf("%w: a repeated move needs level %d, the cluster is at %d; update all nodes first",
			ErrLevel, LevelKeyRecords, level)
	}
	return nil
}

// checkStatementIsNext checks that a statement was signed for this epoch and as the policy's next statement, and that it
// is valid at the time now.
func (d *data) checkStatementIsNext(p *Policy, s *govern.Statement, now time.Time) error {
	switch {
	case s.Epoch != d.epoch:
		return ErrEpoch
	case s.Subject() != p.Name:
		return fmt.Errorf("%w: the policy is %s, the statement says %s", ErrPolicyName, p.Name, s.Subject())
	case s.After != p.Last:
		return ErrOvertaken
	case s.Expired(now) || s.TooLong(now):
		return fmt.Errorf("%w: its expiry date is %s", ErrExpired, s.Expires)
	}
	return nil
}

// approveConfirmation records signatures for a ConfirmRegisters statement. Once there are enough signatures, it changes the
// registers. A confirmation that would have no effect is reported as done at once.
func (d *data) approveConfirmation(p *Policy, inForce *govern.Document, e *Govern, s *govern.Statement, signers []approval, states []byte) (any, error) {
	// No store can bring its register up to date while the policy is closed, and none can do so after the confirmation.
	if s.Register == "" && s.Accept.IsZero() && d.isClosed(p) {
		return nil, fmt.Errorf("%w. Then start the workloads, and only then confirm it", closedError(p))
	}
	c := &confirmation{name: s.Register, accept: s.Accept, version: s.Version, states: states}
	confirmed, unchanged, err := d.registersAfterConfirmation(derive.Policy(p.ID), c, policyBinding)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}
	if unchanged {
		return Governed{Policy: p.ID, Done: true}, nil
	}
	result, err := d.recordApprovals(p, inForce, e, s, signers)
	if err != nil {
		return nil, err
	}
	if result.Done {
		d.registers = confirmed
	}
	return result, nil
}

// recordApprovals stores the verified signatures of approvers in the policy. If there are enough, it carries the
// statement out on the policy and on its holds (the records of which key versions are still needed). After an error,
// nothing has changed.
func (d *data) recordApprovals(p *Policy, inForce *govern.Document, e *Govern, s *govern.Statement, signers []approval) (Governed, error) {
	next := *p
	next.Open = withoutExpired(p.Open, time.Unix(e.Time, 0))
	result := Governed{Policy: p.ID}
	var err error
	if s.Kind == govern.Reject {
		result.Done = true
		err = next.rejectProposal(s, &inForce.Approvers, signers)
	} else {
		result.Done, result.Missing, err = d.addApprovals(&next, e, s, inForce, signers)
	}
	if err != nil {
		return Governed{}, err
	}
	if s.Kind == govern.Change { // checked for each signature, because another policy may take a name while a proposal waits
		withheld, err := d.claimDNSNames(p, inForce, s.Document)
		if err != nil {
			return Governed{}, err
		}
		if result.Done {
			next.repair.WithheldNames = withheld
		}
	}

	// Try the statement on copies of the holds and the policy, even if signatures are still missing. If the holds forbid the
	// statement, the first approver then already sees the refusal. The copies are kept only if the statement is done.
	trialState := *d
	trialPolicy := next
	if err := trialState.changeHolds(p, &trialPolicy, s); err != nil {
		return Governed{}, err
	}
	if result.Done {
		next = trialPolicy
	}
	if result.Done && s.Kind == govern.Change {
		next.floorsBindNamedBuilds = d.level >= LevelNamedBuilds
	}
	if result.Done && s.Kind == govern.Reopen {
		next.reopened = d.epoch
	}
	if next.Last != p.Last && d.level >= LevelRepairs && d.awaitsRepair(p) { // lists may have named this statement in advance
		d.advanceRepair(&next, cmp.Or(s.Document, inForce), false)
	}

	// Withdrawn signatures must be remembered only while Last stays the same. A new Last makes all older proposals invalid.
	if next.Last == p.Last && d.level >= LevelWithdrawals {
		if err := next.recordWithdrawals(p.Open, e.Statement, s, signers); err != nil {
			return Governed{}, err
		}
	}
	if err := d.putPolicy(&next); err != nil {
		return Governed{}, err
	}
	if !result.Done {
		return result, nil
	}
	d.voidDecisionsThrough(p)

	d.holds = trialState.holds
	if s.Kind == govern.DisableKeys || s.Kind == govern.EnableKeys {
		result.Switched = true
		result.Disabled = next.Disabled()
	}
	return result, nil
}

// withoutExpired returns a copy of the proposals that leaves out those that have expired.
func withoutExpired(proposals []Proposal, now time.Time) []Proposal {
	return slices.DeleteFunc(slices.Clone(proposals), func(proposal Proposal) bool {
		s, err := govern.Parse(proposal.Statement)
		return err != nil || s.Expired(now)
	})
}

// createPolicy creates a policy. A repeated creation succeeds and changes nothing.
func (d *data) createPolicy(e *Govern, s *govern.Statement, signers []approval) (any, error) {
	id := govern.Hash(e.Statement)
	name := s.Document.Policy
	if _, exists := d.policies.get(id); exists {
		return Governed{Policy: id, Done: true}, nil
	}
	// A recovery may have lost this creation. The policy's id is an input of all its keys, so it must be possible to create
	// the same policy again, even if another policy has taken the name since.
	signedEpoch := max(s.Epoch, 1) // a statement that names no epoch may be as old as the first epoch
	mayBeLost := d.level >= LevelKeyRecords && signedEpoch < d.epoch
	other, taken := d.policies.idOfName(name)
	if taken && !mayBeLost {
		return nil, fmt.Errorf("%w: %s has id %x", ErrPolicyName, name, other)
	}
	if s.Epoch > d.epoch {
		return nil, ErrEpoch
	}

	teamIndex, err := d.policies.checkMayCreate(name, signers)
	if err != nil {
		return nil, err
	}
	floors, err := s.Document.Follow(nil, nil) // there is no previous document, and there are no floors yet
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrStatement, err)
	}

	p := &Policy{
		ID:                    id,
		Name:                  name,
		Accepted:              1,
		Last:                  id,
		Counter:               1,
		Floors:                floors,
		InForce:               Step{Number: 1, Time: e.Time, Statement: e.Statement, Signatures: e.Signatures},
		floorsBindNamedBuilds: d.level >= LevelNamedBuilds,
		nameTaken:             taken,
	}
	if d.level >= LevelDisabling {
		p.versions.NextRoot = d.holds.nextRoot
		p.versions.Checked = s.Epoch
		p.versions.Roots = p.rootsWith(1, 0) // counter 1 gets the root generation for new counters
	}
	if d.level >= LevelRepairs && d.holds.lossEpoch > 0 && s.Epoch >= d.holds.lossEpoch { // it was signed after the loss
		p.repair.Confirmed = d.epoch
	}
	if p.repair.WithheldNames, err = d.claimDNSNames(p, nil, s.Document); err != nil {
		return nil, err
	}
	if err := d.putPolicy(p); err != nil {
		return nil, err
	}
	d.policies.teams = slices.Clone(d.policies.teams)
	d.policies.teams[teamIndex].Created++
	d.registers = d.registersWithNewPolicy(id, s.Epoch)
	return Governed{Policy: id, Done: true}, nil
}

// checkMayCreate checks that the signers belong to the team in a policy's name, and that this team may create one more
// policy. It returns the team's index in s.teams.
func (s *policies) checkMayCreate(name string, signers []approval) (int, error) {
	team, _, _ := govern.SplitName(name)
	at, found := s.findTeam(team)
	if !found {
		return 0, fmt.Errorf("%w: there is no team %s", ErrTeam, team)
	}
	t := s.teams[at]
	for _, by := range signers {
		if !containsBytes(t.Team.Keys, by.key) {
			return 0, fmt.Errorf("%w: the signer is not a member of team %s", ErrTeam, team)
		}
	}
	if t.Created >= t.Team.Policies || s.len() >= api.MaxPolicies {
		return 0, fmt.Errorf("%w: team %s has %d of %d policies", ErrTeam, team, t.Created, t.Team.Policies)
	}
	return at, nil
}

// addApprovals adds signatures to a proposal, and carries it out if there are enough. p.Open must be a private copy,
// because addApprovals changes it in place.
func (d *data) addApprovals(p *Policy, e *Govern, s *govern.Statement, inForce *govern.Document, signers []approval) (done bool, missing uint64, err error) {
	floors, err := p.checkStatement(s, inForce)
	if err != nil {
		return false, 0, err
	}
	if err := p.checkNotWithdrawn(e.Statement, s, signers); err != nil {
		return false, 0, err
	}
	at := slices.IndexFunc(p.Open, func(proposal Proposal) bool { return bytes.Equal(proposal.Statement, e.Statement) })
	proposal := Proposal{Proposer: signers[0].key, Statement: e.Statement} // for a new proposal, the first signer counts as proposer
	if at >= 0 {
		proposal = p.Open[at]
	}
	all, err := mergeApprovals(&proposal, signers)
	if err != nil {
		return false, 0, err
	}
	proposal.Signatures = nil
	for _, by := range all {
		proposal.Signatures = append(proposal.Signatures, by.signature)
	}
	if missing = d.missingSignatures(p, inForce, all); missing > 0 {
		if at < 0 { // a new proposal replaces the same approver's older proposal
			p.Open = slices.DeleteFunc(p.Open, func(other Proposal) bool { return bytes.Equal(other.Proposer, proposal.Proposer) })
			p.Open = append(p.Open, proposal)
		} else {
			p.Open[at] = proposal
		}
		return false, missing, nil
	}
	if !s.Kind.JoinsHistory() { // it ends only its own proposal
		p.Open = slices.DeleteFunc(p.Open, func(other Proposal) bool { return bytes.Equal(other.Statement, proposal.Statement) })
		return true, 0, nil
	}
	p.carryOut(s, Step{Number: p.Accepted + 1, Time: e.Time, Statement: e.Statement, Signatures: proposal.Signatures}, floors)
	return true, 0, nil
}

// carryOut makes an approved statement the policy's last statement, which ends all open proposals.
func (p *Policy) carryOut(s *govern.Statement, step Step, floors []govern.Floor) {
	p.Accepted = step.Number
	p.Last = govern.Hash(step.Statement)
	p.Floors = floors
	p.Open = nil
	p.withdrawn = nil

	switch s.Kind {
	case govern.Change:
		p.addToPast(p.InForce)
		p.InForce = step
		return
	case govern.RotateKeys:
		p.versions.Roots = p.rootsWith(s.Counter, s.Generation)
		if s.Counter > p.Counter { // a lower or equal counter exists already, and only gets another root
			p.Counter = s.Counter
			p.versions.NextRoot = max(p.versions.NextRoot, s.Generation)
		}
	case govern.RetireKeys:
		p.Retired = s.Counter
		if p.Retired >= p.Disabled() { // all disabled counters are now retired
			p.versions.Disabled = 0
		}
	case govern.DisableKeys, govern.EnableKeys:
		p.versions.Disabled = s.Counter // 0 in an EnableKeys
	}
	p.addToPast(step)
}

// checkStatement refuses a statement that is not valid for the policy's current state. It returns the policy's floors (the
// minimum security versions) after the statement.
func (p *Policy) checkStatement(s *govern.Statement, inForce *govern.Document) ([]govern.Floor, error) {
	switch s.Kind {
	case govern.Change:
		floors, err := s.Document.Follow(inForce, p.Floors)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrStatement, err)
		}
		return floors, nil
	case govern.RetireKeys:
		if s.Counter <= p.Retired || s.Counter >= p.Counter {
			return nil, fmt.Errorf("%w: the current version is %d and cannot be retired, and versions up to %d are already retired",
				ErrCounter, p.Counter, p.Retired)
		}
	case govern.DisableKeys, govern.EnableKeys:
		return p.Floors, p.checkDisableOrEnable(s)
	}
	return p.Floors, nil
}

// approvals returns the proposal's signatures with the keys that made them.
func (proposal *Proposal) approvals() ([]approval, error) {
	signed := Govern{Statement: proposal.Statement, Signatures: proposal.Signatures}
	return signed.verifySignatures()
}

// mergeApprovals returns the proposal's signatures together with the new signatures, sorted by key. It refuses the signature
// of an approver who has rejected the proposal, because anybody could replay a signature from before the rejection.
func mergeApprovals(proposal *Proposal, signers []approval) ([]approval, error) {
	list, err := proposal.approvals()
	if err != nil {
		return nil, err
	}
	for _, by := range signers {
		if containsBytes(proposal.Rejected, by.key) {
			return nil, fmt.Errorf("%w: this approver has rejected the statement; propose it again", ErrApprover)
		}
		at, found := slices.BinarySearchFunc(list, by, func(a, b approval) int { return bytes.Compare(a.key, b.key) })
		if !found {
			list = slices.Insert(list, at, by)
		}
	}
	return list, nil
}

// rejectProposal records rejections of an open proposal. The proposal ends if its proposer rejects it, or if too few approvers
// are left to sign it.
func (p *Policy) rejectProposal(s *govern.Statement, approvers *govern.Approvers, signers []approval) error {
	at := slices.IndexFunc(p.Open, func(proposal Proposal) bool { return govern.Hash(proposal.Statement) == s.Proposal })
	if at < 0 {
		return ErrProposal
	}
	proposal := p.Open[at]
	signed, err := proposal.approvals()
	if err != nil {
		return err
	}
	proposal.Rejected = slices.Clone(proposal.Rejected)
	withdrawn := false
	for _, by := range signers {
		if bytes.Equal(by.key, proposal.Proposer) {
			withdrawn = true
		}
		if !containsBytes(proposal.Rejected, by.key) {
			proposal.Rejected = append(proposal.Rejected, by.key)
		}
		signed = slices.DeleteFunc(signed, func(old approval) bool { return bytes.Equal(old.key, by.key) })
	}
	possibleSigners := uint64(len(approvers.Keys) - len(proposal.Rejected))
	if withdrawn || possibleSigners < approvers.Threshold {
		p.Open = slices.Delete(p.Open, at, at+1)
		return nil
	}
	proposal.Signatures = nil
	for _, by := range signed {
		proposal.Signatures = append(proposal.Signatures, by.signature)
	}
	p.Open[at] = proposal
	return nil
}
