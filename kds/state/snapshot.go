package state

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// Size limits in bytes. largestState is for the snapshot of a running cluster. largestSnapshot is for the snapshot during a
// recovery, which contains the Recover entry and the part of the old snapshot that has arrived.
const (
	largestState    = largestHeld + maxSecretsSize
	largestSnapshot = largestState + 2*MaxEntry

	largestHeld     = largestListed + maxNodesSize + maxHoldsSize               // below LevelSecrets
	largestListed   = largestKept + maxListSize                                 // below LevelMoves; see keptLists
	largestKept     = largestGoverned + reservedRoom + maxRegisterBytes + 1<<10 // below LevelLongLists
	largestGoverned = MaxState + MaxGoverned + MaxTeams*(api.MaxTeamKeys+1)<<10 // below LevelRegisters
)

// Size limits at earlier feature levels, in bytes.
const (
	// LargestState bounds a snapshot below LevelKeptRoom.
	//
	// Deprecated: use SnapshotLimit.
	LargestState = largestKept - reservedRoom - MaxRegisters/2*registerRowBytes - MaxRemovedRegisters/2*tombstoneBytes
	// Deprecated: see LargestState.
	LargestSnapshot = LargestState + 2*MaxEntry
	// MaxState bounds a snapshot below LevelPolicies.
	//
	// Deprecated: see LargestState.
	MaxState = (MaxCollateralSets + 16) * (api.MaxCollateral + 512)
	// Deprecated: see LargestState.
	MaxSnapshot = MaxState + 2*MaxEntry
)

// SnapshotLimit returns the size in bytes up to which this build writes and restores snapshots.
func SnapshotLimit() int { return largestSnapshot }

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

// The first byte of a snapshot identifies its format.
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
	Policy        []string
	PolicySigned  []byte
	LastStatement [32]byte
	TimeFloor     int64
	LogSize       uint64
	LogPeaks      [][32]byte
	Members       []Member
	Founding      bool
	Founder       [32]byte
	Opened        uint64
	Tickets       []api.Ticket
	Removed       [][32]byte
	Expelled      [][32]byte
	Collateral    []Collateral
	Recover       []byte // an encoded Recover that is not complete; empty if no recovery is in progress
	Received      []byte // the bytes of its snapshot that have arrived
}

type frozenState struct{ data data }

// Snapshot freezes the state. It copies only one struct, because nothing that the struct points to ever changes in place. The
// returned writer encodes the state, and may run at the same time as Apply. The bytes depend only on the applied entries. A
// halted machine has no snapshot, because its state lacks an entry.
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
		Label: snapshotLabel, Level: d.level, Applied: d.applied, Manifest: d.manifest, IdentityKey: d.identityKey, RecoveryKey: d.recoveryKey,
		Epoch: d.epoch, Generation: d.generation, Ended: d.epochEnded, Sequence: d.adminSequence, NodePolicy: d.nodePolicyVersion, Policy: d.nodeConstraints, PolicySigned: d.mandate, LastStatement: d.lastStatementHash,
		TimeFloor: d.timeFloorUnix, LogSize: d.log.size, LogPeaks: d.log.peaks, Members: d.members,
		Founding: d.awaitsFounder, Founder: d.founderID, Opened: d.openSlotsTaken, Tickets: d.tickets, Removed: d.removedBoots, Expelled: d.removedPlatforms,
		Collateral: d.collateral,
	}
	if d.pendingRecovery != nil {
		raw, err := Encode(d.pendingRecovery.firstEntry())
		if err != nil {
			return nil, err
		}
		s.Recover, s.Received = raw, d.pendingRecovery.received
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
	governed := governedSnapshot{Label: governedLabel, State: *s, Roots: d.rootIDs,
		Shares: d.shares, Teams: d.policies.teams, Policies: uint64(d.policies.len())}
	if d.level < LevelRegisters {
		return api.MarshalCanonical(governed)
	}
	r := &d.registers
	whole := registersSnapshot{Label: registersLabelAt(d.level), Governed: governed, Lost: r.lossEpoch, Assured: r.constraintsConfirmedEpoch,
		Holders: uint64(r.bindings.count), Cells: uint64(r.live.count), Graves: uint64(r.tombstones.count)}
	return whole.encodeHead(&d.quotas, d.partialLists, d.nodesSnapshot())
}

// WriteTo writes the snapshot.
func (f *frozenState) WriteTo(w io.Writer) (int64, error) {
	raw, err := f.data.encodeSnapshotHead()
	if err != nil {
		return 0, err
	}
	n, err := w.Write(raw)
	written := int64(n)
	if err != nil {
		return written, err
	}
	err = f.data.policies.forEach(func(p *Policy) error {
		raw, err := f.data.encodePolicy(p)
		if err != nil {
			return err
		}
		n, err := w.Write(raw)
		written += int64(n)
		return err
	})
	if err != nil {
		return written, err
	}
	more, err := f.data.registers.writeTo(w)
	if written += more; err != nil {
		return written, err
	}
	more, err = f.data.writeHolds(w)
	if written += more; err != nil {
		return written, err
	}
	more, err = f.data.writeSecrets(w)
	if written += more; err != nil {
		return written, err
	}
	more, err = f.data.writeAWS(w)
	return written + more, err
}

