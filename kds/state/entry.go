package state

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/fxamacker/cbor/v2"

	"github.com/claviger/claviger/kds/api"
)

// MaxEntry is the largest entry in bytes: a collateral bundle, a manifest or
// a statement of 64 KiB, the operators' signatures and some fields.
const MaxEntry = 96 << 10

// highestLevel is the highest feature level of this build: see KnownLevel. Genesis fixes the
// level that a cluster starts with; RaiseLevel raises it once every member's build
// knows the next. Level 2 has everything after Release, level 3 CommitRoots and
// recoveries in which the operators accept that entries are lost, level 4 the
// RTMRs of members, level 5 policies that people change, and operators who do, level 6
// registers, and the freshness of evidence in policies, level 7 the memory of what was
// withdrawn, creations of policies that name their epoch, hashes of long recipients,
// min_svn for builds that a policy names, and room that is kept for others, level 8
// machines of AMD's and on Azure, level 9 releases that share an entry, level 10 quotas for
// releases, and statements that accept many registers, level 11 lists of states that come in parts,
// level 12 nodes that move with a join key, and node policies that wait for an update of the nodes,
// level 13 demands on Azure's virtual TPM and report, and AMD's bulletins as advisories, level 14 stored secrets,
// certificates, and archive keys from the root of their epoch, level 15 disabled versions, signed handovers, and new roots for new counters.
const highestLevel = 15

// KnownLevel returns the highest feature level of this build.
func KnownLevel() uint64 { return highestLevel }

// Feature levels that earlier releases know. They stay as they are.
const (
	// Deprecated: use KnownLevel.
	Level = LevelRTMRs
	// Deprecated: use KnownLevel.
	HighestLevel = LevelRegisters
)

const (
	// LevelRoots is the feature level from which the state has the ids of the roots.
	LevelRoots = 3
	// LevelRTMRs is the feature level from which the measurement of a member that is
	// a TD covers more than its firmware.
	LevelRTMRs = 4
	// LevelPolicies is the feature level from which there are teams and policies.
	LevelPolicies = 5
	// LevelRegisters is the feature level from which there are registers.
	LevelRegisters = 6
	// LevelKeyBound is the feature level from which policies can say how fresh evidence is.
	LevelKeyBound = 6
	// LevelWithdrawals is the feature level from which approvals of policies stay withdrawn, and tickets end with the operators
	// who signed them.
	LevelWithdrawals = 7
	// LevelRecipients is the feature level from which operators may sign a hash of recipients.
	LevelRecipients = api.LevelRecipients
	// LevelCreationEpoch is the feature level from which the creation of a policy can name its epoch.
	LevelCreationEpoch = 7
	// LevelNamedBuilds is the feature level from which min_svn holds for builds, too, that a policy names.
	LevelNamedBuilds = 7
	// LevelKeptRoom is the feature level from which nobody gets the last room for policies and registers alone.
	LevelKeptRoom = 7
	// LevelMakers is the feature level from which members and apps run on machines of AMD's and on Azure.
	LevelMakers = 8
	// LevelBatches is the feature level from which releases that arrive together are one entry.
	LevelBatches = 9
	// LevelQuotas is the feature level from which releases have quotas, and one statement can accept many registers.
	LevelQuotas = 10
	// LevelLongLists is the feature level from which one statement can accept all registers of a binding.
	LevelLongLists = 11
	// LevelMoves is the feature level from which a node with a join key can take its slot on another machine.
	LevelMoves = 12
	// LevelMitigations is the feature level from which policies can demand AMD's mitigation bits and alias check.
	LevelMitigations = 12
	// LevelAzureDemands is the feature level from which policies can demand a stateless TPM or a bound report, and name AMD's bulletins.
	LevelAzureDemands = 13
)

