package state

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// Limits of the state.
const (
	MaxCollateralSets = 512 // one set for each CollateralKey; Intel publishes fewer sets
	maxSlots          = api.MaxMembers

	// MaxFormer is how many earlier boots (starts of a node) a slot remembers. A forgotten boot could take its slot back, but
	// only if its process still runs and no node has it in its Raft configuration. It would then count as a normal new boot,
	// and would replace the slot's current boot.
	MaxFormer = 256
	// MaxRemoved is how many boots of removed slots the state remembers. The same limit applies to their platforms. The oldest
	// are forgotten, as with MaxFormer.
	MaxRemoved = 1024
	// MaxTickets is how many unused tickets the state keeps. A further ticket replaces the oldest.
	MaxTickets = 64
)

// Reasons for rejecting a well-formed entry.
var (
	ErrNoCluster   = errors.New("state: there is no cluster yet; bootstrap or recover it first")
	ErrFounded     = errors.New("state: the cluster is already bootstrapped")
	ErrEpoch       = errors.New("state: the entry belongs to another epoch")
	ErrEnded       = errors.New("state: the operators have ended this epoch; a recovery opens the next")
	ErrLevel       = errors.New("state: the feature level does not allow it")
	ErrNodePolicy  = errors.New("state: the node policy has changed since the decision")
	ErrCollateral  = errors.New("state: the collateral has changed since the decision")
	ErrGeneration  = errors.New("state: no such root generation")
	ErrRoots       = errors.New("state: the roots differ from those that the cluster has committed to; a node holds roots of another epoch")
	ErrUncommitted = errors.New("state: the cluster has not committed to its newest root yet; until then it admits no nodes and releases no keys")
	ErrNotNewer    = errors.New("state: the collateral is not newer than the replicated set")
	ErrIncarnation = errors.New("state: another boot has or had this incarnation of the slot")
	ErrPlatform    = errors.New("state: the slot belongs to another platform")
	ErrServerID    = errors.New("state: the server id is in use by another slot")
	ErrSuperseded  = errors.New("state: a newer boot has taken the slot over; this one cannot return")
	ErrOneSlot     = errors.New("state: the platform already has another slot, and can have only one")
	ErrTicket      = errors.New("state: this platform needs a ticket from the operators for the slot: claviger cluster join")
	ErrRemoved     = errors.New("state: the operators removed this boot's slot; it cannot return")
	ErrSlot        = errors.New("state: there is no such slot")
	ErrLastSlot    = errors.New("state: the last slot cannot be removed; stop the cluster instead")
	ErrStatement   = errors.New("state: the operators' statement is refused")
	ErrSequence    = errors.New("state: the operators' statement is out of sequence; get the current sequence number from the cluster, and sign again")
	ErrRecovery    = errors.New("state: the recovery is refused")
	ErrFounder     = errors.New("state: a recovered epoch must first admit the enclave that the operators named; until then it admits no other node and releases no keys")
	ErrRecovering  = errors.New("state: the new epoch is being opened; nothing else is accepted until it is complete")
	ErrFull        = errors.New("state: a limit of the state is reached")
	ErrTeam        = errors.New("state: the operators have not given this team the right to create the policy: claviger cluster team")
	ErrPolicy      = errors.New("state: there is no such policy")
	ErrPolicyMoved = errors.New("state: the policy has changed since the decision")
	ErrPolicyName  = errors.New("state: the name belongs to another policy, which was created from a different document")
	ErrApprover    = errors.New("state: the signer is not authorized to approve this")
	ErrWithdrawn   = errors.New("state: this approver's signature is no longer valid: the proposal was rejected or replaced, or too many proposals with a similar expiry were; propose it again with a later expiry date (--expires)")
	ErrOvertaken   = errors.New("state: another statement changed the policy first; check the policy, then create and sign a new statement")
	ErrExpired     = errors.New("state: the statement has expired, or would stay open for too long")
	ErrProposal    = errors.New("state: no such statement is awaiting approval")
	ErrQuota       = errors.New("state: the node has used up its quota of key releases for constraints")
	ErrCounter     = errors.New("state: the key version does not match")
	ErrHalted      = errors.New("state: halted at an entry this build does not understand; update the node")
	errIndex       = errors.New("state: entry indexes must increase")
	errPanic       = errors.New("state: applying the entry failed")
)

