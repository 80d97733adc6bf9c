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

// MaxEntry is the size of the largest entry in bytes. It has room for 64 KiB of collateral, manifest or statement, the operators'
// signatures and some fields.
const MaxEntry = 96 << 10

// Lengths of Admit.Measurement in bytes.
const (
	lenMRENCLAVE = 32
	lenMRTD      = 48
	lenTD        = lenMRTD + 4*48 // with RTMR0 to RTMR3
	lenSNP       = 48 + 32        // MEASUREMENT and HOST_DATA
	lenAzure     = 48 + 6*32      // the hardware's measurement, and PCRs 4, 7, 8, 9, 11 and 12
	lenNitroTPM  = 6 * 48         // PCRs 2, 4, 8, 9, 11 and 12
	lenNitro     = 3 * 48         // PCRs 0, 1 and 2; only in a Use, because an enclave of AWS is never a member
)

// MeasurementAt returns the part of a member's measurement that an Admit entry records at a feature level. Pass the full
// measurement. Below LevelRTMRs, a TDX measurement is cut to its MRTD.
func MeasurementAt(level uint64, measurement []byte) []byte {
	if level < LevelRTMRs && len(measurement) == lenTD {
		return measurement[:lenMRTD]
	}
	return measurement
}

// Errors of decoding an entry. Each of them halts the machine.
var (
	ErrEntry = errors.New("state: malformed entry")
	ErrKind  = errors.New("state: unknown kind of entry")
)

// Entry is one replicated change. Its implementations are in this package.
type Entry interface {
	kindNumber() uint64
	requiredLevel() uint64  // the lowest feature level that supports the entry; builds below it cannot read the entry
	checkWellFormed() error // needs no state; in Apply, a failure halts the machine
}

// Genesis bootstraps a cluster. It is the first entry, and there is only one.
type Genesis struct {
	_           struct{} `cbor:",toarray"`
	Level       uint64
	Manifest    []byte // canonical, see api.Manifest
	IdentityKey []byte // ed25519 public key of the cluster
	Epoch       uint64 // 1 at genesis
	Generation  uint64 // of the first root, 1 at genesis
	RecoveryKey []byte // public key that roots are wrapped to, see kds.WrapSecrets; empty where there is no recovery
}

// Admit gives a slot to one boot (one start of a node). A new admission to a slot permanently supersedes the older boot.
// The slot's current boot may be admitted a second time. Such a repeated admission does not change the state, and only proves
// that the leader has checked the boot against the current policy and collateral.
//
// An Admit is rejected if the epoch, the node policy or the collateral has changed since the leader checked the boot.
// The admitted node gets the root secrets, so a revocation that was committed in between must take effect.
type Admit struct {
	_                 struct{} `cbor:",toarray"`
	Epoch             uint64
	NodePolicy        uint64        // version of the node policy that the node's evidence was checked against
	CollateralKey     CollateralKey // the collateral that the evidence was verified with
	CollateralVersion uint64
	Slot              string   // see api.ValidSlot
	Incarnation       uint64   // counts the boots of the slot, from 1; a second admission of the same boot keeps its number
	ServerID          [32]byte // SHA-256 of the boot key
	PlatformID        [32]byte // attest.Platform.ID; a platform has at most one slot, until a ticket or a Move reassigns the slot
	RaftAddr          string
	APIAddr           string
	Level             uint64 // highest feature level of the boot's build
	TEE               string // the name that package attest uses; see CollateralTEE for the key of its collateral
	// Measurement is MRENCLAVE (32 bytes) or MRTD (48 bytes). From LevelRTMRs on, RTMR0 to RTMR3 follow MRTD (240 bytes
	// in all). For SEV-SNP, Azure and EC2 instances, see lenSNP, lenAzure and lenNitroTPM.
	Measurement []byte
	TCBStatus   string // the name that Intel uses
}

// CollateralKey identifies the kind of platform that a set of collateral applies to.
type CollateralKey struct {
	_     struct{} `cbor:",toarray"`
	TEE   string   // "sgx", "tdx", from LevelMakers on "snp", and from LevelAWS on "nitro"
	FMSPC [6]byte  // zero for "snp" and "nitro"
	CA    string   // the PCK CA of the revocation list, "platform" or "processor"; for "snp", AMD's product name; empty for "nitro"
}