// Lengths of Admit.Measurement in bytes.
const (
	lenMRENCLAVE = 32
	lenMRTD      = 48
	lenTD        = lenMRTD + 4*48 // with RTMR0 to RTMR3
	lenSNP       = 48 + 32        // MEASUREMENT and HOST_DATA
	lenAzure     = 48 + 6*32      // what the hardware measures, and PCRs 4, 7, 8, 9, 11 and 12
)

// MeasurementAt is what an Admit says at a feature level of a member's code, of
// which measurement is all that is known: MRENCLAVE (32 bytes), or MRTD and RTMR0
// to RTMR3 (240 bytes).
func MeasurementAt(level uint64, measurement []byte) []byte {
	if level < LevelRTMRs && len(measurement) == lenTD {
		return measurement[:lenMRTD]
	}
	return measurement
}

// Errors of decoding an entry. Both halt a machine that meets them.
var (
	ErrEntry = errors.New("state: malformed entry")
	ErrKind  = errors.New("state: unknown kind of entry")
)

// The kinds of entries. Numbers are for ever.
const (
	kindGenesis       = 1
	kindAdmit         = 2
	kindPutCollateral = 3
	kindRelease       = 4
	kindRaiseLevel    = 5
	kindOperate       = 6
	kindRecover       = 7
	kindRecoverPart   = 8
	kindCommitRoots   = 9
	kindGovern        = 10
	kindGoverned      = 11
	kindShareOut      = 12

	kindRecoverMandated = 13
	kindStepRegisters   = 14
	kindHandOver        = 15
	kindReleases        = 16
	kindRationed        = 17
	kindGovernStates    = 18
	kindOperateStates   = 19
	kindStatesPart      = 20
	kindMove            = 21
	kindRecoverTerms    = 22
	kindBeginRollout    = 23
	kindFinishRollout   = 24
)

// Entry is one replicated change. Its implementations are in this package.
type Entry interface {
	kind() uint64
	needs() uint64 // the feature level without which a build cannot read it
	check() error  // bounds that need no state; a failure halts on Apply
}

// Genesis founds a cluster; it is the first entry and there is only one.
type Genesis struct {
	_           struct{} `cbor:",toarray"`
	Level       uint64
	Manifest    []byte // canonical, see api.Manifest
	IdentityKey []byte // ed25519 public key of the cluster
	Epoch       uint64 // 1 at genesis
	Generation  uint64 // of the first root, 1 at genesis
	RecoveryKey []byte // public key that roots are wrapped to, see kds.WrapSecrets; empty where there is no recovery
}

// Admit gives a slot to one boot of a node. The newest admission of a slot
// supersedes the older one, for ever. The boot that holds the slot may be
// admitted again, by the same incarnation: that changes nothing, and proves
// that policy and collateral of the new decision are current.
//
// Like Release it is rejected unless what the decision was made under is still
// current: roots follow it, and a revocation committed in between wins.
type Admit struct {
	_                 struct{} `cbor:",toarray"`
	Epoch             uint64
	NodePolicy        uint64        // version of the node policy that the node's evidence was checked against
	CollateralKey     CollateralKey // and the collateral that judged it
	CollateralVersion uint64
	Slot              string   // see api.ValidSlot
	Incarnation       uint64   // 1 for a new slot, else one more than the slot's; the slot's own for its present holder
	ServerID          [32]byte // SHA-256 of the boot key
	PlatformID        [32]byte // attest.Platform.ID; fixed for a slot by its first admission, and in no other slot
	RaftAddr          string
	APIAddr           string
	Level             uint64 // highest feature level of the boot's build
	TEE               string // as attest spells it; its collateral has the key of collateralTEE
	Measurement       []byte // MRENCLAVE (32 bytes), or MRTD and from LevelRTMRs on RTMR0 to RTMR3 (48 or 240 bytes); from LevelMakers on see lenSNP and lenAzure
	TCBStatus         string // Intel's spelling
}

// CollateralKey says what a set of collateral is for.
type CollateralKey struct {
	_     struct{} `cbor:",toarray"`
	TEE   string   // "sgx", "tdx" or from LevelMakers on "snp"
	FMSPC [6]byte  // zero for "snp"
	CA    string   // "platform" or "processor": which PCK CA the revocation list is of; for "snp" the product, as AMD spells it
}