// Rejected is the result of an entry that every node refused in the same way.
type Rejected struct {
	Err error // one of the reasons above
}

// Error returns the reason.
func (r *Rejected) Error() string { return "rejected: " + r.Err.Error() }

// Unwrap returns the reason.
func (r *Rejected) Unwrap() error { return r.Err }

// Results of accepted entries, by kind.
type (
	// Founded is the result of Genesis.
	Founded struct{ ClusterID api.ID }
	// Admitted is the result of Admit.
	Admitted struct{ Member Member }
	// Put is the result of PutCollateral: the version now in force.
	Put struct{ Version uint64 }
	// Released is the result of Release. It has the position of the leaf, and its inclusion proof.
	Released struct {
		Index, Size uint64
		Root        [32]byte
		Proof       [][32]byte
	}
	// Raised is the result of RaiseLevel.
	Raised struct{ Level uint64 }
	// Operated is the result of Operate.
	Operated struct {
		Sequence uint64
		Kind     string // see api.AdminStatement
	}
	// Recovering is the result of Recover and of every RecoverPart except the last.
	Recovering struct{ Received uint64 } // bytes of the snapshot
	// Recovered is the result of the last RecoverPart: the new epoch has begun.
	Recovered struct {
		ClusterID         api.ID
		Epoch, Generation uint64
	}
)

// Member is the boot (one start of a node) that has a slot.
type Member struct {
	_           struct{} `cbor:",toarray"`
	Slot        string
	Incarnation uint64
	ServerID    [32]byte
	PlatformID  [32]byte
	RaftAddr    string
	APIAddr     string
	Admitted    uint64     // index of the entry; 0 if it was in an earlier epoch
	Former      [][32]byte // server ids that held the slot before, oldest first, at most MaxFormer; read only
	Level       uint64     // highest feature level of its build
	TEE         string
	Measurement []byte // as in Admit; read only
	TCBStatus   string // at its admission

	Firmware MemberFirmware `cbor:"-"` // snapshots have it beside the exceptions
}

// Collateral is one replicated set of collateral.
type Collateral struct {
	_       struct{} `cbor:",toarray"`
	Key     CollateralKey
	Meta    CollateralMeta
	Version uint64 // from 1, per key
	Bundle  []byte // read only
}

// Head is the head of the transparency log of key releases.
type Head struct {
	Size uint64
	Root [32]byte
}

// View is the general part of the state at one moment. It shares its lists with the state, so they are read only.
type View struct {
	Applied          uint64 // index of the last entry
	Level            uint64 // feature level; 0 before genesis
	ClusterID        api.ID // zero before genesis, and until a recovery is complete
	Manifest         []byte
	IdentityKey      []byte
	RecoveryKey      []byte // empty where there is no recovery
	Epoch            uint64
	Generation       uint64
	GenerationIDs    [][32]byte // ids of the roots, from generation 1 on; the newest ids are missing until CommitRoots; read only
	Ended            bool       // the operators have ended the epoch
	Sequence         uint64     // sequence number of the last admin statement
	NodePolicy       uint64     // version of the node policy
	NodePolicyText   []string   // the constraints of that version; a node must satisfy one of them
	NodePolicySigned []byte     // the operators' signed statements, see api.ParseMandate; empty while node policy and operators are as in the manifest
	Operators        api.Operators
	LastStatement    [32]byte  // SHA-256 of the last admin statement
	TimeFloor        time.Time // the latest signed time in any accepted collateral
	Log              Head
	Members          []Member     // by slot
	Tickets          []api.Ticket // not used yet, oldest first
	Removed          [][32]byte   // server ids of removed slots, which never return, oldest first
	Recovering       bool         // a recovery has begun and is not complete
	Received         uint64       // how many bytes of the recovery's snapshot have arrived
	Moves            api.Moves
	NextNodePolicy   []string // the node policy that comes into force when all members satisfy it; nil if no policy is waiting
	AWS              bool     // evidence of AWS is allowed
	LeaveOnStop      bool     // a node that stops cleanly gives up its vote
	CloseAfterLoss   bool     // a policy releases nothing after a loss, until its approvers reopen it
	Machines         api.MachineLists
	Exceptions       *api.Exceptions // nil while an upgraded cluster does not check firmware and weak constraints yet
}

