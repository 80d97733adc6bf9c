package state

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// Size limits of snapshots, in bytes. Feature levels have added sections to the snapshot, so each limit is the limit of the
// levels before it plus the new sections.
const (
	// maxStateBelowRegisters adds the policies and the teams to maxStateBelowPolicies. A team counts as 1 KiB, plus 1 KiB for each key.
	maxStateBelowRegisters = maxStateBelowPolicies + MaxGoverned + MaxTeams*(api.MaxTeamKeys+1)<<10
	// maxStateBelowLongLists adds the reserve for policies, the registers, and a margin of 1 KiB.
	maxStateBelowLongLists = maxStateBelowRegisters + reservedPolicyBytes + maxRegisterBytes + 1<<10
	// maxStateBelowMoves adds one partial list; see listsThatFitSnapshot.
	maxStateBelowMoves = maxStateBelowLongLists + maxListSize
	// maxStateBelowSecrets adds the nodesSnapshot and the holds.
	maxStateBelowSecrets = maxStateBelowMoves + maxNodesSize + maxHoldsSize
	// maxStateBelowAudit adds the secrets.
	maxStateBelowAudit = maxStateBelowSecrets + maxSecretsSize
	// maxStateBelowClosing adds the audit trails.
	maxStateBelowClosing = maxStateBelowAudit + maxTrailsSize
	// maxStateBelowRepairs adds the state of LevelClosing and LevelMachines.
	maxStateBelowRepairs = maxStateBelowClosing + maxClosingSize + api.MaxPolicies*maxUintSize + api.MaxMachineLists
	// maxStateSize adds the excuses, the exceptions, the revoked issuers, the lock of DNS names, and what a policy is not charged for its
	// repair. It bounds the snapshot of a running cluster at this build's highest level.
	maxStateSize = maxStateBelowRepairs + maxExcusesSize + api.MaxPolicies*2*maxUintSize + maxOriginsSize + maxExceptionsSize +
		maxRevokedIssuersSize + maxDNSLockSize

	// maxSnapshotSize also bounds a snapshot that is taken during a recovery. Such a snapshot contains the Recover entry, and
	// the part of the old snapshot that has arrived.
	maxSnapshotSize = maxStateSize + 2*MaxEntry
)

// maxStateSizeAt returns the size limit for the snapshot that a recovery at a feature level starts from. Released builds
// enforce these limits, and all builds must accept the same entries. So the limit of an existing level never changes.
func maxStateSizeAt(level uint64) uint64 {
	switch {
	case level < LevelPolicies:
		return maxStateBelowPolicies
	case level < LevelRegisters:
		return maxStateBelowRegisters
	case level < LevelKeptRoom:
		return maxStateBelowKeptRoom
	case level < LevelLongLists:
		return maxStateBelowLongLists
	case level < LevelMoves:
		return maxStateBelowMoves
	case level < LevelSecrets:
		return maxStateBelowSecrets
	case level < LevelAudit:
		return maxStateBelowAudit
	case level < LevelClosing:
		return maxStateBelowClosing
	case level < LevelRepairs:
		return maxStateBelowRepairs
	}
	return maxStateSize
}

// Size limits at earlier feature levels, in bytes.
const (
	// maxStateBelowKeptRoom bounds a snapshot below LevelKeptRoom. Unlike maxStateBelowLongLists, it includes neither the reserve for
	// policies, nor the half by which registers and removed names can exceed their limits (see maxTotalRegisters).
	maxStateBelowKeptRoom = maxStateBelowLongLists - reservedPolicyBytes - MaxRegisters/2*registerRowBytes - MaxRemovedRegisters/2*tombstoneBytes
	// maxStateBelowPolicies bounds a snapshot below LevelPolicies.
	maxStateBelowPolicies = (MaxCollateralSets + 16) * (api.MaxCollateral + 512)
)

// SnapshotLimit returns the size in bytes up to which this build writes and restores snapshots.
func SnapshotLimit() int { return maxSnapshotSize }

// ErrSnapshot means that a snapshot is invalid, or has a format that this build does not support.
var ErrSnapshot = errors.New("state: snapshot refused")

const (
	snapshotLabel = "claviger/state/v2"
	rootsLabel    = "claviger/state/v3"
)

