package api

import (
	"fmt"
	"time"
)

// AuditRequest asks for a page of a policy's audit trail (POST /v1/policies/audit), or for the requests that one node has refused
// under the policy (POST /v1/policies/refusals).
type AuditRequest struct {
	Statement string      `json:"statement"`                  // of the kind "read" or "read-audit", see package govern
	Signature []byte      `json:"signature"`                  // by a current approver
	Policy    ID          `json:"policy,omitzero" since:"16"` // required
	After     AuditCursor `json:"after,omitzero" since:"16"`  // AuditPage.Next, or zero for the start; has no effect on refusals

	// Since, in Unix seconds, lets the node skip the lines before the first one that is at least this new; see AuditPage.Skipped.
	// Later lines may be older again, so leave it out once a page has had lines. A node may skip fewer lines, or none.
	Since int64 `json:"since,omitempty" since:"21,hint"`
}

// Check returns an error if the request is incomplete or exceeds a limit.
func (r *AuditRequest) Check() error {
	if r.Policy.IsZero() {
		return fmt.Errorf("%w: the id of a policy is required", ErrMalformed)
	}
	if r.After != (AuditCursor{}) && r.After.Policy != r.Policy {
		return fmt.Errorf("%w: the cursor belongs to another policy; use a separate cursor for each policy", ErrMalformed)
	}
	return checkSignedStatement(r.Statement, r.Signature)
}

// AuditCursor is a position in an audit trail. Store it as it is. It stays valid on all nodes, and after a recovery.
//
// A recovery that loses lines uses their numbers again, so the cursor also names the last recovery before the position.
type AuditCursor struct {
	Policy ID     `json:"policy"`
	Number uint64 `json:"number"`          // of the last line before the position
	Epoch  uint64 `json:"epoch,omitempty"` // that the recovery began; 0 if there was none
	Root   ID     `json:"root,omitzero"`   // id of the root that the recovery added, which tells two restores of one snapshot apart
}

// AuditPage is a part of a policy's audit trail. Its gaps come before its lines.
type AuditPage struct {
	ClusterID ID          `json:"cluster_id"`
	Gaps      []AuditGap  `json:"gaps,omitempty"`
	Lines     []AuditLine `json:"lines,omitempty"` // with consecutive numbers
	Next      AuditCursor `json:"next"`            // the position after this page
	More      bool        `json:"more"`            // another page follows now, even if this one is empty

	// Skipped counts the lines between Gaps and Lines that the node has left out, because they are older than AuditRequest.Since.
	Skipped uint64 `json:"skipped,omitempty" since:"21"`
}

// AuditLine is one release of a key, a secret or a certificate. Commitment(Opening, Record) is its leaf in the transparency log.
type AuditLine struct {
	Number  uint64 `json:"number"` // counts the policy's lines from 1
	Index   uint64 `json:"index"`  // of the leaf, as in the receipt
	Record  []byte `json:"record"` // see ParseRecord
	Opening ID     `json:"opening"`
}

// The reasons of an AuditGap. Later revisions may add more.
const (
	GapBeforeTrail = "before_trail" // the policy existed before the cluster began to keep audit trails
	GapEvicted     = "evicted"      // the lines were dropped to make space for newer ones
	GapRecovery    = "recovery"     // releases after the state that the cluster was recovered from are missing, if there were any
)

// AuditGap marks a place where releases are missing from an audit trail, or may be.
type AuditGap struct {
	Reason string `json:"reason"`

	// For GapEvicted, the numbers of the first and the last missing line. First is 0 if a recovery has made it unknown.
	First uint64 `json:"first,omitempty"`
	Last  uint64 `json:"last,omitempty"`

	// For GapRecovery, the epoch that it began, and whether the operators accepted a loss of entries.
	Epoch        uint64 `json:"epoch,omitempty"`
	LossAccepted bool   `json:"loss_accepted,omitempty"`
}

// AuditRefusals lists the requests that one node has refused under a policy. The node keeps them only in memory, and the
// transparency log does not prove them.
type AuditRefusals struct {
	ClusterID ID             `json:"cluster_id"`
	Policy    ID             `json:"policy"`
	Slots     []string       `json:"slots,omitempty"` // of all members, each of which has its own list
	Since     time.Time      `json:"since"`           // when the node began to count
	Rows      []AuditRefusal `json:"rows,omitempty"`  // by Number
	Dropped   uint64         `json:"dropped"`         // the sum of the counts of the rows that were dropped to make space
}

// AuditRefusal counts equal requests that a node has refused. The evidence was genuine, but its sender chose the name.
type AuditRefusal struct {
	Number   uint64    `json:"number"`         // identifies the row within its policy, until the node restarts
	Kind     string    `json:"kind"`           // key, secret, certificate, hold (which includes polls), registers or list_secrets
	Name     string    `json:"name,omitempty"` // of a key or secret
	Build    Build     `json:"build"`
	Platform ID        `json:"platform"`
	Status   string    `json:"tcb_status"`
	Code     Code      `json:"code"`
	Clauses  []string  `json:"clauses,omitempty"` // of the policy, which the request did not meet
	Count    uint64    `json:"count"`
	First    time.Time `json:"first"`
	Last     time.Time `json:"last"`
}