// CollateralTEE is the TEE in the key of the collateral for evidence of a TEE: below a VM on Azure is a machine of Intel's or AMD's.
func CollateralTEE(tee string) string {
	return strings.TrimPrefix(tee, "azure-")
}

// needs is the feature level from which there are such keys.
func (k CollateralKey) needs() uint64 { return needsOf(k.TEE) }

// CollateralMeta is what decides which of two sets is newer. All of it comes
// from signed parts of a bundle that the proposer verified.
type CollateralMeta struct {
	_                struct{} `cbor:",toarray"`
	TCBEvaluation    uint64
	QEEvaluation     uint64
	TCBInfoIssue     int64    // Unix seconds
	QEIdentityIssue  int64    // Unix seconds
	RootCRLNumber    []byte   // big endian without leading zeros, at most 20 bytes (RFC 5280)
	PCKCRLNumber     []byte   // likewise
	PCKCRLIssue      int64    // Unix seconds
	RootCRLIssue     int64    // Unix seconds; this list is rare and does not count as old
	LatestIssue      int64    // Unix seconds: the latest signed time in the set, which moves the time floor
	CollateralSHA256 [32]byte // attest.CollateralClaims.Hash
}

// PutCollateral replaces the collateral of a key by a newer set.
type PutCollateral struct {
	_      struct{} `cbor:",toarray"`
	Epoch  uint64
	Key    CollateralKey
	Meta   CollateralMeta
	Bundle []byte // attest.Collateral.Marshal, at most api.MaxCollateral bytes
}

// Release records one release of a key. It is rejected unless everything the
// decision was made under is still current, so a revocation committed in
// between wins. The leaf reveals nothing; the receipt opens it.
type Release struct {
	_                 struct{} `cbor:",toarray"`
	Epoch             uint64
	Generation        uint64 // of the root the key comes from
	NodePolicy        uint64
	CollateralKey     CollateralKey
	CollateralVersion uint64
	Leaf              [32]byte // api.Commitment
}

// RaiseLevel raises the feature level by one. A build that does not know the
// level halts, if the entry is acceptable.
type RaiseLevel struct {
	_     struct{} `cbor:",toarray"`
	Epoch uint64
	Level uint64 // one more than the present
}

// Operate carries out a statement of the operators, see api.AdminStatement.
// Their signatures are verified in Apply, by every node.
type Operate struct {
	_         struct{} `cbor:",toarray"`
	Statement []byte   // canonical, at most api.MaxAdmin bytes
	Approvals []api.Approval
}

// Recover begins the log of a new epoch, in place of Genesis: RecoverPart
// entries bring a snapshot of an older epoch of the same cluster.
type Recover struct {
	_           struct{} `cbor:",toarray"`
	Level       uint64   // of the new epoch
	Manifest    []byte   // canonical, see api.Manifest
	IdentityKey []byte
	Statement   []byte // canonical api.RecoveryStatement
	Approvals   []api.Approval
	Size        uint64   // of the snapshot in bytes, at most largestState
	SHA256      [32]byte // of the snapshot, as in the statement
}

// RecoverPart is the next piece of the snapshot that Recover announced.
type RecoverPart struct {
	_      struct{} `cbor:",toarray"`
	Offset uint64
	Data   []byte // 1 to MaxPart bytes
}

// MaxPart bounds one piece of a snapshot in bytes.
const MaxPart = 64 << 10

func (*Genesis) kind() uint64       { return kindGenesis }
func (*Admit) kind() uint64         { return kindAdmit }
func (*PutCollateral) kind() uint64 { return kindPutCollateral }
func (*Release) kind() uint64       { return kindRelease }
func (*RaiseLevel) kind() uint64    { return kindRaiseLevel }
func (*Operate) kind() uint64       { return kindOperate }
func (*Recover) kind() uint64       { return kindRecover }
func (*RecoverPart) kind() uint64   { return kindRecoverPart }

