package api

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/claviger/claviger/internal/revision"
	"github.com/claviger/claviger/internal/strictjson"
)

// KnownRevision returns the highest API revision that this build understands. See the package documentation.
//
//	1  the first release, which sends no revision
//	2  the headers, and the codes CodeNodeOutdated and CodeClientOutdated
//	3  AttestRequest.TokenAlg
//	4  operators that have changed, in Cluster.PolicySigned
//	5  registers
//	6  AdminRequest.Recipients
//	7  the measurements of AMD and Azure machines, in Member and Build
//	8  Cluster.NextEvaluations
//	9  CodeQuota, the quotas for releases in Cluster, lists of accepted states, and
//	   whether a register holds a state
//	10 lists of up to MaxLongList accepted states, and Cluster.Node
//	11 holds, Usage.Holders, rescheduled and waiting nodes in Cluster, AdminRequest.Then,
//	   Cluster.Firmware, NextEvaluation.Product, and FirmwareList
//	12 stored secrets, certificates, CodeNoSecret, CodeUnconfirmed, and the list of bindings
//	13 disabled versions, CodeDisabled, KeyRequest.Held, offers of keys, lists of holds, and Policy.Roots
//	14 Cluster.AWS, and the measurements of AWS's instances and enclaves
//	15 exact key requests, the revision and root of a hold, and reports of refused key records
//	   (also HoldReply.Changes, and the members in HoldReply and VersionsReply)
//	16 audit trails, refusals, Build.ConfigID, and HoldReply.Unrecorded
//	17 the members of a team, and the limit and number of its policies
//	18 SecretInfo.Index and Usage.Forgotten
//	19 Cluster.LeaveOnStop
//	20 closed policies, CodeClosed, the statement "reopen", Cluster.Losses, and SecretInfo.Epoch
//	21 the lists of repairs, excused keys, the report of exceptions, AuditRequest.Since, and HoldRequest.Key
//	   (also the nonce of a public key)
func KnownRevision() uint64 { return 21 }

// The two sides name their revisions in these headers, in decimal digits. A missing header means 1.
const (
	RevisionHeader = revision.Header  // the sender's revision
	NeedsHeader    = "Claviger-Needs" // the lowest revision that understands the request
)

// ParseRevision parses the values of RevisionHeader or NeedsHeader.
func ParseRevision(values []string) (uint64, error) {
	n, err := revision.Parse(values)
	if err != nil {
		return 0, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	return n, nil
}

// MarshalFor encodes a message in JSON for a reader that has the given API revision. It leaves out later fields, at any depth. If
// that would change the meaning, the error is a *Problem with CodeClientOutdated.
func MarshalFor(v any, reader uint64) ([]byte, error) {
	known, err := revision.For(v, reader)
	if err != nil {
		return nil, NewProblem(CodeClientOutdated, fmt.Sprintf("update the client: %v", err))
	}
	return json.Marshal(known)
}

// DecodeOpen is like DecodeJSON, but ignores keys that v does not know. Use it for messages that may be of a later revision, such
// as replies.
func DecodeOpen(raw []byte, limit int, v any) error {
	return decodeJSON(raw, limit, v, strictjson.DecodeOpen)
}

type readerKey struct{}

// WithReader returns a context that carries the revision of a request's client.
func WithReader(ctx context.Context, revision uint64) context.Context {
	return context.WithValue(ctx, readerKey{}, revision)
}

// Reader returns the API revision of the request's client, as WithReader has set it, or else KnownRevision. Code that signs a reply
// must use only the fields of this revision, because a field cannot be left out after signing.
func Reader(ctx context.Context) uint64 {
	if r, ok := ctx.Value(readerKey{}).(uint64); ok {
		return r
	}
	return KnownRevision()
}
