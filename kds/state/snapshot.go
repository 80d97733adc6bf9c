package state

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// Bounds in bytes: of the snapshot of a cluster, and of any, also of one whose
// recovery has received a part of such a snapshot.
const (
	largestState    = largestHeld + maxSecretsSize
	largestSnapshot = largestState + 2*MaxEntry

	largestHeld     = largestListed + maxNodesSize + maxHoldsSize               // below LevelSecrets
	largestListed   = largestKept + maxListSize                                 // below LevelMoves; see keptLists
	largestKept     = largestGoverned + keptRoom + maxRegisterBytes + 1<<10     // below LevelLongLists
	largestGoverned = MaxState + MaxGoverned + MaxTeams*(api.MaxTeamKeys+1)<<10 // below LevelRegisters
)

// Bounds in bytes below feature levels.
const (
	// LargestState bounds what there is below LevelKeptRoom.
	//
	// Deprecated: use SnapshotLimit.
	LargestState = largestKept - keptRoom - MaxRegisters/2*cellBytes - MaxRemovedRegisters/2*graveBytes
	// Deprecated: see LargestState.
	LargestSnapshot = LargestState + 2*MaxEntry
	// MaxState bounds what there is below LevelPolicies.
	//
	// Deprecated: see LargestState.
	MaxState = (MaxCollateralSets + 16) * (api.MaxCollateral + 512)
	// Deprecated: see LargestState.
	MaxSnapshot = MaxState + 2*MaxEntry
)

// SnapshotLimit returns the size in bytes up to which this build writes and restores snapshots.
func SnapshotLimit() int { return largestSnapshot }

// ErrSnapshot says that a snapshot is not one that this build writes.
var ErrSnapshot = errors.New("state: snapshot refused")

const (
	snapshotLabel = "claviger/state/v2"
	rootsLabel    = "claviger/state/v3"
)

// rootsSnapshot is the encoded form of data from LevelRoots on. What is below it
// keeps the form that builds of before read and write.
type rootsSnapshot struct {
	_     struct{} `cbor:",toarray"`
	Label string
	State snapshot
	Roots [][32]byte
}

// The first byte of each form, which no other has.
const (
	arrayOfThree = 0x83 // rootsSnapshot
	arrayOfSix   = 0x86 // governedSnapshot
)

// snapshot is the encoded form of data: lists sorted by their keys.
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
	Recover       []byte // an encoded Recover that is not complete; empty if there is none
	Received      []byte // what has arrived for it
}

// frozen is a state that no longer changes.
type frozen struct{ d data }

// Snapshot freezes the state: it copies one struct, whatever the size of the
// state, because nothing that the struct leads to ever changes in place. The
// returned writer encodes it when asked and may run beside Apply. The bytes
// depend on the applied entries only. A halted machine has no snapshot: its
// state misses an entry.
func (m *Machine) Snapshot() (io.WriterTo, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.halted != nil {
		return nil, m.halted
	}
	return &frozen{m.d}, nil
}

func (d *data) form() (*snapshot, error) {
	s := &snapshot{
		Label: snapshotLabel, Level: d.level, Applied: d.applied, Manifest: d.manifest, IdentityKey: d.identity, RecoveryKey: d.recoveryKey,
		Epoch: d.epoch, Generation: d.generation, Ended: d.ended, Sequence: d.sequence, NodePolicy: d.nodePolicy, Policy: d.policy, PolicySigned: d.policySigned, LastStatement: d.lastStatement,
		TimeFloor: d.floor, LogSize: d.log.size, LogPeaks: d.log.peaks, Members: d.members,
		Founding: d.founding, Founder: d.founder, Opened: d.opened, Tickets: d.tickets, Removed: d.removed, Expelled: d.expelled,
		Collateral: d.collateral,
	}
	if d.pending != nil {
		raw, err := Encode(d.pending.started())
		if err != nil {
			return nil, err
		}
		s.Recover, s.Received = raw, d.pending.received
	}
	return s, nil
}

// head is the snapshot of a state in the form of its level, without policies.
func (d *data) head() ([]byte, error) {
	s, err := d.form()
	switch {
	case err != nil:
		return nil, err
	case d.level < LevelRoots:
		return api.MarshalCanonical(s)
	case d.level < LevelPolicies:
		return api.MarshalCanonical(rootsSnapshot{Label: rootsLabel, State: *s, Roots: d.roots})
	}
	governed := governedSnapshot{Label: governedLabel, State: *s, Roots: d.roots,
		Shares: d.shares, Teams: d.governed.teams, Policies: uint64(d.governed.len())}
	if d.level < LevelRegisters {
		return api.MarshalCanonical(governed)
	}
	r := &d.registers
	whole := registersSnapshot{Label: registersLabelAt(d.level), Governed: governed, Lost: r.lost, Assured: r.assured,
		Holders: uint64(r.holders.count), Cells: uint64(r.cells.count), Graves: uint64(r.graves.count)}
	return whole.encoded(&d.quotas, d.lists, d.nodesSnapshot())
}