// data is the state. It is a value: nothing that it points to is ever changed in place. So a copy of the struct is a snapshot.
type data struct {
	applied           uint64
	level             uint64
	manifest          []byte
	identityKey       []byte
	recoveryKey       []byte
	clusterID         api.ID
	operators         api.Operators // the current ones
	shares            shares
	openSlots         uint64 // how many slots the manifest allows without a ticket
	epoch             uint64
	generation        uint64
	rootIDs           [][32]byte // one id for each generation, from generation 1 on; see missesRootID
	epochEnded        bool
	adminSequence     uint64
	nodePolicyVersion uint64
	nodeConstraints   []string
	mandate           []byte   // the signed statements that lead to the current node policy and operators: see api.ParseMandate
	lastStatementHash [32]byte // SHA-256
	timeFloorUnix     int64
	log               frontier
	members           []Member     // by slot
	awaitsFounder     bool         // the boot that bootstrapped or recovered the cluster has not been admitted yet
	founderID         [32]byte     // server id of that boot after a recovery; zero after genesis, where there is no other boot
	openSlotsTaken    uint64       // never decreases
	tickets           []api.Ticket // oldest first
	removedBoots      [][32]byte   // server ids, oldest first
	removedPlatforms  [][32]byte   // oldest first
	collateral        collateralSets
	revokedIssuers    RevokedIssuers
	policies          policies
	registers         registers // rollback registers
	holds             holds     // which key versions are still needed
	secrets           secrets
	teamRights        tree // of *api.TeamRights, by name
	authority         authority
	quotas            quotas
	partialLists      partialLists
	machineMoves      machineMoves
	rollout           rollout
	allowsAWS         bool
	leaveOnStop       bool
	closing           closing
	excuses           []api.Excuse // of this epoch, oldest first
	dnsLock           dnsLock
	machineLists      api.MachineLists
	exceptions        *api.Exceptions // see View.Exceptions
	trails            trails
	pendingRecovery   *pendingRecovery // while it is set, all other fields except applied are zero
}

// Machine applies entries. Only Raft's apply goroutine calls Apply and Restore. Any goroutine may call the other methods.
type Machine struct {
	knownLevel uint64 // the highest feature level of this build
	mu         sync.RWMutex
	data       data  // guarded by mu
	halted     error // guarded by mu; nil while running
	tail       tail  // the newest leaves of the transparency log; guarded by mu

	signedChanges uint64 // counts the events that can close, reopen or confirm a policy; guarded by mu
	repairs       atomic.Pointer[countedRepairs]

	writeCounts writeCounts

	doubtfulNames doubtfulNames
}

// New returns an empty machine, which waits for Genesis or Recover.
func New() *Machine { return &Machine{knownLevel: highestLevel} }