// CollateralTEE returns the TEE name under which the collateral for a TEE is stored. A VM on Azure uses the collateral of its
// Intel or AMD machine. Instances and enclaves of AWS share one set.
func CollateralTEE(tee string) string {
	if tee == teeNitroTPM {
		return teeNitro
	}
	return strings.TrimPrefix(tee, "azure-")
}

func (k CollateralKey) requiredLevel() uint64 { return requiredLevelOfTEE(k.TEE) }

// CollateralMeta holds the values that decide which of two sets of collateral is newer. They all come from signed parts of a
// bundle that the proposer has verified.
type CollateralMeta struct {
	_                struct{} `cbor:",toarray"`
	TCBEvaluation    uint64
	QEEvaluation     uint64
	TCBInfoIssue     int64    // Unix seconds
	QEIdentityIssue  int64    // Unix seconds
	RootCRLNumber    []byte   // big endian without leading zeros, at most 20 bytes (RFC 5280)
	PCKCRLNumber     []byte   // likewise
	PCKCRLIssue      int64    // Unix seconds
	RootCRLIssue     int64    // Unix seconds; this list is issued rarely, so Oldest ignores it
	LatestIssue      int64    // Unix seconds: the latest signed time in the set; the cluster's time floor rises to it
	CollateralSHA256 [32]byte // attest.CollateralClaims.Hash
}

// PutCollateral replaces the collateral of a CollateralKey with a newer set.
type PutCollateral struct {
	_      struct{} `cbor:",toarray"`
	Epoch  uint64
	Key    CollateralKey
	Meta   CollateralMeta
	Bundle []byte // attest.Collateral.Marshal, at most api.MaxCollateral bytes
}

// Release records one release of a key. It is rejected if the epoch, the node policy or the collateral has changed since the node
// checked the request. So a revocation that was committed in between takes effect. The leaf is a commitment, which reveals
// nothing without the receipt.
type Release struct {
	_                 struct{} `cbor:",toarray"`
	Epoch             uint64
	Generation        uint64 // of the root the key comes from
	NodePolicy        uint64
	CollateralKey     CollateralKey
	CollateralVersion uint64
	Leaf              [32]byte // api.Commitment
}

// RaiseLevel raises the feature level by one. All builds first run the same checks on this entry. If the checks pass, a build that
// does not know the new level halts.
type RaiseLevel struct {
	_     struct{} `cbor:",toarray"`
	Epoch uint64
	Level uint64 // the current level plus 1
}

// Operate carries out a statement of the operators: see api.AdminStatement. Every node verifies their signatures in Apply.
type Operate struct {
	_         struct{} `cbor:",toarray"`
	Statement []byte   // canonical, at most api.MaxAdmin bytes
	Approvals []api.Approval
}

