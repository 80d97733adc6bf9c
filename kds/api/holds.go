package api

import (
	"fmt"
	"strings"
	"time"
)

// Limits of holds. A hold is the cluster's record of a key version that is still needed, which tells the approvers what
// disabling that version would stop.
const (
	MaxHolderName = MaxName + 64 // bytes; a key's name, plus a suffix that distinguishes the key's holders
	MaxWrapped    = 4 << 10      // bytes of Hold.Wrapped
	MaxHashes     = 2 << 10      // bytes of HoldRequest.Hashes
	MaxHoldBody   = 32 << 10     // JSON body of a HoldRequest
)

// The kinds of holders. A holder is something that needs a key version, and has a hold on it.
const (
	HolderStore   = "store"   // all stores of one app or function host
	HolderDisk    = "disk"    // an encrypted disk
	HolderProgram = "program" // an application; its hold is the current version of one key name
	HolderNamed   = "named"   // the oldest version of a key that a program has asked for by its number
	HolderBackup  = "backup"  // named HOLDER@TIME
	HolderBuild   = "build"   // a build that got keys and records no holds; only the cluster lists this kind

	HolderAsked    = "asked"    // named KEY@ASKER: a build that was refused a key version on some machine; only the cluster lists this kind
	HolderHandover = "handover" // keys that a build has offered for a name, until the approvers sign; only the cluster lists this kind
)

// The cluster cannot list some workloads individually. Holders of the kind HolderBuild with these names stand for them.
const (
	LostHolders  = "lost"   // workloads whose entries may have been lost in a recovery
	OtherHolders = "others" // workloads that did not fit into the list
)

// EarlierBuilds is a holder name like LostHolders and OtherHolders. It stands for workloads that got a key below feature level
// 12, or that were dropped from the policy's list of uses.
const EarlierBuilds = "earlier"

// Holder is something that needs a version of a key.
type Holder struct {
	Kind string `json:"kind"`
	Name string `json:"name"`
}

// ParseHolder reads the form KIND:NAME.
func ParseHolder(text string) (Holder, error) {
	kind, name, _ := strings.Cut(text, ":")
	h := Holder{kind, name}
	if kind == HolderBuild && ValidName(name) {
		return h, nil
	}
	if kind == HolderAsked || kind == HolderHandover {
		return h, Holder{HolderNamed, name}.Check() // check only the name, because Check refuses these kinds
	}
	return h, h.Check()
}

// String returns the form KIND:NAME.
func (h Holder) String() string { return h.Kind + ":" + h.Name }

// Check fails if the name is invalid, or if enclaves may not write holders of this kind.
func (h Holder) Check() error {
	switch h.Kind {
	case HolderStore, HolderDisk, HolderProgram, HolderNamed, HolderBackup:
	default:
		return fmt.Errorf("%w: %.40q is not a kind of holder; use store, disk, program, named or backup", ErrMalformed, h.Kind)
	}
	if !isVisibleASCII(h.Name, MaxHolderName) {
		return fmt.Errorf("%w: the name of a holder is 1 to %d visible ASCII bytes without spaces", ErrMalformed, MaxHolderName)
	}
	return nil
}

// Hold is the version that a holder needs. Its generation selects a root secret, and its counter grows with each key rotation.
// The zero Hold means that there is no such holder.
type Hold struct {
	Generation uint64 `json:"generation"`
	Counter    uint64 `json:"counter"`
	// Wrapped contains keys that were handed over from another constraint. The holder has encrypted them under this version.
	// Only holders of the kind HolderProgram can have wrapped keys.
	Wrapped []byte `json:"wrapped,omitempty"`
	// Kept is true if a program has declared this version for its data. It is false if the key name simply got the version at its
	// first use.
	Kept bool `json:"kept,omitempty"`
}