// Apply applies the entry at index. It returns the result type of the entry, or an error. The error is a *Rejected, which is the
// same on every node, or it matches ErrHalted. Apply never panics, and waits only for readers.
func (m *Machine) Apply(index uint64, entry []byte) (result any) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.halted != nil {
		return m.halted
	}
	before := m.data
	defer func() {
		if r := recover(); r != nil {
			m.data = before
			m.halted = fmt.Errorf("%w: index %d: %w: %v", ErrHalted, index, errPanic, r)
			result = m.halted
		}
	}()
	if index <= m.data.applied {
		return m.haltAt(index, fmt.Errorf("%w: after %d", errIndex, m.data.applied))
	}
	e, err := decodeAtLevel(entry, m.knownLevel)
	if err != nil {
		return m.haltAt(index, err)
	}
	m.data.applied = index
	out, err := m.data.applyEntry(e, m.knownLevel)
	switch {
	case errors.Is(err, ErrKind): // halt instead of rejecting, because newer builds accept this entry
		m.data = before
		return m.haltAt(index, err)
	case err != nil:
		return &Rejected{err}
	}
	m.data.partialLists = m.data.listsThatFitSnapshot()
	m.updateTail(before.log, out)
	switch out.(type) {
	case Governed, Operated, Recovered, Repaired:
		m.signedChanges++
	}
	return out
}

// updateTail copies the leaves that an entry has appended to the log into m.tail. It is given the log as it was before the
// entry, and the entry's result.
func (m *Machine) updateTail(before frontier, result any) {
	after := m.data.log
	if after.size == before.size {
		return
	}
	leaves := [][32]byte{after.lastLeaf}
	if batch, ok := result.(ReleasedTogether); ok {
		leaves = batch.leaves
	}
	m.tail.addLeaves(after.size, leaves)
}

func (m *Machine) haltAt(index uint64, err error) error {
	m.halted = fmt.Errorf("%w: index %d: %w", ErrHalted, index, err)
	return m.halted
}

// Halted returns nil while the machine runs. After a halt it returns the reason, which matches ErrHalted.
func (m *Machine) Halted() error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.halted
}

// applyEntry applies a well-formed entry. knownLevel is this build's highest feature level.
func (d *data) applyEntry(e Entry, knownLevel uint64) (any, error) {
	switch e := e.(type) {
	case *Recover:
		return d.beginRecovery(e, nil)
	case *RecoverMandated:
		return d.beginRecovery(&e.Recover, e.Mandate)
	case *RecoverPart:
		return d.addRecoveryPart(e, knownLevel)
	}
	if d.pendingRecovery != nil {
		return nil, ErrRecovering
	}
	if g, ok := e.(*Genesis); ok {
		return d.bootstrapCluster(g)
	}
	switch {
	case d.clusterID.IsZero():
		return nil, ErrNoCluster
	case d.epochEnded:
		return nil, ErrEnded
	case e.requiredLevel() > d.level:
		return nil, fmt.Errorf("%w: it needs %d, the cluster is at %d", ErrLevel, e.requiredLevel(), d.level)
	}
	awaitsRecoveringBoot := d.awaitsFounder && d.founderID != [32]byte{}
	if awaitsRecoveringBoot && !d.allowedBeforeFounder(e) {
		return nil, ErrFounder
	}
	return d.applyToRunningCluster(e, knownLevel)
}