// Recover begins the log of a new epoch, in place of Genesis. The RecoverPart entries after it carry a snapshot of an older epoch
// of the same cluster.
type Recover struct {
	_           struct{} `cbor:",toarray"`
	Level       uint64   // of the new epoch
	Manifest    []byte   // canonical, see api.Manifest
	IdentityKey []byte
	Statement   []byte // canonical api.RecoveryStatement
	Approvals   []api.Approval
	Size        uint64   // of the snapshot in bytes, at most maxStateSize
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

func (*Genesis) kindNumber() uint64       { return kindGenesis }
func (*Admit) kindNumber() uint64         { return kindAdmit }
func (*PutCollateral) kindNumber() uint64 { return kindPutCollateral }
func (*Release) kindNumber() uint64       { return kindRelease }
func (*RaiseLevel) kindNumber() uint64    { return kindRaiseLevel }
func (*Operate) kindNumber() uint64       { return kindOperate }
func (*Recover) kindNumber() uint64       { return kindRecover }
func (*RecoverPart) kindNumber() uint64   { return kindRecoverPart }

func (e *Genesis) requiredLevel() uint64       { return e.Level }
func (e *PutCollateral) requiredLevel() uint64 { return e.Key.requiredLevel() }
func (e *Release) requiredLevel() uint64       { return e.CollateralKey.requiredLevel() }
func (*RaiseLevel) requiredLevel() uint64      { return levelOperators } // raiseLevel checks the new level
func (*Operate) requiredLevel() uint64         { return levelOperators }
func (e *Recover) requiredLevel() uint64       { return max(levelOperators, e.Level) }
func (*RecoverPart) requiredLevel() uint64     { return levelOperators }

func (e *Admit) requiredLevel() uint64 {
	teeLevel := requiredLevelOfTEE(e.TEE)
	if teeLevel == levelFirst && len(e.Measurement) == lenTD { // a TDX measurement that includes the RTMRs
		return LevelRTMRs
	}
	return teeLevel
}

func requiredLevelOfTEE(tee string) uint64 {
	switch tee {
	case "sgx", "tdx":
		return levelFirst
	case teeNitro, teeNitroTPM:
		return LevelAWS
	}
	return LevelMakers
}

// envelope is the form of an entry in the log.
type envelope struct {
	_    struct{} `cbor:",toarray"`
	Kind uint64
	Body encodedBody
}

// encodedBody is like cbor.RawMessage, but refers to the decoder's input instead of copying it.
type encodedBody []byte

func (b encodedBody) MarshalCBOR() ([]byte, error) { return cbor.RawMessage(b).MarshalCBOR() }

func (b *encodedBody) UnmarshalCBOR(raw []byte) error {
	*b = raw
	return nil
}

// Encode returns the canonical bytes of an entry. It returns ErrEntry for a malformed entry, and ErrKind for a level that this
// build does not know.
func Encode(e Entry) ([]byte, error) {
	if err := e.checkWellFormed(); err != nil {
		return nil, err
	}
	raise, isRaise := e.(*RaiseLevel)
	if e.requiredLevel() > highestLevel || (isRaise && raise.Level > highestLevel) {
		return nil, fmt.Errorf("%w: it needs a feature level above %d, which is this build's", ErrKind, highestLevel)
	}
	body, err := api.MarshalCanonical(e)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrEntry, err)
	}
	raw, err := api.MarshalCanonical(envelope{Kind: e.kindNumber(), Body: body})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrEntry, err)
	}
	if len(raw) > MaxEntry {
		return nil, fmt.Errorf("%w: %d bytes, the limit is %d", ErrEntry, len(raw), MaxEntry)
	}
	return raw, nil
}

// Decode reads one entry. It returns ErrKind for an entry of a later build, and ErrEntry for bytes that Encode does not write.
func Decode(raw []byte) (Entry, error) { return decodeAtLevel(raw, highestLevel) }

// decodeAtLevel is Decode for a build whose highest feature level is knownLevel.
func decodeAtLevel(raw []byte, knownLevel uint64) (Entry, error) {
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
	if e.requiredLevel() > knownLevel {
		return nil, fmt.Errorf("%w: feature level %d, this build knows %d", ErrKind, e.requiredLevel(), knownLevel)
	}
	if err := e.checkWellFormed(); err != nil {
		return nil, err
	}
	return e, nil
}

