package state

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// pendingRecovery is a recovery whose snapshot has not fully arrived. Copies of the state may share the array behind the slice
// received. That is safe, because a new part is appended beyond the end of the slice that each older copy holds.
type pendingRecovery struct {
	entry     *Recover
	mandate   []byte // proves the current operators; nil if they are still as in the manifest
	statement *api.RecoveryStatement
	received  []byte
}

// RecoverMandated is like Recover, for a cluster whose operators have changed since the manifest.
type RecoverMandated struct {
	_       struct{} `cbor:",toarray"`
	Recover Recover
	Mandate []byte // proves the current operators: see api.ParseMandate
}

func (*RecoverMandated) kindNumber() uint64 { return kindRecoverMandated }
func (e *RecoverMandated) requiredLevel() uint64 {
	return max(LevelPolicies, e.Recover.requiredLevel())
}

func (e *RecoverMandated) checkWellFormed() error {
	if len(e.Mandate) == 0 || len(e.Mandate) > api.MaxSignedAdmin {
		return fmt.Errorf("%w: a mandate of %d bytes, limit %d", ErrEntry, len(e.Mandate), api.MaxSignedAdmin)
	}
	return e.Recover.checkWellFormed()
}

func (p *pendingRecovery) firstEntry() Entry {
	if p.mandate == nil {
		return p.entry
	}
	return &RecoverMandated{Recover: *p.entry, Mandate: p.mandate}
}

// verifyApprovals verifies the signatures of a recovery, and that they are for this snapshot. When the whole snapshot has
// arrived, checkStateMatches checks that the signers are still the operators.
func (e *Recover) verifyApprovals(mandate []byte) (*pendingRecovery, error) {
	id, err := api.ClusterID(e.Manifest, e.IdentityKey)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRecovery, err)
	}
	m, err := api.ParseManifest(e.Manifest)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRecovery, err)
	}
	s, err := api.ParseRecovery(e.Statement)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRecovery, err)
	}
	mandated, err := api.ParseMandate(m, id, mandate)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRecovery, err)
	}
	if err := s.Check(id, &mandated.Operators, e.Approvals); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrRecovery, err)
	}
	if s.AcceptsEntries() && e.Level < LevelRoots { // earlier builds do not support the acceptance of lost entries
		return nil, fmt.Errorf("%w: accepting lost entries needs feature level %d", ErrRecovery, LevelRoots)
	}
	if s.Source.StateSHA256 != e.SHA256 {
		return nil, fmt.Errorf("%w: the operators signed for another state", ErrRecovery)
	}
	return &pendingRecovery{entry: e, mandate: mandate, statement: s}, nil
}

// beginRecovery verifies a Recover entry, and then waits for the snapshot. The machine must be empty.
func (d *data) beginRecovery(e *Recover, mandate []byte) (any, error) {
	switch {
	case d.pendingRecovery != nil:
		return nil, ErrRecovering
	case !d.clusterID.IsZero():
		return nil, ErrFounded
	}
	p, err := e.verifyApprovals(mandate)
	if err != nil {
		return nil, err
	}
	d.pendingRecovery = p
	return Recovering{}, nil
}

// addRecoveryPart stores the next piece of the snapshot. The last piece completes the recovery. If that fails, the machine is
// empty again.
func (d *data) addRecoveryPart(e *RecoverPart, knownLevel uint64) (any, error) {
	p := d.pendingRecovery
	if p == nil {
		return nil, fmt.Errorf("%w: received a snapshot part before a recovery began", ErrRecovery)
	}
	have := uint64(len(p.received))
	size := p.entry.Size
	if e.Offset != have || uint64(len(e.Data)) > size-have {
		return nil, fmt.Errorf("%w: a part of %d bytes at %d, where %d of %d have been received", ErrRecovery, len(e.Data), e.Offset, have, size)
	}
	next := &pendingRecovery{entry: p.entry, mandate: p.mandate, statement: p.statement, received: append(p.received, e.Data...)}
	if uint64(len(next.received)) < size {
		d.pendingRecovery = next
		return Recovering{uint64(len(next.received))}, nil
	}
	recovered, err := next.buildNewEpoch(knownLevel)
	if err != nil {
		*d = data{applied: d.applied}
		return nil, fmt.Errorf("%w: %w", ErrRecovery, err)
	}
	recovered.applied = d.applied
	*d = *recovered
	return Recovered{d.clusterID, d.epoch, d.generation}, nil
}

// buildNewEpoch parses and checks the complete snapshot, and returns the state with which the new epoch begins. knownLevel
// is this build's highest feature level.
func (p *pendingRecovery) buildNewEpoch(knownLevel uint64) (*data, error) {
	if sha256.Sum256(p.received) != p.entry.SHA256 {
		return nil, fmt.Errorf("the snapshot has another hash than the operators signed")
	}
	d, err := parseSnapshot(bytes.NewReader(p.received), maxStateSize, knownLevel)
	if err != nil {
		return nil, err
	}
	// Below LevelKeptRoom, apply the limits of earlier builds, because all builds must give the same result.
	exceedsOldLimits := d.registers.live.count > MaxRegisters || d.registers.tombstones.count > MaxRemovedRegisters
	if p.entry.Level < LevelKeptRoom && exceedsOldLimits {
		return nil, ErrFull
	}
	if err := p.checkStateMatches(d); err != nil {
		return nil, err
	}
	d.beginRecoveredEpoch(p.statement, p.entry.Level)
	return d, d.appendEpochLeaf()
}