// applyToRunningCluster calls the function for the entry's kind.
func (d *data) applyToRunningCluster(e Entry, knownLevel uint64) (any, error) {
	switch e := e.(type) {
	case *Admit:
		return d.admitBoot(e, nil)
	case *Move:
		return d.admitBoot(&e.Admit, e)
	case *RecoverTerms:
		return d.applyRecoveryTerms(e)
	case *BeginRollout:
		return d.beginRollout(e)
	case *FinishRollout:
		return d.finishRollout(e)
	case *EndEpoch:
		return d.endEpoch(e)
	case *PutCollateral:
		return d.putCollateral(e)
	case *RevokeIssuers:
		return d.revokeIssuers(e)
	case *Release:
		return d.recordRelease(e)
	case *ReleaseGoverned:
		return d.recordGovernedRelease(e)
	case *Releases:
		const unlimitedQuota = math.MaxUint64
		return d.recordReleases(e, nil, unlimitedQuota), nil
	case *Rationed:
		return d.recordRationedReleases(e, nil)
	case *AuditedReleases:
		return d.recordAuditedReleases(e)
	case *Govern:
		return d.applyPolicyStatement(e, nil)
	case *GovernStates:
		return d.governStates(e)
	case *StatesPart:
		return d.storeListPart(e)
	case *ShareOut:
		return d.storeShares(e)
	case *StepRegisters:
		return d.stepRegisters(e)
	case *PutHold:
		return d.swapHold(&SwapHold{PutHold: *e})
	case *PutDebugHold:
		return d.swapHold(&SwapHold{PutHold: e.PutHold, Debug: true})
	case *SwapHold:
		return d.swapHold(e)
	case *NoteRefusal:
		return d.noteRefusal(e)
	case *NoteRequest:
		return d.noteRequest(e)
	case *OfferKeys:
		return d.offerKeys(e)
	case *PutSecret:
		return d.putSecret(e)
	case *ListRepairs:
		return d.listRepairs(e)
	case *PutRepairPart:
		return d.putRepairPart(e)
	case *NoteFirmware:
		return d.noteFirmware(e)
	case *TellClock:
		return d.recordClock(e)
	case *RaiseLevel:
		return d.raiseLevel(e, knownLevel)
	case *CommitRoots:
		return d.commitRootIDs(e)
	case *Operate:
		return d.applyAdminStatement(e, attachments{})
	case *HandOver:
		return d.applyAdminStatement(&e.Operate, attachments{recipients: e.Recipients})
	case *OperateStates:
		return d.operateStates(e)
	}
	return nil, ErrKind
}

// allowedBeforeFounder reports whether an entry is allowed between a recovery and the admission of the founder, which is the
// first node of the new epoch. Only the enclave that the recovery statement names can be admitted. So a second enclave that
// replayed the statement could never serve.
func (d *data) allowedBeforeFounder(e Entry) bool {
	switch e := e.(type) {
	case *Admit:
		return e.ServerID == d.founderID
	case *PutCollateral, *RevokeIssuers, *CommitRoots, *RecoverTerms:
		return true
	}
	return false
}

func (d *data) bootstrapCluster(g *Genesis) (any, error) {
	if !d.clusterID.IsZero() {
		return nil, ErrFounded
	}
	founded := data{
		applied:           d.applied,
		level:             g.Level,
		epoch:             g.Epoch,
		generation:        g.Generation,
		recoveryKey:       g.RecoveryKey,
		nodePolicyVersion: 1,
		awaitsFounder:     true,
	}
	if err := founded.setManifest(g.Manifest, g.IdentityKey); err != nil {
		return nil, err
	}
	founded.allowsAWS = g.Level >= LevelAWS && NamesAWS(founded.nodeConstraints)
	founded.leaveOnStop = g.Level >= LevelDepartures
	founded.closing.Enabled = g.Level >= LevelClosing
	founded.beginWithoutExceptions()
	if err := founded.appendEpochLeaf(); err != nil {
		return nil, err
	}
	*d = founded
	return Founded{d.clusterID}, nil
}

// setManifest stores the manifest, and sets the cluster id, the operators, the open slots and the first node policy.
func (d *data) setManifest(raw, identity []byte) error {
	id, err := api.ClusterID(raw, identity)
	if err != nil {
		return err
	}
	m, err := api.ParseManifest(raw)
	if err != nil {
		return err
	}
	d.manifest = raw
	d.identityKey = identity
	d.clusterID = id
	d.operators = m.Operators
	d.openSlots = m.OpenSlots
	if d.nodePolicyVersion == 1 { // a later version comes from the operators' statements, not from the manifest
		d.nodeConstraints = m.NodePolicy
	}
	return nil
}

func (d *data) appendEpochLeaf() error {
	if d.log.size >= maxLeaves {
		return ErrFull
	}
	leaf, err := epochLeaf(d.clusterID, d.epoch, Head{d.log.size, d.log.root()})
	if err != nil {
		return err
	}
	d.log, _ = d.log.appendAndProve(leaf)
	return nil
}