func (e *Genesis) checkWellFormed() error {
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

// measurementLengths lists the valid lengths of a measurement for each TEE, in bytes.
var measurementLengths = map[string][]int{
	"sgx":       {lenMRENCLAVE},
	"tdx":       {lenMRTD, lenTD},
	"snp":       {lenSNP},
	"azure-snp": {lenAzure},
	"azure-tdx": {lenAzure},
	teeNitroTPM: {lenNitroTPM},
	teeNitro:    {lenNitro},
}

// maxTCBStatus is the maximum length of Admit.TCBStatus in bytes.
const maxTCBStatus = 64

func (e *Admit) checkWellFormed() error {
	switch {
	case !api.ValidSlot(e.Slot):
		return fmt.Errorf("%w: slot %.40q", ErrEntry, e.Slot)
	case e.Incarnation == 0 || e.ServerID == [32]byte{} || e.PlatformID == [32]byte{}:
		return fmt.Errorf("%w: zero incarnation, server id or platform id", ErrEntry)
	case !api.ValidAddress(e.RaftAddr) || !api.ValidAddress(e.APIAddr):
		return fmt.Errorf("%w: an address is 1 to %d visible ASCII bytes", ErrEntry, api.MaxAddress)
	case CollateralTEE(e.TEE) != e.CollateralKey.TEE || !slices.Contains(measurementLengths[e.TEE], len(e.Measurement)):
		return fmt.Errorf("%w: a measurement of %d bytes for TEE %.16q", ErrEntry, len(e.Measurement), e.TEE)
	case e.TEE == teeNitro:
		return fmt.Errorf("%w: a Nitro Enclave cannot be a member", ErrEntry)
	case e.Level == 0 || len(e.TCBStatus) > maxTCBStatus || !api.ValidName(e.TCBStatus):
		return fmt.Errorf("%w: feature level or TCB status", ErrEntry)
	}
	return e.CollateralKey.checkWellFormed()
}

func (e *RaiseLevel) checkWellFormed() error {
	if e.Epoch == 0 || e.Level < levelOperators { // levelOperators is 2, the first level that can be raised to
		return fmt.Errorf("%w: the epoch must be at least 1, and the feature level at least 2", ErrEntry)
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

func (e *Operate) checkWellFormed() error {
	if len(e.Statement) == 0 || len(e.Statement) > api.MaxAdmin {
		return fmt.Errorf("%w: statement of %d bytes, limit %d", ErrEntry, len(e.Statement), api.MaxAdmin)
	}
	return checkApprovals(e.Approvals)
}

func (e *Recover) checkWellFormed() error {
	limit := maxStateSizeAt(e.Level)
	switch {
	case e.Level < levelOperators:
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

func (e *RecoverPart) checkWellFormed() error {
	if len(e.Data) == 0 || len(e.Data) > MaxPart {
		return fmt.Errorf("%w: a part of %d bytes, want 1 to %d", ErrEntry, len(e.Data), MaxPart)
	}
	return nil
}

// Oldest returns the earliest issue time among the parts that Intel issues daily, in Unix seconds. Intel signs each part
// separately, so a host can combine today's TCB info with an old revocation list. A set is therefore as old as its oldest part.
func (m CollateralMeta) Oldest() int64 {
	return min(m.TCBInfoIssue, m.QEIdentityIssue, m.PCKCRLIssue)
}

func (k CollateralKey) checkWellFormed() error {
	isIntel := (k.TEE == "sgx" || k.TEE == "tdx") && (k.CA == "platform" || k.CA == "processor")
	isAMD := k.TEE == "snp" && k.FMSPC == [6]byte{} && slices.Contains([]string{"Milan", "Genoa", "Turin"}, k.CA)
	isAWS := k == CollateralKey{TEE: teeNitro}
	if !isIntel && !isAMD && !isAWS {
		return fmt.Errorf("%w: collateral for TEE %.16q, CA %.16q", ErrEntry, k.TEE, k.CA)
	}
	return nil
}

func (e *PutCollateral) checkWellFormed() error {
	if err := e.Key.checkWellFormed(); err != nil {
		return err
	}
	m := e.Meta
	latestPart := max(m.TCBInfoIssue, m.QEIdentityIssue, m.PCKCRLIssue, m.RootCRLIssue)
	switch {
	case len(e.Bundle) == 0 || len(e.Bundle) > api.MaxCollateral:
		return fmt.Errorf("%w: bundle of %d bytes, limit %d", ErrEntry, len(e.Bundle), api.MaxCollateral)
	case !validCRLNumber(m.RootCRLNumber) || !validCRLNumber(m.PCKCRLNumber):
		return fmt.Errorf("%w: CRL number", ErrEntry)
	case m.Oldest() <= 0 || m.RootCRLIssue <= 0 || m.LatestIssue < latestPart:
		return fmt.Errorf("%w: issue times", ErrEntry)
	case m.LatestIssue > maxUnix:
		return fmt.Errorf("%w: a time beyond the year 9999", ErrEntry)
	case m.CollateralSHA256 == [32]byte{}:
		return fmt.Errorf("%w: no collateral hash", ErrEntry)
	}
	return nil
}

// maxUnix is 9999-12-31T23:59:59Z, the latest time that X.509 and RFC 3339 can express.
const maxUnix = 253402300799

// validCRLNumber accepts a big-endian number of at most 20 bytes (RFC 5280) without leading zeros.
func validCRLNumber(b []byte) bool { return len(b) <= 20 && (len(b) == 0 || b[0] != 0) }

func (e *Release) checkWellFormed() error {
	if e.Leaf == [32]byte{} {
		return fmt.Errorf("%w: zero leaf", ErrEntry)
	}
	return e.CollateralKey.checkWellFormed()
}
