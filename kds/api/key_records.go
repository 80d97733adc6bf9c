package api

import (
	"cmp"
	"fmt"
)

// MaxKeyCheck is the longest key check value of a hold, in bytes.
const MaxKeyCheck = 24

// HoldRevision is the position of the log entry that last changed a hold, which is the cluster's record of a needed key version.
// It is zero if there is no hold, or if the hold has not changed since feature level 17.
type HoldRevision struct {
	Epoch uint64 `json:"epoch,omitempty" since:"15,hint"`
	Index uint64 `json:"index,omitempty" since:"15,hint"`
}

// Before reports whether r is earlier than other.
func (r HoldRevision) Before(other HoldRevision) bool {
	return cmp.Or(cmp.Compare(r.Epoch, other.Epoch), cmp.Compare(r.Index, other.Index)) < 0
}

// HoldStamp says when and how a hold got its version. A workload compares it with its key record, in which it has stored
// the version that its data uses. That lets it distinguish a deliberate change from a rollback of the cluster.
type HoldStamp struct {
	Revision HoldRevision `json:"revision,omitzero" since:"15"`
	Moved    bool         `json:"moved,omitempty" since:"15"`     // a workload or the approvers chose the version; false for a first use or a restored hold
	Disputed bool         `json:"disputed,omitempty" since:"15"`  // restored data needs another version; cleared when a version is next chosen deliberately
	KeyCheck string       `json:"key_check,omitempty" since:"15"` // see HoldRequest
}

// Reasons why a workload did not get the key that its data needs.
const (
	WantedMissing  = "missing"  // the cluster does not have the version
	WantedRoot     = "root"     // the counter now uses another root
	WantedConflict = "conflict" // the data, its key record and the name's hold do not agree on a version
)

// Wanted is a key version that a workload needs and was refused.
type Wanted struct {
	Reason     string `json:"reason,omitempty" since:"15,hint"`
	Generation uint64 `json:"generation,omitempty" since:"15,hint"`
	Counter    uint64 `json:"counter,omitempty" since:"15,hint"`
	Root       ID     `json:"root,omitzero" since:"15,hint"` // absent if the workload does not know it
}

// Check fails if the reason is unknown or the counter is missing.
func (w *Wanted) Check() error {
	knownReason := w.Reason == WantedMissing || w.Reason == WantedRoot || w.Reason == WantedConflict
	if w.Counter == 0 || !knownReason {
		return fmt.Errorf("%w: a report needs a key version, and the reason missing, root or conflict", ErrMalformed)
	}
	return nil
}

// Loss describes the recoveries that may have lost the hold of a key name. If the name was first used in the lost log entries,
// its key came from a root generation in the range [From, To].
type Loss struct {
	From uint64 `json:"from,omitempty" since:"15"`
	To   uint64 `json:"to,omitempty" since:"15"`
	// First replaces HoldReply.First for a name that is known to be new.
	First uint64 `json:"first,omitempty" since:"15"`
}