// WriteTo writes the snapshot.
func (f *frozen) WriteTo(w io.Writer) (int64, error) {
	raw, err := f.d.head()
	if err != nil {
		return 0, err
	}
	n, err := w.Write(raw)
	written := int64(n)
	if err != nil {
		return written, err
	}
	err = f.d.governed.all(func(p *Policy) error {
		raw, err := f.d.encoded(p)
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
	more, err := f.d.registers.writeTo(w)
	if written += more; err != nil {
		return written, err
	}
	more, err = f.d.writeHolds(w)
	if written += more; err != nil {
		return written, err
	}
	more, err = f.d.writeSecrets(w)
	return written + more, err
}

// encoded is a policy in the form of the level.
func (d *data) encoded(p *Policy) ([]byte, error) {
	raw, err := api.MarshalCanonical(p)
	if err != nil || d.level < LevelWithdrawals {
		return raw, err
	}
	more, err := api.MarshalCanonical(laterPolicy{Held: p.held, Withdrawn: p.withdrawn})
	if raw = append(raw, more...); err != nil || d.level < LevelDisabling {
		return raw, err
	}
	more, err = api.MarshalCanonical(p.versions)
	return append(raw, more...), err
}

// Restore replaces the whole state by a snapshot, whose size it bounds. On any error the machine is as before. A halted machine stays
// halted.
func (m *Machine) Restore(r io.Reader) error {
	d, err := parseSnapshot(r, largestSnapshot, m.level)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrSnapshot, err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.halted != nil {
		return m.halted
	}
	m.d, m.tail = *d, tail{first: d.log.size, restored: d.log}
	return nil
}

// parseSnapshot reads a snapshot as a build of the given level does.
func parseSnapshot(r io.Reader, limit int, level uint64) (*data, error) {
	src := &source{r: r, left: limit}
	if err := src.fill(1); err != nil {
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
		return s.recovering(level)
	case s.Level == 0:
		return s.empty()
	}
	return s.data(roots)
}

// decodeSnapshot reads the form that belongs to the level of the state in it.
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

// empty is a state before genesis, with nothing in it but an index.
func (s *snapshot) empty() (*data, error) {
	d := &data{applied: s.Applied}
	if err := s.same(d); err != nil {
		return nil, errors.New("state without a cluster")
	}
	return d, nil
}

// recovering is a state whose recovery is not complete.
func (s *snapshot) recovering(level uint64) (*data, error) {
	e, err := decode(s.Recover, level)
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
		return nil, errors.New("a recovery that is none, or that is complete")
	}
	p, err := r.open(mandate)
	if err != nil {
		return nil, err
	}
	p.received = s.Received
	d := &data{applied: s.Applied, pending: p}
	return d, s.same(d)
}

// same reports whether the snapshot is what d would write, so that nothing in
// it is left unread.
func (s *snapshot) same(d *data) error {
	form, err := d.form()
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
		return errMore
	}
	return nil
}