// Check fails if only one of Generation and Counter is set. It also fails if Wrapped is too long, or if Wrapped or Kept is set without a
// version.
func (h *Hold) Check() error {
	if len(h.Wrapped) > MaxWrapped {
		return fmt.Errorf("%w: wrapped keys of %d bytes, limit %d", ErrTooLarge, len(h.Wrapped), MaxWrapped)
	}
	partialVersion := (h.Generation == 0) != (h.Counter == 0)
	needsVersion := len(h.Wrapped) > 0 || h.Kept
	if partialVersion || (needsVersion && h.Counter == 0) {
		return fmt.Errorf("%w: a hold needs both a generation and a key version, or neither", ErrMalformed)
	}
	return nil
}

// HoldRequest reads or writes one hold; POST /v1/holds. It needs evidence that satisfies the constraint. Repeating a request changes
// nothing. An inline constraint has holders of the kind HolderProgram only, because none of its keys is ever retired.
type HoldRequest struct {
	Constraint string `json:"constraint"`
	Holder     Holder `json:"holder"`
	Set        *Hold  `json:"set,omitempty"` // absent: only read; zero: remove the holder
	If         *Hold  `json:"if,omitempty"`  // if present, Set is applied only while the current hold equals this value

	// Hashes are the hashes of wrapped keys that are offered to a policy. The cluster stores the hashes that the approvers
	// signed, and builds cannot change them. So later builds can detect that the wrapped keys have been replaced.
	Hashes string `json:"hashes,omitempty" since:"13,hint"`
	// List asks for the holders of Holder's kind whose names begin with Holder's name. The list starts after the name in After.
	List  bool   `json:"list,omitempty" since:"13"`
	After string `json:"after,omitempty" since:"13"`

	// The cluster ignores the remaining fields below feature level 17.

	// Revision is the revision of the hold that the caller has read. Set is applied only if the hold is still at that revision, so
	// a delayed copy of the request cannot undo a later write.
	Revision *HoldRevision `json:"revision,omitempty" since:"15,hint"`
	// Repeats is true if Set restores a hold that a recovery has lost. Such a write does not confirm the hold. Nor does it count
	// as a move, which is a deliberate change of the version.
	Repeats bool `json:"repeats,omitempty" since:"15,hint"`
	// KeyCheck is the check value of a key that the caller stores itself. It is published with Set, so that workloads which
	// would derive another key for the name can refuse. A move to another version clears it.
	KeyCheck string `json:"key_check,omitempty" since:"15,hint"`
	// Report tells the approvers that the caller's data needs a version that the caller cannot get. If Dispute is true, the hold
	// is also marked as disputed.
	Report  *Wanted `json:"report,omitempty" since:"15,hint"`
	Dispute bool    `json:"dispute,omitempty" since:"15,hint"`

	// Key asks for the key of the holder's name in the same reply.
	Key *HeldKey `json:"key,omitempty" since:"21,hint"`
}

// Check verifies the request's size and form. Call it before using the request.
func (r *HoldRequest) Check() error {
	if err := checkConstraintField(r.Constraint); err != nil {
		return err
	}
	if r.If != nil && r.Set == nil {
		return fmt.Errorf("%w: the field if requires set", ErrMalformed)
	}
	listsAndWrites := r.List && r.Set != nil
	if listsAndWrites || len(r.After) > MaxHolderName || len(r.Hashes) > MaxHashes {
		return fmt.Errorf("%w: list cannot be combined with a change; after is limited to %d bytes, and hashes to %d", ErrMalformed, MaxHolderName, MaxHashes)
	}
	if len(r.KeyCheck) > MaxKeyCheck || !r.validReport() {
		return fmt.Errorf("%w: key_check has up to %d bytes, and a report needs a program, a reason and a key version", ErrMalformed, MaxKeyCheck)
	}
	for _, h := range []*Hold{r.Set, r.If} {
		if h == nil {
			continue
		}
		if err := h.Check(); err != nil {
			return err
		}
		if len(h.Wrapped) > 0 && r.Holder.Kind != HolderProgram {
			return fmt.Errorf("%w: only a program has wrapped keys", ErrMalformed)
		}
	}
	if r.Key != nil {
		if err := r.Key.check(r); err != nil {
			return err
		}
	}
	return r.Holder.Check()
}