// raiseLevel raises the feature level. All builds must reject the same entries. So a build that does not know the new level halts
// only after all other checks have passed.
func (d *data) raiseLevel(e *RaiseLevel, knownLevel uint64) (any, error) {
	switch {
	case e.Epoch != d.epoch:
		return nil, ErrEpoch
	case e.Level != d.level+1:
		return nil, fmt.Errorf("%w: from %d to %d, levels rise one by one", ErrLevel, d.level, e.Level)
	}
	for _, m := range d.members {
		if m.Level < e.Level {
			return nil, fmt.Errorf("%w: slot %s knows level %d only", ErrLevel, m.Slot, m.Level)
		}
	}
	if e.Level > knownLevel {
		return nil, fmt.Errorf("%w: feature level %d, this build knows %d", ErrKind, e.Level, knownLevel)
	}
	d.level = e.Level
	if d.level == LevelAudit {
		d.startTrails()
	}
	if d.level == LevelRepairs {
		d.startRepairs()
	}
	return Raised{e.Level}, nil
}

// epochLeaf returns the first leaf of an epoch. It commits to the last head of the epoch before, so all epochs form one history.
func epochLeaf(id api.ID, epoch uint64, old Head) ([32]byte, error) {
	raw, err := api.MarshalCanonical([]any{"claviger/log/epoch/v1", [32]byte(id), epoch, old.Size, old.Root})
	if err != nil {
		return [32]byte{}, err
	}
	return sha256.Sum256(raw), nil
}

// putCollateral replaces the replicated set of collateral if no part of the new set is older and some part is newer. Two
// kinds of entries succeed without changing anything: one that repeats the replicated set, and one with an AWS document that
// is less than a day newer than the replicated document.
func (d *data) putCollateral(e *PutCollateral) (any, error) {
	if e.Epoch != d.epoch {
		return nil, ErrEpoch
	}
	isAWS := e.Key.TEE == teeNitro
	old, have := d.collateral.get(e.Key)
	switch {
	case isAWS && !d.allowsAWS:
		return nil, ErrAWS
	case have && old.Meta.CollateralSHA256 == e.Meta.CollateralSHA256:
		return Put{old.Version}, nil
	case have && isAWS && !e.Replaces(old.Meta):
		return Put{old.Version}, nil
	case have && !e.Meta.Newer(old.Meta):
		return nil, ErrNotNewer
	case !have && len(d.collateral) >= MaxCollateralSets:
		return nil, fmt.Errorf("%w: %d sets of collateral", ErrFull, MaxCollateralSets)
	}
	d.collateral = d.collateral.withSet(Collateral{Key: e.Key, Meta: e.Meta, Version: old.Version + 1, Bundle: e.Bundle})
	d.timeFloorUnix = max(d.timeFloorUnix, e.Meta.LatestIssue)
	return Put{old.Version + 1}, nil
}

// Newer reports whether m may replace the old metadata. No evaluation number, issue date or CRL number may decrease, and at
// least one of them must increase. In practice the dates order the CRLs, because Intel has given all of them the number 1.
func (m CollateralMeta) Newer(old CollateralMeta) bool {
	order := []int{
		cmp.Compare(m.TCBEvaluation, old.TCBEvaluation),
		cmp.Compare(m.QEEvaluation, old.QEEvaluation),
		cmp.Compare(m.TCBInfoIssue, old.TCBInfoIssue),
		cmp.Compare(m.QEIdentityIssue, old.QEIdentityIssue),
		compareCRLNumbers(m.RootCRLNumber, old.RootCRLNumber),
		compareCRLNumbers(m.PCKCRLNumber, old.PCKCRLNumber),
		cmp.Compare(m.RootCRLIssue, old.RootCRLIssue),
		cmp.Compare(m.PCKCRLIssue, old.PCKCRLIssue),
	}
	noneDecreased := slices.Min(order) >= 0
	someIncreased := slices.Max(order) > 0
	return noneDecreased && someIncreased
}