// data checks what Apply would have guaranteed and builds the state of a cluster.
func (s *snapshot) data(roots [][32]byte) (*data, error) {
	if err := checkIDs(roots); err != nil {
		return nil, err
	}
	if uint64(len(roots)) > s.Generation {
		return nil, fmt.Errorf("ids of %d root generations, and there are %d", len(roots), s.Generation)
	}
	d := &data{roots: orNil(roots),
		applied: s.Applied, level: s.Level, recoveryKey: orNil(s.RecoveryKey), epoch: s.Epoch, generation: s.Generation,
		ended: s.Ended, sequence: s.Sequence, nodePolicy: s.NodePolicy, policy: s.Policy, policySigned: orNil(s.PolicySigned), lastStatement: s.LastStatement, floor: s.TimeFloor,
		log:      frontier{size: s.LogSize, peaks: s.LogPeaks},
		founding: s.Founding, founder: s.Founder, opened: s.Opened, tickets: orNil(s.Tickets), removed: orNil(s.Removed), expelled: orNil(s.Expelled),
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

// orNil makes a restored list equal to the one that was never filled.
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
		if err := m.check(s.Level); err != nil {
			return err
		}
		if err := d.elsewhere(&Admit{Slot: m.Slot, ServerID: m.ServerID, PlatformID: m.PlatformID}); err != nil {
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
		if i > 0 && compareKeys(s.Collateral[i-1].Key, c.Key) >= 0 {
			return errors.New("collateral is not sorted")
		}
		e := PutCollateral{Key: c.Key, Meta: c.Meta, Bundle: c.Bundle}
		if err := e.check(); err != nil {
			return err
		}
		if c.Version == 0 || c.Meta.LatestIssue > s.TimeFloor {
			return errors.New("collateral without a version or beyond the time floor")
		}
		d.collateral = d.collateral.put(c)
	}
	return nil
}

// checkOperated finds what no statements of operators would have left behind.
func (d *data) checkOperated() error {
	switch {
	case len(d.tickets) > MaxTickets || max(len(d.removed), len(d.expelled)) > MaxRemoved:
		return ErrFull
	case d.opened > d.openSlots:
		return errors.New("more open slots were taken than there are")
	case !d.founding && len(d.members) == 0:
		return errors.New("an epoch goes on without its founder")
	case d.nodePolicy-1 > d.sequence || uint64(len(d.tickets)) > d.sequence || uint64(len(d.expelled)) > d.sequence || d.ended && d.sequence == 0:
		return errors.New("more was changed than operators have signed")
	}
	gone := map[[32]byte]bool{}
	for _, id := range d.removed {
		if id == [32]byte{} || gone[id] {
			return errors.New("a removed boot is listed twice, or is none")
		}
		gone[id] = true
	}
	for i, p := range d.expelled {
		if p == [32]byte{} || slices.Contains(d.expelled[:i], p) {
			return errors.New("a removed platform is listed twice, or is none")
		}
	}
	for _, m := range d.members {
		if gone[m.ServerID] || slices.Contains(d.expelled, m.PlatformID) {
			return fmt.Errorf("slot %s is held by who was removed", m.Slot)
		}
		gone[m.ServerID] = true
	}
	for _, t := range d.tickets {
		if gone[t.ServerID] || t.Check() != nil {
			return errors.New("a ticket for who has, or had, a slot")
		}
		gone[t.ServerID] = true
	}
	return nil
}

// check finds what no accepted Admit would have left behind in a state of a level.
func (m *Member) check(level uint64) error {
	key := CollateralKey{TEE: CollateralTEE(m.TEE), CA: "platform"}
	if key.TEE == "snp" {
		key.CA = "Genoa" // any: a state keeps who holds a slot, and not by which list
	}
	e := Admit{CollateralKey: key, Slot: m.Slot, Incarnation: m.Incarnation,
		ServerID: m.ServerID, PlatformID: m.PlatformID, RaftAddr: m.RaftAddr, APIAddr: m.APIAddr,
		Level: m.Level, TEE: m.TEE, Measurement: m.Measurement, TCBStatus: m.TCBStatus}
	if err := e.check(); err != nil {
		return err
	}
	if e.needs() > level {
		return fmt.Errorf("slot %s: its measurement needs feature level %d, the state is at %d", m.Slot, e.needs(), level)
	}
	if uint64(len(m.Former)) != min(m.Incarnation-1, MaxFormer) || slices.Contains(m.Former, m.ServerID) {
		return fmt.Errorf("slot %s: %d former boots at incarnation %d", m.Slot, len(m.Former), m.Incarnation)
	}
	return nil
}

// checkCluster derives the cluster id and takes over the manifest.
func (s *snapshot) checkCluster(d *data) error {
	g := Genesis{Level: s.Level, Manifest: s.Manifest, IdentityKey: s.IdentityKey, Epoch: s.Epoch, Generation: s.Generation, RecoveryKey: s.RecoveryKey}
	if err := g.check(); err != nil {
		return err
	}
	switch {
	case s.LogSize == 0 || s.Applied == 0:
		return errors.New("a founded cluster has a log and an entry")
	case !d.log.valid():
		return errors.New("log frontier does not belong to its size")
	}
	if err := api.CheckNodePolicy(s.Policy); err != nil {
		return err
	}
	if err := d.setManifest(s.Manifest, s.IdentityKey); err != nil {
		return err
	}
	return d.checkPolicy(s.Policy)
}

// checkPolicy compares the node policy with what the operators have signed.
func (d *data) checkPolicy(list []string) error {
	m, err := api.ParseManifest(d.manifest)
	if err != nil {
		return err
	}
	mandate, err := api.ParseMandate(m, d.clusterID, d.policySigned)
	if err != nil {
		return err
	}
	d.operators = mandate.Operators
	p := mandate.Policy
	if p.Version != d.nodePolicy || p.Epoch > d.epoch || !slices.Equal(p.Constraints, list) {
		return errors.New("the node policy is another one than the operators have signed")
	}
	if (d.sequence == 0) != (d.lastStatement == [32]byte{}) {
		return errors.New("the last statement is not that of the sequence")
	}
	return nil
}