// validReport reports whether Report is absent, or is a valid report about the key of a program.
func (r *HoldRequest) validReport() bool {
	if r.Report == nil {
		return true
	}
	return r.Report.Check() == nil && r.Holder.Kind == HolderProgram && ValidName(r.Holder.Name)
}

// Outcomes of a HoldRequest. The hold can have changed only if the outcome is HoldDone.
const (
	HoldDone        = "done"
	HoldConflict    = "conflict"    // the current hold differs from HoldRequest.If, or has another revision
	HoldRetired     = "retired"     // the version of Set is retired
	HoldNoVersion   = "no_version"  // the version of Set does not exist yet
	HoldFull        = "full"        // the cluster has no capacity for the hold
	HoldUnconfirmed = "unconfirmed" // the cluster cannot compare the hold with HoldRequest.If; see HoldReply.Unconfirmed

	// HoldOffered means that keys were offered for the name, and wait for the policy's approvers. They may be the keys in Set.
	HoldOffered = "handover_waits_for_signatures"
)

// HoldReply contains the holder's hold after a request. It reflects all writes that finished before the request.
type HoldReply struct {
	ClusterID ID           `json:"cluster_id"`
	Epoch     uint64       `json:"epoch"`
	Live      LiveVersions `json:"live"`
	Outcome   string       `json:"outcome"`
	Hold      Hold         `json:"hold"`
	// Unconfirmed means that a recovery has lost entries, so a program may have had another version. It is cleared when the
	// operators or approvers confirm the rollback registers of the constraint or policy. An unconditional write, which has no
	// HoldRequest.If, clears it too.
	Unconfirmed bool `json:"unconfirmed,omitempty"`

	// MovedFrom is the program's previous counter, if approvers have changed the counter. It is cleared when the program next writes its
	// hold.
	MovedFrom uint64 `json:"moved_from,omitempty" since:"13"`
	// First is the counter that an app's key name gets if it has no hold yet. It is the newest counter, unless older data may exist that the
	// cluster has no record of.
	First uint64 `json:"first,omitempty" since:"13"`
	// Unrecorded is set if a program has no hold, but may have data: from a build that records no holds, or under a later root than the first.
	Unrecorded bool `json:"unrecorded,omitempty" since:"16"`
	// Handed contains the keys that a program's name had under another constraint, and that were handed over to this policy.
	// Counter 1 refers to these keys. The field stays set after a move to a later counter.
	Handed  *HandedKeys    `json:"handed,omitempty" since:"13"`
	Offered *HandedKeys    `json:"offered,omitempty" since:"13"` // for a program: keys that wait for the approvers
	Listed  []PolicyHolder `json:"listed,omitempty" since:"13"`  // the reply to List, sorted by name; ask for the next page until it is empty

	Stamp HoldStamp `json:"stamp,omitzero" since:"15"`
	Loss  Loss      `json:"loss,omitzero" since:"15"` // set if a program has no hold, and a recovery may have lost it

	Changes Changes `json:"changes,omitzero" since:"15"`  // set only in the reply to a poll; see PollHolder
	Members string  `json:"members,omitempty" since:"15"` // the API addresses of the members, separated by spaces

	Key *KeyReply `json:"key,omitempty" since:"21"` // see HeldKey
}

// HandedKeys are the keys that a name had under another constraint.
type HandedKeys struct {
	Hold   Hold   `json:"hold"`
	Hashes string `json:"hashes,omitempty"` // see HoldRequest
}