func (e *Genesis) needs() uint64       { return e.Level }
func (e *PutCollateral) needs() uint64 { return e.Key.needs() }
func (e *Release) needs() uint64       { return e.CollateralKey.needs() }
func (*RaiseLevel) needs() uint64      { return 2 } // the level itself: see raise
func (*Operate) needs() uint64         { return 2 }
func (e *Recover) needs() uint64       { return max(2, e.Level) }
func (*RecoverPart) needs() uint64     { return 2 }

func (e *Admit) needs() uint64 {
	if needs := needsOf(e.TEE); needs > 1 || len(e.Measurement) != lenTD {
		return needs
	}
	return LevelRTMRs
}

// needsOf is the feature level from which entries name a TEE.
func needsOf(tee string) uint64 {
	if tee != "sgx" && tee != "tdx" {
		return LevelMakers
	}
	return 1
}

// envelope is what an entry looks like in the log.
type envelope struct {
	_    struct{} `cbor:",toarray"`
	Kind uint64
	Body cbor.RawMessage
}

// Encode returns the canonical bytes of an entry, or ErrEntry for one that no
// machine would accept and ErrKind for a level that this build does not know.
func Encode(e Entry) ([]byte, error) {
	if err := e.check(); err != nil {
		return nil, err
	}
	if r, raises := e.(*RaiseLevel); e.needs() > highestLevel || raises && r.Level > highestLevel {
		return nil, fmt.Errorf("%w: it needs a feature level above %d, which is this build's", ErrKind, highestLevel)
	}
	body, err := api.MarshalCanonical(e)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrEntry, err)
	}
	raw, err := api.MarshalCanonical(envelope{Kind: e.kind(), Body: body})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrEntry, err)
	}
	if len(raw) > MaxEntry {
		return nil, fmt.Errorf("%w: %d bytes, the limit is %d", ErrEntry, len(raw), MaxEntry)
	}
	return raw, nil
}

// Decode reads one entry: ErrKind for a kind of a later build, ErrEntry for
// anything that Encode would not have written.
func Decode(raw []byte) (Entry, error) { return decode(raw, highestLevel) }

// decode reads an entry as a build of the given level does.
func decode(raw []byte, level uint64) (Entry, error) {
	var env envelope
	if err := api.UnmarshalCanonical(raw, MaxEntry, &env); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrEntry, err)
	}
	e := newEntry(env.Kind)
	if e == nil {
		return nil, fmt.Errorf("%w: %d", ErrKind, env.Kind)
	}
	if err := api.UnmarshalCanonical(env.Body, MaxEntry, e); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrEntry, err)
	}
	if e.needs() > level {
		return nil, fmt.Errorf("%w: feature level %d, this build knows %d", ErrKind, e.needs(), level)
	}
	if err := e.check(); err != nil {
		return nil, err
	}
	return e, nil
}

// newEntry returns nil for a kind of a later build.
func newEntry(kind uint64) Entry {
	switch kind {
	case kindGenesis:
		return new(Genesis)
	case kindAdmit:
		return new(Admit)
	case kindPutCollateral:
		return new(PutCollateral)
	case kindRelease:
		return new(Release)
	case kindRaiseLevel:
		return new(RaiseLevel)
	case kindOperate:
		return new(Operate)
	case kindRecover:
		return new(Recover)
	case kindRecoverPart:
		return new(RecoverPart)
	case kindCommitRoots:
		return new(CommitRoots)
	case kindGovern:
		return new(Govern)
	case kindGoverned:
		return new(ReleaseGoverned)
	case kindShareOut:
		return new(ShareOut)
	case kindRecoverMandated:
		return new(RecoverMandated)
	case kindStepRegisters:
		return new(StepRegisters)
	case kindHandOver:
		return new(HandOver)
	case kindReleases:
		return new(Releases)
	case kindRationed:
		return new(Rationed)
	case kindGovernStates:
		return new(GovernStates)
	case kindOperateStates:
		return new(OperateStates)
	case kindPutHold:
		return new(PutHold)
	case kindPutDebugHold:
		return new(PutDebugHold)
	case kindNoteRequest:
		return new(NoteRequest)
	case kindOfferKeys:
		return new(OfferKeys)
	case kindPutSecret:
		return new(PutSecret)
	case kindTellClock:
		return new(TellClock)
	case kindStatesPart:
		return new(StatesPart)
	case kindMove:
		return new(Move)
	case kindRecoverTerms:
		return new(RecoverTerms)
	case kindBeginRollout:
		return new(BeginRollout)
	case kindFinishRollout:
		return new(FinishRollout)
	}
	return nil
}