// rootsSnapshot is the snapshot format from LevelRoots on. A state at a lower level keeps the format that earlier builds read
// and write.
type rootsSnapshot struct {
	_     struct{} `cbor:",toarray"`
	Label string
	State snapshot
	Roots [][32]byte
}

// A snapshot begins with a CBOR array, whose first byte contains the number of fields. That byte therefore identifies the
// format. See also arrayOfSeven.
const (
	arrayOfThree = 0x83 // rootsSnapshot
	arrayOfSix   = 0x86 // governedSnapshot
)

// snapshot is the basic snapshot format, which all later formats embed. Its lists have a fixed order.
type snapshot struct {
	_             struct{} `cbor:",toarray"`
	Label         string
	Level         uint64
	Applied       uint64
	Manifest      []byte
	IdentityKey   []byte
	RecoveryKey   []byte
	Epoch         uint64
	Generation    uint64
	Ended         bool
	Sequence      uint64
	NodePolicy    uint64
	Policy        []string // the constraints of the node policy
	PolicySigned  []byte   // data.mandate
	LastStatement [32]byte
	TimeFloor     int64
	LogSize       uint64
	LogPeaks      [][32]byte
	Members       []Member
	Founding      bool     // data.awaitsFounder
	Founder       [32]byte // data.founderID
	Opened        uint64   // data.openSlotsTaken
	Tickets       []api.Ticket
	Removed       [][32]byte // data.removedBoots
	Expelled      [][32]byte // data.removedPlatforms
	Collateral    []Collateral
	Recover       []byte // an encoded Recover that is not complete; empty if no recovery is in progress
	Received      []byte // the bytes of its snapshot that have arrived
}

// isRecovering reports whether the snapshot was taken during a recovery.
func (s *snapshot) isRecovering() bool { return len(s.Recover) > 0 || len(s.Received) > 0 }

// frozenState is a copy of the state that writes itself as a snapshot.
type frozenState struct{ data data }

// Snapshot freezes the state. It copies only one struct, because nothing that the struct points to ever changes in place.
// The returned writer encodes the state, and may run at the same time as Apply. The bytes depend only on the applied
// entries. A halted machine has no snapshot, because it has not applied one of the committed entries.
func (m *Machine) Snapshot() (io.WriterTo, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.halted != nil {
		return nil, m.halted
	}
	return &frozenState{m.data}, nil
}

func (d *data) baseSnapshot() (*snapshot, error) {
	s := &snapshot{
		Label:         snapshotLabel,
		Level:         d.level,
		Applied:       d.applied,
		Manifest:      d.manifest,
		IdentityKey:   d.identityKey,
		RecoveryKey:   d.recoveryKey,
		Epoch:         d.epoch,
		Generation:    d.generation,
		Ended:         d.epochEnded,
		Sequence:      d.adminSequence,
		NodePolicy:    d.nodePolicyVersion,
		Policy:        d.nodeConstraints,
		PolicySigned:  d.mandate,
		LastStatement: d.lastStatementHash,
		TimeFloor:     d.timeFloorUnix,
		LogSize:       d.log.size,
		LogPeaks:      d.log.peaks,
		Members:       d.members,
		Founding:      d.awaitsFounder,
		Founder:       d.founderID,
		Opened:        d.openSlotsTaken,
		Tickets:       d.tickets,
		Removed:       d.removedBoots,
		Expelled:      d.removedPlatforms,
		Collateral:    d.collateral,
	}
	if d.pendingRecovery != nil {
		raw, err := Encode(d.pendingRecovery.firstEntry())
		if err != nil {
			return nil, err
		}
		s.Recover = raw
		s.Received = d.pendingRecovery.received
	}
	return s, nil
}