// LiveVersions describes the key versions that the cluster releases for a constraint or policy. A version is live if its
// generation is between 1 and Generation, and its counter is above Retired and at most Counter.
type LiveVersions struct {
	Generation uint64 `json:"generation"` // the newest
	Counter    uint64 `json:"counter"`    // the newest
	Retired    uint64 `json:"retired"`
	Disabled   uint64 `json:"disabled,omitempty" since:"13"` // this counter and all earlier counters are disabled
}

// VersionsRequest asks for the versions of a constraint's keys; POST /v1/keys/versions. It needs no evidence.
type VersionsRequest struct {
	Constraint string `json:"constraint"`
	Name       string `json:"name,omitempty"`   // a key's name; the reply then includes the version that programs get
	Retire     uint64 `json:"retire,omitempty"` // a counter; the reply then includes the effect of retiring it
}

// Check verifies the request's size and form. Call it before using the request.
func (r *VersionsRequest) Check() error {
	if r.Name == "" {
		return checkConstraintField(r.Constraint)
	}
	return checkKeyFields(r.Constraint, r.Name, "")
}

// VersionsReply is the reply to a VersionsRequest. It reflects all writes that finished before the request.
type VersionsReply struct {
	ClusterID ID           `json:"cluster_id"`
	Epoch     uint64       `json:"epoch"`
	Live      LiveVersions `json:"live"`
	Holds     bool         `json:"holds"` // always true; earlier clients ignore the fields below without it

	Pinned      Version     `json:"pinned,omitzero"`       // the version that programs get for Name; absent if no program has asked for that key
	HandedOver  bool        `json:"handed_over,omitempty"` // programs get the key that Name had under another constraint
	Unconfirmed bool        `json:"unconfirmed,omitempty"` // see HoldReply
	Retirement  *Retirement `json:"retirement,omitempty"`
	First       uint64      `json:"first,omitempty" since:"13"`      // see HoldReply
	Loss        Loss        `json:"loss,omitzero" since:"15"`        // see HoldReply
	Unrecorded  bool        `json:"unrecorded,omitempty" since:"16"` // see HoldReply

	Members string `json:"members,omitempty" since:"15"` // the API addresses of the members, separated by spaces
}

// Retirement describes the effect of retiring a counter. It is public, so it names only backups. Usage names all holders.
type Retirement struct {
	Holders     uint64   `json:"holders"`      // number of holders, other than backups, that need the keys
	Backups     []string `json:"backups"`      // backups that would become unreadable
	MoreBackups uint64   `json:"more_backups"` // number of such backups that are not listed
}

// PolicyHolder is a holder with the version that it needs.
type PolicyHolder struct {
	Kind       string `json:"kind"`
	Name       string `json:"name"`
	Generation uint64 `json:"generation,omitempty"` // absent for a build
	Counter    uint64 `json:"counter"`
	Build      *Build `json:"build,omitempty"` // the build that got the keys, was refused them, or offered them

	Time       time.Time `json:"time,omitzero" since:"13"`     // of the last refusal, or of the offer
	Platform   ID        `json:"platform,omitzero" since:"13"` // the machine of Build
	HandedOver bool      `json:"handed_over,omitempty" since:"13"`
	Signed     bool      `json:"signed,omitempty" since:"13"`     // approvers have signed the handover
	Offer      *Offer    `json:"offer,omitempty" since:"13"`      // only for the kind HolderHandover
	MovedFrom  uint64    `json:"moved_from,omitempty" since:"13"` // see HoldReply

	Stamp  HoldStamp `json:"stamp,omitzero" since:"15"`   // only in HoldReply.Listed
	Wanted *Wanted   `json:"wanted,omitempty" since:"15"` // for the kind HolderAsked; absent if the version is disabled
}

// Offer describes keys that a build offers. Approvers sign these fields.
type Offer struct {
	ID       ID     `json:"id"`
	Code     string `json:"code"`               // the measurements that identify the build, in hex
	Replaces bool   `json:"replaces,omitempty"` // programs of the policy have had another key of this name
}