func (d *data) encodePolicy(p *Policy) ([]byte, error) {
	raw, err := api.MarshalCanonical(p)
	if err != nil || d.level < LevelWithdrawals {
		return raw, err
	}
	more, err := api.MarshalCanonical(policyExtension{Held: p.floorsBindNamedBuilds, Withdrawn: p.withdrawn})
	if raw = append(raw, more...); err != nil || d.level < LevelDisabling {
		return raw, err
	}
	more, err = api.MarshalCanonical(p.versions)
	if raw = append(raw, more...); err != nil || d.level < LevelKeyRecords {
		return raw, err
	}
	more, err = api.MarshalCanonical(p.nameTaken)
	return append(raw, more...), err
}

// Restore replaces the whole state with a snapshot, and bounds the snapshot's size. After an error the machine is unchanged. A
// halted machine stays halted.
func (m *Machine) Restore(r io.Reader) error {
	d, err := parseSnapshot(r, largestSnapshot, m.knownLevel)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrSnapshot, err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.halted != nil {
		return m.halted
	}
	m.data, m.tail = *d, tail{firstIndex: d.log.size, restoredLog: d.log}
	return nil
}

// parseSnapshot parses a snapshot. It refuses a snapshot whose feature level is above level.
func parseSnapshot(r io.Reader, limit int, level uint64) (*data, error) {
	src := &snapshotReader{r: r, bytesLeft: limit}
	if err := src.fillBuffer(1); err != nil {
		return nil, err
	}
	if len(src.buf) > 0 && src.buf[0] == arrayOfSeven {
		return parseRegisters(src, level)
	}
	raw, err := io.ReadAll(src)
	if err != nil {
		return nil, err
	}
	if len(raw) > 0 && raw[0] == arrayOfSix {
		return parseGoverned(raw, level)
	}
	s, roots, err := decodeSnapshot(raw, limit)
	if err != nil {
		return nil, err
	}
	switch {
	case s.Level > level:
		return nil, fmt.Errorf("%w: feature level %d, this build knows %d", ErrKind, s.Level, level)
	case len(s.Recover) > 0 || len(s.Received) > 0:
		return s.restoreRecovering(level)
	case s.Level == 0:
		return s.restoreEmpty()
	}
	return s.restoreState(roots)
}