// encodeSnapshotHead encodes the snapshot up to the first policy, in the format of the state's level.
func (d *data) encodeSnapshotHead() ([]byte, error) {
	s, err := d.baseSnapshot()
	switch {
	case err != nil:
		return nil, err
	case d.level < LevelRoots:
		return api.MarshalCanonical(s)
	case d.level < LevelPolicies:
		return api.MarshalCanonical(rootsSnapshot{Label: rootsLabel, State: *s, Roots: d.rootIDs})
	}
	governed := governedSnapshot{
		Label:    governedLabel,
		State:    *s,
		Roots:    d.rootIDs,
		Shares:   d.shares,
		Teams:    d.policies.teams,
		Policies: uint64(d.policies.len()),
	}
	if d.level < LevelRegisters {
		return api.MarshalCanonical(governed)
	}
	r := &d.registers
	head := registersSnapshot{
		Label:    registersLabelAt(d.level),
		Governed: governed,
		Lost:     r.lossEpoch,
		Assured:  r.constraintsConfirmedEpoch,
		Holders:  uint64(r.bindings.count),
		Cells:    uint64(r.live.count),
		Graves:   uint64(r.tombstones.count),
	}
	return head.encodeHead(&d.quotas, d.partialLists, d.nodesSnapshot())
}