// compareCRLNumbers compares two big-endian numbers. They have no leading zeros, so the longer number is the greater.
func compareCRLNumbers(a, b []byte) int {
	if c := cmp.Compare(len(a), len(b)); c != 0 {
		return c
	}
	return bytes.Compare(a, b)
}

// checkReleaseCurrent refuses a release if the epoch, the node policy or the collateral has changed since the node checked the
// request. It also requires that the root generation exists, and that all root ids are committed.
func (d *data) checkReleaseCurrent(e *Release) error {
	switch {
	case e.Epoch != d.epoch:
		return ErrEpoch
	case e.NodePolicy != d.nodePolicyVersion:
		return ErrNodePolicy
	case e.Generation == 0 || e.Generation > d.generation:
		return ErrGeneration
	case d.missesRootID():
		return ErrUncommitted
	}
	return d.checkCollateralCurrent(e.CollateralKey, e.CollateralVersion)
}

func (d *data) recordRelease(e *Release) (any, error) {
	if err := d.checkReleaseCurrent(e); err != nil {
		return nil, err
	}
	if d.log.size >= maxLeaves {
		return nil, ErrFull
	}
	next, proof := d.log.appendAndProve(e.Leaf)
	d.log = next
	return Released{Index: next.size - 1, Size: next.size, Root: next.root(), Proof: proof}, nil
}

// Applied returns the index of the last applied entry, or 0.
func (m *Machine) Applied() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.applied
}

// TimeFloor returns the same as View().TimeFloor, without building the whole View.
func (m *Machine) TimeFloor() time.Time {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.timeFloor()
}

// NodePolicy returns the node policy in force, which is read only.
func (m *Machine) NodePolicy() (epoch, version uint64, constraints []string) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.epoch, m.data.nodePolicyVersion, m.data.nodeConstraints
}

// View returns a consistent copy of the general state. Its slices are shared, so they are read only.
func (m *Machine) View() View {
	m.mu.RLock()
	defer m.mu.RUnlock()
	d := &m.data
	v := View{
		Applied:          d.applied,
		Level:            d.level,
		ClusterID:        d.clusterID,
		Manifest:         d.manifest,
		IdentityKey:      d.identityKey,
		RecoveryKey:      orNil(d.recoveryKey),
		Epoch:            d.epoch,
		Generation:       d.generation,
		GenerationIDs:    orNil(d.rootIDs),
		Ended:            d.epochEnded,
		Sequence:         d.adminSequence,
		NodePolicy:       d.nodePolicyVersion,
		NodePolicyText:   d.nodeConstraints,
		NodePolicySigned: orNil(d.mandate),
		Operators:        d.operators,
		LastStatement:    d.lastStatementHash,
		TimeFloor:        d.timeFloor(),
		Log:              Head{d.log.size, d.log.root()},
		Members:          d.members,
		Tickets:          orNil(d.tickets),
		Removed:          orNil(d.removedBoots),
		Moves: api.Moves{
			Key:    d.machineMoves.Key,
			Left:   d.machineMoves.Left,
			Count:  d.machineMoves.Count,
			Recent: d.machineMoves.Recent,
		},
		NextNodePolicy: d.rollout.constraints,
		AWS:            d.allowsAWS,
		LeaveOnStop:    d.leaveOnStop,
		CloseAfterLoss: d.closing.Enabled,
		Machines:       d.machineLists,
		Exceptions:     d.exceptions,
	}
	if d.pendingRecovery != nil {
		v.Recovering = true
		v.Received = uint64(len(d.pendingRecovery.received))
	}
	return v
}

func (d *data) timeFloor() time.Time {
	if d.timeFloorUnix == 0 {
		return time.Time{}
	}
	return time.Unix(d.timeFloorUnix, 0).UTC()
}

// Level returns the cluster's feature level.
func (m *Machine) Level() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.level
}

// Collateral returns the set in force for key.
func (m *Machine) Collateral(key CollateralKey) (Collateral, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.collateral.get(key)
}