// decodeSnapshot reads the two formats below LevelPolicies. The format must match the level of the state in it.
func decodeSnapshot(raw []byte, limit int) (*snapshot, [][32]byte, error) {
	var later rootsSnapshot
	if len(raw) == 0 || raw[0] != arrayOfThree {
		s := &later.State
		if err := api.UnmarshalCanonical(raw, limit, s); err != nil {
			return nil, nil, err
		}
		if s.Label != snapshotLabel || s.Level >= LevelRoots {
			return nil, nil, fmt.Errorf("label %.40q at level %d", s.Label, s.Level)
		}
		return s, nil, nil
	}
	if err := api.UnmarshalCanonical(raw, limit, &later); err != nil {
		return nil, nil, err
	}
	if later.Label != rootsLabel || later.State.Label != snapshotLabel || later.State.Level < LevelRoots || later.State.Level >= LevelPolicies {
		return nil, nil, fmt.Errorf("label %.40q at level %d", later.Label, later.State.Level)
	}
	return &later.State, later.Roots, nil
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
func (s *snapshot) restoreRecovering(level uint64) (*data, error) {
	e, err := decodeAtLevel(s.Recover, level)
	if err != nil {
		return nil, err
	}
	r, mandate := new(Recover), []byte(nil)
	switch e := e.(type) {
	case *Recover:
		r = e
	case *RecoverMandated:
		r, mandate = &e.Recover, e.Mandate
	}
	if uint64(len(s.Received)) >= r.Size {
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
	form, err := d.baseSnapshot()
	if err != nil {
		return err
	}
	a, err := api.MarshalCanonical(s)
	if err != nil {
		return err
	}
	b, err := api.MarshalCanonical(form)
	if err != nil {
		return err
	}
	if !bytes.Equal(a, b) {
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
	d := &data{rootIDs: orNil(roots),
		applied: s.Applied, level: s.Level, recoveryKey: orNil(s.RecoveryKey), epoch: s.Epoch, generation: s.Generation,
		epochEnded: s.Ended, adminSequence: s.Sequence, nodePolicyVersion: s.NodePolicy, nodeConstraints: s.Policy, mandate: orNil(s.PolicySigned), lastStatementHash: s.LastStatement, timeFloorUnix: s.TimeFloor,
		log:           frontier{size: s.LogSize, peaks: s.LogPeaks},
		awaitsFounder: s.Founding, founderID: s.Founder, openSlotsTaken: s.Opened, tickets: orNil(s.Tickets), removedBoots: orNil(s.Removed), removedPlatforms: orNil(s.Expelled),
	}
	if err := s.checkCluster(d); err != nil {
		return nil, err
	}
	if err := s.addMembers(d); err != nil {
		return nil, err
	}
	if err := d.checkOperated(); err != nil {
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
		if err := d.checkNoOtherSlot(&Admit{Slot: m.Slot, ServerID: m.ServerID, PlatformID: m.PlatformID}); err != nil {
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

// checkOperated refuses a state that statements of the operators cannot produce.
func (d *data) checkOperated() error {
	switch {
	case len(d.tickets) > MaxTickets || max(len(d.removedBoots), len(d.removedPlatforms)) > MaxRemoved:
		return ErrFull
	case d.openSlotsTaken > d.openSlots:
		return errors.New("more open slots were taken than there are")
	case !d.awaitsFounder && len(d.members) == 0:
		return errors.New("the epoch has progressed without its first node")
	case d.nodePolicyVersion-1 > d.adminSequence || uint64(len(d.tickets)) > d.adminSequence || uint64(len(d.removedPlatforms)) > d.adminSequence || (d.epochEnded && d.adminSequence == 0):
		return errors.New("more was changed than operators have signed")
	}
	gone := map[[32]byte]bool{}
	for _, id := range d.removedBoots {
		if id == [32]byte{} || gone[id] {
			return errors.New("a removed boot is listed twice, or is invalid")
		}
		gone[id] = true
	}
	for i, p := range d.removedPlatforms {
		if p == [32]byte{} || slices.Contains(d.removedPlatforms[:i], p) {
			return errors.New("a removed platform is listed twice, or is invalid")
		}
	}
	for _, m := range d.members {
		if gone[m.ServerID] || slices.Contains(d.removedPlatforms, m.PlatformID) {
			return fmt.Errorf("slot %s is held by a removed node", m.Slot)
		}
		gone[m.ServerID] = true
	}
	for _, t := range d.tickets {
		if gone[t.ServerID] || t.Check() != nil {
			return errors.New("a ticket for a node that has or had a slot")
		}
		gone[t.ServerID] = true
	}
	return nil
}

// checkRestored refuses a member that no Admit can produce at this level.
func (m *Member) checkRestored(level uint64) error {
	key := CollateralKey{TEE: CollateralTEE(m.TEE), CA: "platform"}
	switch key.TEE {
	case "snp":
		key.CA = "Genoa" // any product will do, because the state does not keep the collateral key of a member
	case teeNitro:
		key.CA = ""
	}
	e := Admit{CollateralKey: key, Slot: m.Slot, Incarnation: m.Incarnation,
		ServerID: m.ServerID, PlatformID: m.PlatformID, RaftAddr: m.RaftAddr, APIAddr: m.APIAddr,
		Level: m.Level, TEE: m.TEE, Measurement: m.Measurement, TCBStatus: m.TCBStatus}
	if err := e.checkWellFormed(); err != nil {
		return err
	}
	if e.requiredLevel() > level {
		return fmt.Errorf("slot %s: its measurement needs feature level %d, the state is at %d", m.Slot, e.requiredLevel(), level)
	}
	if uint64(len(m.Former)) != min(m.Incarnation-1, MaxFormer) || slices.Contains(m.Former, m.ServerID) {
		return fmt.Errorf("slot %s: %d former boots at incarnation %d", m.Slot, len(m.Former), m.Incarnation)
	}
	return nil
}

// checkCluster checks the snapshot's cluster identity, log and node policy. It also sets the manifest, the cluster id and the
// operators of d.
func (s *snapshot) checkCluster(d *data) error {
	g := Genesis{Level: s.Level, Manifest: s.Manifest, IdentityKey: s.IdentityKey, Epoch: s.Epoch, Generation: s.Generation, RecoveryKey: s.RecoveryKey}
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

// checkNodePolicy compares the node policy with the policy that the operators have signed. It also sets the operators from the
// mandate.
func (d *data) checkNodePolicy(list []string) error {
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
	if p.Version != d.nodePolicyVersion || p.Epoch > d.epoch || !slices.Equal(p.Constraints, list) {
		return errors.New("the node policy is not the one that the operators signed")
	}
	if (d.adminSequence == 0) != (d.lastStatementHash == [32]byte{}) {
		return errors.New("the last statement is not that of the sequence")
	}
	return nil
}
