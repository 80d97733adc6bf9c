package api

import (
	"encoding/json"
	"fmt"
	"time"
)

// Limits of requests about policies.
const (
	MaxPolicyStatement = 16 << 10 // bytes of a statement's text
	MaxPolicyBody      = 64 << 10 // JSON body with a statement and its signatures
	maxSignatures      = 16
	maxSSHSignature    = 1 << 10
)

// StatementRequest submits signatures of a statement about a policy; POST /v1/policies. Anybody may send one, because only the
// signatures count.
type StatementRequest struct {
	Statement  string   `json:"statement"`  // text that was signed, see package govern
	Signatures [][]byte `json:"signatures"` // SSH signatures in binary, in any order
	// States is set if the statement makes several rollback registers accept a state. It is the list of these states, whose hash
	// is in the statement; see EncodeStates.
	States []byte `json:"states,omitempty" since:"9"`
}

// Check returns an error if the request is incomplete or exceeds a limit.
func (r *StatementRequest) Check() error {
	switch {
	case r.Statement == "" || len(r.Signatures) == 0:
		return fmt.Errorf("%w: a statement and its signatures are required", ErrMalformed)
	case len(r.Statement) > MaxPolicyStatement:
		return fmt.Errorf("%w: statement of %d bytes, limit %d", ErrTooLarge, len(r.Statement), MaxPolicyStatement)
	case len(r.Signatures) > maxSignatures:
		return fmt.Errorf("%w: %d signatures, limit %d", ErrTooLarge, len(r.Signatures), maxSignatures)
	}
	for _, s := range r.Signatures {
		if len(s) > maxSSHSignature {
			return fmt.Errorf("%w: signature of %d bytes, limit %d", ErrTooLarge, len(s), maxSSHSignature)
		}
	}
	return checkStatesSize(r.States)
}

// checkSignedStatement applies the limits of a StatementRequest to a statement in another request.
func checkSignedStatement(statement string, signatures ...[]byte) error {
	req := StatementRequest{Statement: statement, Signatures: signatures}
	return req.Check()
}

// StatementReply reports the status of a submitted statement.
type StatementReply struct {
	ClusterID ID     `json:"cluster_id"`
	Policy    ID     `json:"policy"`
	Done      bool   `json:"done"`    // the statement has been carried out
	Missing   uint64 `json:"missing"` // number of signatures that the statement still needs

	// Index is the last log entry that the node had applied when it replied. A copy of the state that ends earlier is outdated.
	Index uint64 `json:"index,omitempty" since:"15"`
}

// Policy is the cluster's current state of a policy; GET /v1/policies/{id}, or by its name.
type Policy struct {
	ClusterID ID               `json:"cluster_id"`
	Epoch     uint64           `json:"epoch"`
	ID        ID               `json:"id"`
	Name      string           `json:"name"`
	Last      ID               `json:"last"`     // hash of the last statement that was carried out; the next statement must contain this hash
	Accepted  uint64           `json:"accepted"` // number of statements that were carried out
	Counter   uint64           `json:"counter"`  // counter of the current keys
	Retired   uint64           `json:"retired"`  // this counter and all earlier counters are retired; 0 if nothing is retired
	Steps     []PolicyStep     `json:"steps"`    // oldest first; old steps may be missing. The last document in them is in force
	Open      []PolicyProposal `json:"open"`     // statements that wait for approvals

	Disabled uint64        `json:"disabled,omitempty" since:"13"` // this counter and all earlier counters are disabled
	Roots    []CounterRoot `json:"roots,omitempty" since:"13"`    // the last entry may be for the next counter, which does not exist yet
}

// CounterRoot says which root secret derives a policy's keys. All counters that are at least From use the root of the given
// Generation, or a newer one.
type CounterRoot struct {
	From       uint64 `json:"from"`
	Generation uint64 `json:"generation"`
}

// RootOf returns the oldest root generation that the keys of a counter come from.
func (p *Policy) RootOf(counter uint64) (generation uint64) {
	generation = FirstGeneration
	for _, r := range p.Roots {
		if r.From <= counter {
			generation = r.Generation
		}
	}
	return generation
}

// PolicyStep is a statement that was carried out.
type PolicyStep struct {
	Number     uint64    `json:"number"`
	Time       time.Time `json:"time"`
	Statement  string    `json:"statement"`
	Signatures [][]byte  `json:"signatures"`
}

// PolicyProposal is a statement that too few approvers have signed.
type PolicyProposal struct {
	Statement  string   `json:"statement"`
	Signatures [][]byte `json:"signatures"`
	Rejected   [][]byte `json:"rejected"` // SSH keys of the approvers who rejected it
}

// UsageRequest asks which builds use a policy, and which would lose or gain access under another document; POST
// /v1/policies/usage. Only the policy's approvers may ask.
type UsageRequest struct {
	Statement string          `json:"statement"`       // a statement of the kind "read", see package govern
	Signature []byte          `json:"signature"`       // by an approver
	Policy    ID              `json:"policy,omitzero"` // selects the policy if the statement is about a team
	Document  json.RawMessage `json:"document,omitempty"`
}

