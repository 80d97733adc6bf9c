package node

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// nodePolicies keeps the newest node policy that the operators have signed.
//
// A joiner pins only the manifest, and the policy may have changed since. So each member attaches the newest signed change
// that it knows to its membership statement. A node accepts a policy only with these signatures, and never goes back to an
// older one. There are two reasons:
//   - A member that missed a change must still accept a leader that runs newer code.
//   - A host may keep a server with expelled code alive, and no node may accept that server as a member again.
//
// A signed policy may never have been committed. Operators sign again when another statement takes their sequence number,
// and a host can keep the earlier signatures. So once the log has passed that sequence number, only the policy of the state
// counts. See isOvertaken.
type nodePolicies struct {
	replica        *replica
	log            *slog.Logger
	tune           *tuning
	minVersion     uint64                         // members must know at least this version
	setAttachments func(statement, legacy []byte) // attaches the membership statement to this node's evidence
	changed        wakeup                         // notified when the members must be verified again
	inForce        atomic.Pointer[policyInForce]
	attachMu       sync.Mutex // keeps the attachments in the order of the policies
}

type policyInForce struct {
	api.NodePolicy
	signed    []byte // api.SignedAdmin, encoded; empty for the manifest's own
	adoptedAt time.Time
}

// errMemberMayLag is returned together with ErrNotMember when a member knows only an old node policy. If the member merely lags,
// the error ends when it has caught up. If a host keeps an outdated server alive, the error stays.
var errMemberMayLag = errors.New("it may lag behind")

// current returns the adopted policy, or else the first policy of the manifest.
func (p *nodePolicies) current(m *api.Manifest) api.NodePolicy {
	if adopted := p.inForce.Load(); adopted != nil {
		return adopted.NodePolicy
	}
	return m.FirstNodePolicy()
}

// policyForPeer returns the policy that the sender of a verified statement must satisfy. That is the policy in the statement
// if it is newer and not overtaken (see isOvertaken). Otherwise it is this node's policy.
func (p *nodePolicies) policyForPeer(m *api.Manifest, st *api.NodeStatement) (api.NodePolicy, error) {
	theirs, err := st.NodePolicy(m)
	if err != nil {
		return api.NodePolicy{}, fmt.Errorf("%w: %w", ErrNotMember, err)
	}
	known := p.current(m)
	if theirs.Newer(known) && !p.isOvertaken(theirs) {
		known = theirs
	}
	if known.Version < p.minVersion {
		return api.NodePolicy{}, fmt.Errorf("%w: %w: it knows the node policy up to version %d, this node wants %d at least",
			ErrNotMember, errMemberMayLag, known.Version, p.minVersion)
	}
	return known, nil
}

// isOvertaken reports whether a signed policy can no longer come into force. That is the case if it differs from the state's
// policy, and either its epoch is over or its sequence number is already used. While the state is still empty, no policy is
// overtaken.
func (p *nodePolicies) isOvertaken(signed api.NodePolicy) bool {
	v := p.replica.view()
	stillPossible := v.ClusterID.IsZero() || signed.Epoch > v.Epoch || (signed.Epoch == v.Epoch && signed.Sequence > v.Sequence)
	if stillPossible {
		return false
	}
	return signed.Version != v.NodePolicy || !slices.Equal(signed.Constraints, v.NodePolicyText)
}

// adoptFromState adopts the node policy of the replicated state, under the conditions of adoptIfNewer.
func (p *nodePolicies) adoptFromState(view state.View) {
	m := p.replica.member.Load()
	if m == nil || (len(view.NodePolicySigned) == 0 && p.inForce.Load() == nil) { // not a member yet, or no signed policy is known
		return
	}
	policy, err := api.ParseNodePolicy(m.manifest, m.clusterID, view.NodePolicySigned)
	if err != nil { // cannot happen: Apply has checked it
		p.log.Error("the node policy in the state cannot be read", "error", err)
		return
	}
	p.adoptIfNewer(policy, view.NodePolicySigned)
}

// adoptIfNewer adopts a signed policy if it is newer, or if the present policy is overtaken. It ignores a policy that is
// overtaken itself. The node attaches the new policy to its evidence from then on. If a peer sent the policy, the caller must
// first check that the peer satisfies it.
func (p *nodePolicies) adoptIfNewer(policy api.NodePolicy, signed []byte) {
	for {
		old := p.inForce.Load()
		if p.isOvertaken(policy) {
			return
		}
		if old != nil && !policy.Newer(old.NodePolicy) && !p.isOvertaken(old.NodePolicy) {
			return
		}
		if !p.inForce.CompareAndSwap(old, &policyInForce{NodePolicy: policy, signed: signed, adoptedAt: time.Now()}) {
			continue // another goroutine has adopted a policy meanwhile
		}
		p.log.Info("node policy in force", "version", policy.Version, "constraints", len(policy.Constraints))
		p.attachToEvidence()
		p.changed.notify()
		time.AfterFunc(p.tune.expelGrace+time.Second, p.changed.notify) // and once more when the grace period is over
		if p.isOvertaken(policy) {                                      // an entry that was applied meanwhile may have overtaken the policy
			p.adoptFromState(p.replica.view())
		}
		return
	}
}

// attachToEvidence puts the policy in force into the statement that goes with this node's evidence.
func (p *nodePolicies) attachToEvidence() {
	p.attachMu.Lock()
	defer p.attachMu.Unlock()
	m := p.replica.member.Load()
	adopted := p.inForce.Load()
	if m == nil {
		return
	}
	if adopted == nil || len(adopted.signed) == 0 { // the manifest's policy needs no proof
		p.setAttachments(m.statement, m.statement)
		return
	}
	statement, legacy, err := attachmentsWithPolicy(m.statement, adopted.signed)
	if err != nil { // cannot happen: the parts have been checked one by one
		p.log.Error("the node policy cannot be shown", "error", err)
		return
	}
	p.setAttachments(statement, legacy)
}

// withPolicy adds a signed node policy to an encoded membership statement.
func withPolicy(statement, signed []byte) ([]byte, error) {
	st, err := api.ParseNodeStatement(statement)
	if err != nil {
		return nil, err
	}
	st.Policy = signed
	return st.Marshal()
}

// inExpelGrace reports whether the policy is so new that the leader may still be removing servers with refused code.
func (p *nodePolicies) inExpelGrace() bool {
	adopted := p.inForce.Load()
	return adopted != nil && time.Since(adopted.adoptedAt) <= p.tune.expelGrace
}