func (e *Genesis) check() error {
	switch {
	case e.Level == 0 || e.Epoch == 0 || e.Generation == 0:
		return fmt.Errorf("%w: level, epoch and generation count from 1", ErrEntry)
	case len(e.RecoveryKey) > api.MaxRecoveryKey:
		return fmt.Errorf("%w: recovery key of %d bytes, limit %d", ErrEntry, len(e.RecoveryKey), api.MaxRecoveryKey)
	}
	if _, err := api.ClusterID(e.Manifest, e.IdentityKey); err != nil {
		return fmt.Errorf("%w: %w", ErrEntry, err)
	}
	return nil
}

// measurements are the lengths in bytes that a measurement may have, by TEE.
var measurements = map[string][]int{
	"sgx": {lenMRENCLAVE}, "tdx": {lenMRTD, lenTD}, "snp": {lenSNP}, "azure-snp": {lenAzure}, "azure-tdx": {lenAzure},
}

func (e *Admit) check() error {
	switch {
	case !api.ValidSlot(e.Slot):
		return fmt.Errorf("%w: slot %.40q", ErrEntry, e.Slot)
	case e.Incarnation == 0 || e.ServerID == [32]byte{} || e.PlatformID == [32]byte{}:
		return fmt.Errorf("%w: zero incarnation, server id or platform id", ErrEntry)
	case !api.ValidAddress(e.RaftAddr) || !api.ValidAddress(e.APIAddr):
		return fmt.Errorf("%w: an address is 1 to %d visible ASCII bytes", ErrEntry, api.MaxAddress)
	case CollateralTEE(e.TEE) != e.CollateralKey.TEE || !slices.Contains(measurements[e.TEE], len(e.Measurement)):
		return fmt.Errorf("%w: a measurement of %d bytes for TEE %.16q", ErrEntry, len(e.Measurement), e.TEE)
	case e.Level == 0 || len(e.TCBStatus) > 64 || !api.ValidName(e.TCBStatus):
		return fmt.Errorf("%w: feature level or TCB status", ErrEntry)
	}
	return e.CollateralKey.check()
}

func (e *RaiseLevel) check() error {
	if e.Epoch == 0 || e.Level < 2 {
		return fmt.Errorf("%w: epochs count from 1, and level 1 is where all begin", ErrEntry)
	}
	return nil
}

func checkApprovals(list []api.Approval) error {
	if len(list) == 0 || len(list) > api.MaxOperators {
		return fmt.Errorf("%w: %d approvals, want 1 to %d", ErrEntry, len(list), api.MaxOperators)
	}
	for _, a := range list {
		if len(a.Key) != ed25519.PublicKeySize || len(a.Signature) != ed25519.SignatureSize {
			return fmt.Errorf("%w: an approval with a key of %d bytes and a signature of %d", ErrEntry, len(a.Key), len(a.Signature))
		}
	}
	return nil
}

func (e *Operate) check() error {
	if len(e.Statement) == 0 || len(e.Statement) > api.MaxAdmin {
		return fmt.Errorf("%w: statement of %d bytes, limit %d", ErrEntry, len(e.Statement), api.MaxAdmin)
	}
	return checkApprovals(e.Approvals)
}