// beginRecoveredEpoch turns the state of the old epoch into the first state of the new one, which has the given feature level.
func (d *data) beginRecoveredEpoch(s *api.RecoveryStatement, level uint64) {
	losesEntries := s.AcceptsEntries() // the operators have accepted the loss of entries

	// These steps read the level and the generation of the old epoch.
	if level >= LevelSecrets {
		d.authority = d.authority.afterRecovery(d.generation, losesEntries)
	}
	lastOldGeneration := s.Generation - 1 // the one before the recovery's new root; the snapshot may not know it

	// nextRoot is the root generation for new counters; 0 means no change.
	var nextRoot uint64
	if !losesEntries {
		nextRoot = s.Generation
	} else if d.level >= LevelDisabling && lastOldGeneration > d.generation { // the recovery discards at least one epoch
		nextRoot = lastOldGeneration
	}
	if losesEntries && level >= LevelKeyRecords {
		d.holds.losses = append(slices.Clone(d.holds.losses), loss{Epoch: s.Epoch, From: d.generation, To: lastOldGeneration})
	}

	if d.level < LevelRepairs && level >= LevelRepairs {
		d.startRepairs()
	}
	d.recoverRepairs(losesEntries)

	hadTrails := d.level >= LevelAudit
	d.level = level
	d.epoch = s.Epoch
	d.generation = s.Generation
	d.epochEnded = false
	d.awaitsFounder = true
	d.founderID = s.Enclave
	d.tickets = nil
	d.partialLists = nil
	d.withdrawJoinKey() // a host may have hidden the entries that withdrew the key or used it up: see RecoverTerms
	d.beginWithoutExceptions()
	d.policies = d.policies.withoutProposals()
	d.members = slices.Clone(d.members)
	for i := range d.members {
		d.members[i].Admitted = 0                // it was an index in the Raft log of the old epoch
		d.members[i].Firmware = MemberFirmware{} // the host can choose a history from before an update
	}

	if level >= LevelDisabling {
		d.recoverVersions(nextRoot, losesEntries) // reads the epochs of the earlier losses, so it comes before recordLoss
	}
	if losesEntries {
		d.recordLoss(s.Source.Epoch)
	}
	if hadTrails {
		d.markRecoveryInTrails()
	} else if level >= LevelAudit {
		d.startTrails()
	}
}

// recordLoss records that the recovery which began this epoch has lost entries. These entries may have changed rollback
// registers, holds (the records of needed key versions) and secrets. So all of those are now unconfirmed.
func (d *data) recordLoss(sourceEpoch uint64) {
	if d.level >= LevelRegisters {
		d.registers.recordLoss(d.epoch)
	}
	if d.level >= LevelHolds {
		d.holds.lossEpoch = d.epoch
	}
	if d.level >= LevelSecrets {
		d.secrets.lossEpoch = d.epoch
	}
	if d.level >= LevelClosing {
		loss := sequenceAtLoss{Epoch: d.epoch, Next: d.adminSequence + 1, Source: sourceEpoch}
		d.closing.Sequences = append(slices.Clone(d.closing.Sequences), loss)
	}
	if d.level >= LevelPlannedStops { // the host chooses the snapshot, and so could choose one that has the setting off
		d.closing.Enabled = true
	}
	if d.level >= LevelDNSNames {
		d.dnsLock = dnsLock{All: true}
	}
}

// checkStateMatches compares the state with the statement that the operators read and signed. The signed hash proves only that
// the enclave showed the operators this snapshot. This check proves that the statement describes the snapshot correctly.
func (p *pendingRecovery) checkStateMatches(d *data) error {
	s := p.statement
	src := s.Source
	if err := s.Check(d.clusterID, &d.operators, p.entry.Approvals); err != nil {
		return err
	}
	switch {
	case d.clusterID != s.ClusterID:
		return fmt.Errorf("the snapshot belongs to cluster %s, or to none", d.clusterID)
	case d.epoch != src.Epoch || d.applied > src.Applied || d.nodePolicyVersion != src.NodePolicy:
		return fmt.Errorf("the snapshot belongs to epoch %d, index %d, node policy %d", d.epoch, d.applied, d.nodePolicyVersion)
	case d.log.size != src.LogSize || d.log.root() != src.LogRoot:
		return fmt.Errorf("the snapshot's log has another head")
	case s.Generation <= d.generation:
		return fmt.Errorf("generation %d exists already", s.Generation)
	case p.entry.Level < d.level:
		return fmt.Errorf("the feature level would fall from %d to %d", d.level, p.entry.Level)
	case slices.Contains(d.removedBoots, [32]byte(s.Enclave)):
		return ErrRemoved
	}
	// An end shows that nothing followed in its epoch, but a host can present it again after the next one. A majority signs each
	// epoch, and each key does so only once, so such a replay must skip a number.
	followsPlannedStop := d.epochEnded && s.Epoch == d.epoch+1
	if p.entry.Level >= LevelPlannedStops && !followsPlannedStop && !s.AcceptsEntries() {
		return fmt.Errorf("epoch %d does not directly follow a planned stop, so the statement must accept lost entries", s.Epoch)
	}
	for _, m := range d.members {
		if !s.Names(m.Slot, m.ServerID) {
			return fmt.Errorf("the statement does not declare the fate of server %s in slot %s", api.ID(m.ServerID), m.Slot)
		}
		if slices.Contains(m.Former, [32]byte(s.Enclave)) {
			return ErrSuperseded
		}
	}
	return nil
}