// WriteTo writes the snapshot.
func (f *frozenState) WriteTo(w io.Writer) (int64, error) {
	d := &f.data
	sections := []func(io.Writer) (int64, error){
		d.writeHead,
		d.writePolicies,
		d.registers.writeTo,
		d.writeOrigins,
		d.writeHolds,
		d.writeSecrets,
		d.writeAWS,
		d.writeLeaveOnStop,
		d.writeClosing,
		d.writeMachineLists,
		d.writeExceptions,
		d.writeRevokedIssuers,
		d.writeTrails,
	}
	var written int64
	for _, writeSection := range sections {
		n, err := writeSection(w)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

func (d *data) writeHead(w io.Writer) (int64, error) {
	raw, err := d.encodeSnapshotHead()
	if err != nil {
		return 0, err
	}
	n, err := w.Write(raw)
	return int64(n), err
}

func (d *data) writePolicies(w io.Writer) (written int64, err error) {
	err = d.policies.forEach(func(p *Policy) error {
		raw, err := d.encodePolicy(p)
		if err != nil {
			return err
		}
		n, err := w.Write(raw)
		written += int64(n)
		return err
	})
	return written, err
}

// encodePolicy encodes a policy, together with the values that follow it at the state's feature level.
func (d *data) encodePolicy(p *Policy) ([]byte, error) {
	values := []any{p}
	if d.level >= LevelWithdrawals {
		values = append(values, policyExtension{Held: p.floorsBindNamedBuilds, Withdrawn: p.withdrawn})
	}
	if d.level >= LevelDisabling {
		values = append(values, p.versions)
	}
	if d.level >= LevelKeyRecords {
		values = append(values, p.nameTaken)
	}
	if d.level >= LevelClosing {
		values = append(values, p.reopened)
	}
	if d.level >= LevelRepairs {
		values = append(values, p.repair)
	}
	return marshalSequence(values)
}

// marshalSequence returns the canonical encodings of one or more values, one after another.
func marshalSequence(values []any) ([]byte, error) {
	out, err := api.MarshalCanonical(values[0])
	if err != nil {
		return nil, err
	}
	for _, value := range values[1:] {
		raw, err := api.MarshalCanonical(value)
		if err != nil {
			return nil, err
		}
		out = append(out, raw...)
	}
	return out, nil
}

// Restore replaces the whole state with a snapshot, and bounds the snapshot's size. After an error the machine is unchanged. A
// halted machine stays halted.
func (m *Machine) Restore(r io.Reader) error {
	d, err := parseSnapshot(r, maxSnapshotSize, m.knownLevel)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrSnapshot, err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.halted != nil {
		return m.halted
	}
	m.data = *d
	m.signedChanges++
	m.tail = tail{firstIndex: d.log.size}
	return nil
}

// parseSnapshot parses a snapshot of at most limit bytes. It refuses a snapshot whose feature level is above knownLevel.
func parseSnapshot(r io.Reader, limit int, knownLevel uint64) (*data, error) {
	src := &snapshotReader{r: r, bytesLeft: limit}
	if err := src.fillBuffer(1); err != nil {
		return nil, err
	}
	if len(src.buf) > 0 && src.buf[0] == arrayOfSeven { // a registersSnapshot
		return parseRegisters(src, knownLevel)
	}
	raw, err := io.ReadAll(src)
	if err != nil {
		return nil, err
	}
	if len(raw) > 0 && raw[0] == arrayOfSix {
		return parseGoverned(raw, knownLevel)
	}
	s, roots, err := decodeSnapshot(raw, limit)
	if err != nil {
		return nil, err
	}
	switch {
	case s.Level > knownLevel:
		return nil, fmt.Errorf("%w: feature level %d, this build knows %d", ErrKind, s.Level, knownLevel)
	case s.isRecovering():
		return s.restoreRecovering(knownLevel)
	case s.Level == 0:
		return s.restoreEmpty()
	}
	return s.restoreState(roots)
}

// decodeSnapshot reads the two formats below LevelPolicies, and returns the basic snapshot and the ids of the roots. The format
// must match the level of the state in it.
func decodeSnapshot(raw []byte, limit int) (*snapshot, [][32]byte, error) {
	if len(raw) == 0 || raw[0] != arrayOfThree {
		s := new(snapshot)
		if err := api.UnmarshalCanonical(raw, limit, s); err != nil {
			return nil, nil, err
		}
		if s.Label != snapshotLabel || s.Level >= LevelRoots {
			return nil, nil, fmt.Errorf("label %.40q at level %d", s.Label, s.Level)
		}
		return s, nil, nil
	}

	var s rootsSnapshot
	if err := api.UnmarshalCanonical(raw, limit, &s); err != nil {
		return nil, nil, err
	}
	validLabels := s.Label == rootsLabel && s.State.Label == snapshotLabel
	validLevel := s.State.Level >= LevelRoots && s.State.Level < LevelPolicies
	if !validLabels || !validLevel {
		return nil, nil, fmt.Errorf("label %.40q at level %d", s.Label, s.State.Level)
	}
	return &s.State, s.Roots, nil
}

// restoreEmpty returns a state before genesis, which has only an index.
func (s *snapshot) restoreEmpty() (*data, error) {
	d := &data{applied: s.Applied}
	if err := s.checkRoundTrip(d); err != nil {
		return nil, errors.New("state without a cluster")
	}
	return d, nil
}

// restoreRecovering returns a state whose recovery is not complete.
func (s *snapshot) restoreRecovering(knownLevel uint64) (*data, error) {
	e, err := decodeAtLevel(s.Recover, knownLevel)
	if err != nil {
		return nil, err
	}
	var r *Recover // stays nil for any other kind of entry
	var mandate []byte
	switch e := e.(type) {
	case *Recover:
		r = e
	case *RecoverMandated:
		r = &e.Recover
		mandate = e.Mandate
	}
	if r == nil || uint64(len(s.Received)) >= r.Size {
		return nil, errors.New("the pending recovery is invalid or already complete")
	}
	p, err := r.verifyApprovals(mandate)
	if err != nil {
		return nil, err
	}
	p.received = s.Received
	d := &data{applied: s.Applied, pendingRecovery: p}
	return d, s.checkRoundTrip(d)
}

// checkRoundTrip checks that d encodes to exactly this snapshot. That proves that no field of the snapshot was ignored.
func (s *snapshot) checkRoundTrip(d *data) error {
	rebuilt, err := d.baseSnapshot()
	if err != nil {
		return err
	}
	original, err := api.MarshalCanonical(s)
	if err != nil {
		return err
	}
	reencoded, err := api.MarshalCanonical(rebuilt)
	if err != nil {
		return err
	}
	if !bytes.Equal(original, reencoded) {
		return errExtraData
	}
	return nil
}

// restoreState builds the state of a cluster, and refuses values that Apply cannot produce.
func (s *snapshot) restoreState(roots [][32]byte) (*data, error) {
	if err := checkRootIDs(roots); err != nil {
		return nil, err
	}
	if uint64(len(roots)) > s.Generation {
		return nil, fmt.Errorf("ids of %d root generations, and there are %d", len(roots), s.Generation)
	}
	d := &data{
		applied:           s.Applied,
		level:             s.Level,
		recoveryKey:       orNil(s.RecoveryKey),
		epoch:             s.Epoch,
		generation:        s.Generation,
		rootIDs:           orNil(roots),
		epochEnded:        s.Ended,
		adminSequence:     s.Sequence,
		nodePolicyVersion: s.NodePolicy,
		nodeConstraints:   s.Policy,
		mandate:           orNil(s.PolicySigned),
		lastStatementHash: s.LastStatement,
		timeFloorUnix:     s.TimeFloor,
		log:               frontier{size: s.LogSize, peaks: s.LogPeaks},
		awaitsFounder:     s.Founding,
		founderID:         s.Founder,
		openSlotsTaken:    s.Opened,
		tickets:           orNil(s.Tickets),
		removedBoots:      orNil(s.Removed),
		removedPlatforms:  orNil(s.Expelled),
	}
	if err := s.checkCluster(d); err != nil {
		return nil, err
	}
	if err := s.addMembers(d); err != nil {
		return nil, err
	}
	if err := d.checkRestoredMembership(); err != nil {
		return nil, err
	}
	return d, s.addCollateral(d)
}

// orNil returns nil for an empty list, so that a restored state equals the original state.
func orNil[S ~[]E, E any](s S) S {
	if len(s) == 0 {
		return nil
	}
	return s
}

func (s *snapshot) addMembers(d *data) error {
	if len(s.Members) > maxSlots {
		return ErrFull
	}
	for i, m := range s.Members {
		if i > 0 && s.Members[i-1].Slot >= m.Slot {
			return errors.New("members are not sorted")
		}
		if err := m.checkRestored(s.Level); err != nil {
			return err
		}
		if err := checkNoOtherSlot(d.members, &Admit{Slot: m.Slot, ServerID: m.ServerID, PlatformID: m.PlatformID}); err != nil {
			return err
		}
		if m.Admitted > s.Applied {
			return fmt.Errorf("slot %s was given away at index %d", m.Slot, m.Admitted)
		}
		m.Former = orNil(m.Former)
		d.members = append(d.members, m)
	}
	return nil
}

func (s *snapshot) addCollateral(d *data) error {
	if len(s.Collateral) > MaxCollateralSets {
		return ErrFull
	}
	for i, c := range s.Collateral {
		if i > 0 && compareCollateralKeys(s.Collateral[i-1].Key, c.Key) >= 0 {
			return errors.New("collateral is not sorted")
		}
		e := PutCollateral{Key: c.Key, Meta: c.Meta, Bundle: c.Bundle}
		if err := e.checkWellFormed(); err != nil {
			return err
		}
		if c.Key.TEE == teeNitro && s.Level < LevelAWS {
			return fmt.Errorf("an AWS attestation document at feature level %d", s.Level)
		}
		if c.Version == 0 || c.Meta.LatestIssue > s.TimeFloor {
			return errors.New("collateral without a version or beyond the time floor")
		}
		d.collateral = d.collateral.withSet(c)
	}
	return nil
}

// checkRestoredMembership refuses members, tickets and removals that the operators' statements cannot have produced.
func (d *data) checkRestoredMembership() error {
	switch {
	case len(d.tickets) > MaxTickets || max(len(d.removedBoots), len(d.removedPlatforms)) > MaxRemoved:
		return ErrFull
	case d.openSlotsTaken > d.openSlots:
		return errors.New("more open slots were taken than there are")
	case !d.awaitsFounder && len(d.members) == 0:
		return errors.New("the epoch has progressed without its first node")
	case d.hasMoreChangesThanStatements():
		return errors.New("more was changed than operators have signed")
	}

	seen := map[[32]byte]bool{} // a server id may appear only once among removed boots, members and tickets
	for _, id := range d.removedBoots {
		if id == [32]byte{} || seen[id] {
			return errors.New("a removed boot is listed twice, or is invalid")
		}
		seen[id] = true
	}
	for i, p := range d.removedPlatforms {
		if p == [32]byte{} || slices.Contains(d.removedPlatforms[:i], p) {
			return errors.New("a removed platform is listed twice, or is invalid")
		}
	}
	for _, m := range d.members {
		if seen[m.ServerID] || slices.Contains(d.removedPlatforms, m.PlatformID) {
			return fmt.Errorf("slot %s is held by a removed node", m.Slot)
		}
		seen[m.ServerID] = true
	}
	for _, t := range d.tickets {
		if seen[t.ServerID] || t.Check() != nil {
			return errors.New("a ticket for a node that has or had a slot")
		}
		seen[t.ServerID] = true
	}
	return nil
}

// hasMoreChangesThanStatements reports whether the state shows more changes than its sequence number of admin statements
// can account for. Each new node policy, each ticket, each removed platform and the end of the epoch use up one sequence number.
func (d *data) hasMoreChangesThanStatements() bool {
	policyChanges := d.nodePolicyVersion - 1 // version 1 comes from the manifest
	needed := max(policyChanges, uint64(len(d.tickets)), uint64(len(d.removedPlatforms)))
	if d.epochEnded && d.level < LevelPlannedStops { // EndEpoch uses none
		needed = max(needed, 1)
	}
	return needed > d.adminSequence
}

// checkRestored refuses a member that no Admit can produce at this level.
func (m *Member) checkRestored(level uint64) error {
	// Rebuild the member's Admit. The state does not keep the collateral key of a member, so any valid key for its TEE will do.
	key := CollateralKey{TEE: CollateralTEE(m.TEE), CA: "platform"}
	switch key.TEE {
	case "snp":
		key.CA = "Genoa" // any of AMD's products
	case teeNitro:
		key.CA = ""
	}
	e := Admit{
		CollateralKey: key,
		Slot:          m.Slot,
		Incarnation:   m.Incarnation,
		ServerID:      m.ServerID,
		PlatformID:    m.PlatformID,
		RaftAddr:      m.RaftAddr,
		APIAddr:       m.APIAddr,
		Level:         m.Level,
		TEE:           m.TEE,
		Measurement:   m.Measurement,
		TCBStatus:     m.TCBStatus,
	}
	if err := e.checkWellFormed(); err != nil {
		return err
	}
	if e.requiredLevel() > level {
		return fmt.Errorf("slot %s: its measurement needs feature level %d, the state is at %d", m.Slot, e.requiredLevel(), level)
	}
	earlierBoots := m.Incarnation - 1 // incarnations count from 1
	if uint64(len(m.Former)) != min(earlierBoots, MaxFormer) || slices.Contains(m.Former, m.ServerID) {
		return fmt.Errorf("slot %s: %d former boots at incarnation %d", m.Slot, len(m.Former), m.Incarnation)
	}
	return nil
}

// checkCluster checks the snapshot's cluster identity, log and node policy. It also sets the manifest, the cluster id and the
// operators of d.
func (s *snapshot) checkCluster(d *data) error {
	g := Genesis{
		Level:       s.Level,
		Manifest:    s.Manifest,
		IdentityKey: s.IdentityKey,
		Epoch:       s.Epoch,
		Generation:  s.Generation,
		RecoveryKey: s.RecoveryKey,
	}
	if err := g.checkWellFormed(); err != nil {
		return err
	}
	switch {
	case s.LogSize == 0 || s.Applied == 0:
		return errors.New("a bootstrapped cluster must have a log and an entry")
	case !d.log.peaksFitSize():
		return errors.New("log frontier does not belong to its size")
	}
	if err := api.CheckNodePolicy(s.Policy); err != nil {
		return err
	}
	if err := d.setManifest(s.Manifest, s.IdentityKey); err != nil {
		return err
	}
	return d.checkNodePolicy(s.Policy)
}

// checkNodePolicy compares the node policy with the policy that the operators have signed. It also sets the operators from
// the mandate, which is the chain of their signed statements.
func (d *data) checkNodePolicy(constraints []string) error {
	m, err := api.ParseManifest(d.manifest)
	if err != nil {
		return err
	}
	mandate, err := api.ParseMandate(m, d.clusterID, d.mandate)
	if err != nil {
		return err
	}
	d.operators = mandate.Operators
	p := mandate.Policy
	if p.Version != d.nodePolicyVersion || p.Epoch > d.epoch || !slices.Equal(p.Constraints, constraints) {
		return errors.New("the node policy is not the one that the operators signed")
	}
	hasSequence := d.adminSequence != 0
	hasLastStatement := d.lastStatementHash != [32]byte{}
	if hasSequence != hasLastStatement {
		return errors.New("the last statement is not that of the sequence")
	}
	return nil
}