func (e *Recover) check() error {
	limit := uint64(largestState)
	switch { // as builds of before say
	case e.Level < LevelPolicies:
		limit = MaxState
	case e.Level < LevelRegisters:
		limit = largestGoverned
	case e.Level < LevelKeptRoom:
		limit = LargestState
	case e.Level < LevelLongLists:
		limit = largestKept
	case e.Level < LevelMoves:
		limit = largestListed
	case e.Level < LevelSecrets:
		limit = largestHeld
	}
	switch {
	case e.Level < 2:
		return fmt.Errorf("%w: recovery needs feature level 2", ErrEntry)
	case len(e.Statement) == 0 || len(e.Statement) > api.MaxRecovery:
		return fmt.Errorf("%w: statement of %d bytes, limit %d", ErrEntry, len(e.Statement), api.MaxRecovery)
	case e.Size == 0 || e.Size > limit || e.SHA256 == [32]byte{}:
		return fmt.Errorf("%w: a snapshot of %d bytes, want 1 to %d and its hash", ErrEntry, e.Size, limit)
	}
	if _, err := api.ClusterID(e.Manifest, e.IdentityKey); err != nil {
		return fmt.Errorf("%w: %w", ErrEntry, err)
	}
	return checkApprovals(e.Approvals)
}

func (e *RecoverPart) check() error {
	if len(e.Data) == 0 || len(e.Data) > MaxPart {
		return fmt.Errorf("%w: a part of %d bytes, want 1 to %d", ErrEntry, len(e.Data), MaxPart)
	}
	return nil
}

// Oldest is the issue time, in Unix seconds, of the oldest part of a set that
// Intel issues daily. Parts are signed one by one, so a host can put a list
// from before a revocation beside TCB info of today; a set is as old as this.
func (m CollateralMeta) Oldest() int64 {
	return min(m.TCBInfoIssue, m.QEIdentityIssue, m.PCKCRLIssue)
}

func (k CollateralKey) check() error {
	intel := (k.TEE == "sgx" || k.TEE == "tdx") && (k.CA == "platform" || k.CA == "processor")
	amd := k.TEE == "snp" && k.FMSPC == [6]byte{} && slices.Contains([]string{"Milan", "Genoa", "Turin"}, k.CA)
	if !intel && !amd {
		return fmt.Errorf("%w: collateral for TEE %.16q, CA %.16q", ErrEntry, k.TEE, k.CA)
	}
	return nil
}

func (e *PutCollateral) check() error {
	if err := e.Key.check(); err != nil {
		return err
	}
	m := e.Meta
	switch {
	case len(e.Bundle) == 0 || len(e.Bundle) > api.MaxCollateral:
		return fmt.Errorf("%w: bundle of %d bytes, limit %d", ErrEntry, len(e.Bundle), api.MaxCollateral)
	case !crlNumber(m.RootCRLNumber) || !crlNumber(m.PCKCRLNumber):
		return fmt.Errorf("%w: CRL number", ErrEntry)
	case m.Oldest() <= 0 || m.LatestIssue < max(m.TCBInfoIssue, m.QEIdentityIssue, m.PCKCRLIssue, m.RootCRLIssue) || m.RootCRLIssue <= 0:
		return fmt.Errorf("%w: issue times", ErrEntry)
	case m.LatestIssue > maxUnix:
		return fmt.Errorf("%w: a time beyond the year 9999", ErrEntry)
	case m.CollateralSHA256 == [32]byte{}:
		return fmt.Errorf("%w: no collateral hash", ErrEntry)
	}
	return nil
}

// maxUnix is 9999-12-31T23:59:59Z, the end of X.509 and RFC 3339 time.
const maxUnix = 253402300799

func crlNumber(b []byte) bool { return len(b) <= 20 && (len(b) == 0 || b[0] != 0) }

func (e *Release) check() error {
	if e.Leaf == [32]byte{} {
		return fmt.Errorf("%w: zero leaf", ErrEntry)
	}
	return e.CollateralKey.check()
}