// Check returns an error if the request is incomplete or exceeds a limit.
func (r *UsageRequest) Check() error {
	if len(r.Document) > MaxPolicyStatement {
		return fmt.Errorf("%w: document of %d bytes, limit %d", ErrTooLarge, len(r.Document), MaxPolicyStatement)
	}
	return checkSignedStatement(r.Statement, r.Signature)
}

// Usage lists the builds that use a policy, and its holders: the programs, stores, disks and backups that still need a key version.
type Usage struct {
	ClusterID ID              `json:"cluster_id"`
	Policy    ID              `json:"policy"`
	Uses      []PolicyUse     `json:"uses"`     // from the whole cluster, newest last
	Evidence  []PolicyWitness `json:"evidence"` // seen by this node since its start; changed verdicts first, and then the newest
	More      uint64          `json:"more"`     // number of kinds of evidence that are not listed

	Holders     []PolicyHolder `json:"holders,omitempty" since:"11"`      // refused requests and offers first, then by counter, and retired ones last
	MoreHolders uint64         `json:"more_holders,omitempty" since:"11"` // number of holders that are not listed

	// Forgotten means that the node has dropped evidence from its table since its start, so Evidence may be incomplete.
	Forgotten bool `json:"forgotten,omitempty" since:"18"`
}

// PolicyUse records that a build got keys of a counter.
type PolicyUse struct {
	Day     string `json:"day"`     // day of the last use, such as 2027-01-15
	Counter uint64 `json:"counter"` // 0: secrets or certificates, which have no counter
	Build
}

// Build identifies code by the measurements in its evidence.
type Build struct {
	TEE         string   `json:"tee"`         // sgx, tdx, snp, azure-snp, azure-tdx, nitro-tpm or nitro
	Measurement string   `json:"measurement"` // MRENCLAVE, MRTD, MEASUREMENT of SEV-SNP, PCR4 of nitro-tpm or PCR0 of nitro, in hex
	RTMR        []string `json:"rtmr,omitempty"`

	HostData string         `json:"host_data,omitempty" since:"7"` // HOST_DATA of an SEV-SNP guest, in hex; absent if it is zero
	PCRs     map[int]string `json:"pcrs,omitempty" since:"7"`      // PCRs on Azure and AWS, in hex; on Azure, Measurement measures the paravisor

	// ConfigID is a TD's MRCONFIGID in hex, which tells pods apart. Only records and refusals have it, and only if it is not zero.
	ConfigID string `json:"mrconfigid,omitempty" since:"16"`
}

// wellFormed reports whether all fields are safe to print.
func (b *Build) wellFormed() bool {
	for _, pcr := range b.PCRs {
		if !emptyOrValidNames(pcr) {
			return false
		}
	}
	return emptyOrValidNames(b.TEE, b.Measurement, b.HostData, b.ConfigID) && emptyOrValidNames(b.RTMR...)
}

// PolicyWitness is a kind of evidence that got keys, with the policy's current verdict on it. Its PCRs also include those
// that a policy can check in addition to the build: PCR2 on Azure, and PCR3 of a Nitro Enclave.
type PolicyWitness struct {
	Build
	Signer     string    `json:"signer,omitempty"` // SGX
	Product    uint16    `json:"product,omitempty"`
	SVN        uint16    `json:"svn,omitempty"`
	Status     string    `json:"tcb_status"`
	Advisories []string  `json:"advisories,omitempty"`
	Last       time.Time `json:"last"`
	Releases   uint64    `json:"releases"`
	Allowed    bool      `json:"allowed"`            // the document in force accepts this evidence
	Would      bool      `json:"would"`              // the document in the request would accept this evidence
	Failures   []Failure `json:"failures,omitempty"` // why the document in the request would refuse it
}

// ListRequest asks for the policies of a team; POST /v1/policies/list. A member of the team sees all of them. An approver sees
// only the policies that list this approver.
type ListRequest struct {
	Statement string `json:"statement"` // a statement of the kind "read", about the team
	Signature []byte `json:"signature"`
	After     string `json:"after,omitempty"` // the list starts after the policy with this name
}

// Check returns an error if the request is incomplete or exceeds a limit.
func (r *ListRequest) Check() error {
	const maxPolicyName = 2*MaxSlot + 1 // team/name
	if len(r.After) > maxPolicyName {
		return fmt.Errorf("%w: after", ErrTooLarge)
	}
	return checkSignedStatement(r.Statement, r.Signature)
}

// PolicyList is one page of a team's policies, sorted by name.
type PolicyList struct {
	ClusterID ID           `json:"cluster_id"`
	Team      string       `json:"team"`
	Policies  []PolicyLine `json:"policies"`
	After     string       `json:"after,omitempty"` // for the next request; absent on the last page
}

// PolicyLine is a policy in a list.
type PolicyLine struct {
	ID       ID     `json:"id"`
	Name     string `json:"name"`
	Accepted uint64 `json:"accepted"` // statements that were carried out
	Counter  uint64 `json:"counter"`  // of its current keys
	Open     uint64 `json:"open"`     // statements that wait for approvals
}
