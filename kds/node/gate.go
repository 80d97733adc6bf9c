package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

var (
	// ErrNotMember says that a peer is not, or no longer, a member of the cluster.
	ErrNotMember = errors.New("node: the peer is not a member")
	errUnjoined  = errors.New("node: not yet a member")
)

// These refuse raft/1 to a boot that is out for good, and say why. The refusal
// comes over a channel to the key of a member.
const (
	codeSuperseded ratls.Code = "superseded"
	codeRemoved    ratls.Code = "removed"
	codeExpelled   ratls.Code = "expelled"
	codeRecovered  ratls.Code = "recovered" // to a server of an epoch that has ended
)

// codeFirmware refuses join/1 to a boot until the operators let its firmware in. Boots of earlier releases end at it.
const codeFirmware ratls.Code = "firmware"

// gate judges who connects to this node, and whom it connects to.
type gate struct {
	clusterID api.ID // pinned; zero for a founder, who joins nobody
	minEpoch  uint64 // of members to join through
	judge     *evidence.Judge
	policies  *policies
	checks    *memberChecks
	replica   *replica
}

// member is for a boot that is none yet and meets one: pinned cluster, statement
// bound to the TLS key, the newest node policy that the operators of the pinned
// manifest are known to have signed.
func (g *gate) member(ctx context.Context, hello ratls.Hello, ev ratls.Evidence) (*attest.Verified, error) {
	st, err := api.ParseNodeStatement(ev.Attachment)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotMember, err)
	}
	manifest, err := st.Verify(g.clusterID, g.minEpoch, hello.PeerKey)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotMember, err)
	}
	if st.Membership.Epoch != hello.Epoch {
		return nil, fmt.Errorf("%w: its statement is of epoch %d, its channel of epoch %d", ErrNotMember, st.Membership.Epoch, hello.Epoch)
	}
	if err := g.checkRoot(manifest); err != nil {
		return nil, err
	}
	p, err := g.policies.shown(manifest, st)
	if err != nil {
		return nil, err
	}
	// Roots come from this member: the same rule as for those who receive them.
	v, err := g.node(ctx, p.Constraints, ev, evidence.ForRoots)
	if err != nil {
		return nil, err
	}
	g.policies.learn(p, st.Policy)
	return v, nil
}

// checkRoot refuses a cluster under another root of trust than this build's.
func (g *gate) checkRoot(m *api.Manifest) error {
	if root := g.judge.Verifier().Root(); m.Root.ID != root.ID() || m.Root.Simulated != root.Simulated {
		return fmt.Errorf("%w: the cluster's root of trust is not this node's", ErrNotMember)
	}
	return nil
}

// node asks of evidence that it is genuine, by the newest collateral, and of a node.
// What is genuine is returned also where the policy refuses it: a member may have
// to stay connected all the same.
func (g *gate) node(ctx context.Context, constraints []string, ev ratls.Evidence, d evidence.Demand) (*attest.Verified, error) {
	a, err := g.judge.Assess(ctx, ev.Quote, ev.Collateral, d)
	if err != nil {
		return nil, err
	}
	err = nodepolicy.Check(constraints, a.Verified(), a.Now())
	if err == nil && g.judge.Unseen(a, evidence.ForNodes) {
		g.judge.See(a, evidence.ForNodes, func(v *attest.Verified, now time.Time) error { return nodepolicy.Check(constraints, v, now) })
	}
	return a.Verified(), err
}

// peer judges one end of a raft/1 channel and remembers the outcome for the
// sweep. A source that is slow must not hold up elections.
func (g *gate) peer(ctx context.Context, m *membership, peer raftstore.ServerID, st *api.NodeStatement, ev ratls.Evidence) (*attest.Verified, error) {
	p, err := g.policies.shown(m.manifest, st)
	if err != nil {
		return nil, err
	}
	patient, cancel := context.WithTimeout(ctx, sourcePatience)
	defer cancel()
	v, err := g.node(patient, p.Constraints, ev, evidence.ForChannel)
	if err == nil {
		g.policies.learn(p, st.Policy)
	}
	if err = g.checks.decide(peer, ev, err); err != nil {
		return nil, g.orExpelled(m, peer, err)
	}
	return v, nil
}

// orExpelled tells a boot that its code is not accepted any more, and that it
// is out of the configuration for good: no admission gives a vote to such code.
// That is known only to who has applied the change of the policy: another may
// have learnt of it before it learns who is in the configuration.
func (g *gate) orExpelled(m *membership, peer raftstore.ServerID, err error) error {
	if !errors.Is(err, nodepolicy.ErrCode) || g.replica.view().NodePolicy != g.policies.of(m.manifest).Version || g.replica.counts(peer) {
		return err
	}
	return &ratls.RefusedError{Code: codeExpelled, Message: "the node policy no longer accepts this code, and the server is in the configuration no more"}
}

// inbound judges whoever connects to the peer listener, before anything else is
// read from it.
func (g *gate) inbound(ctx context.Context, hello ratls.Hello, ev ratls.Evidence) (*attest.Verified, error) {
	m := g.replica.member.Load()
	if m == nil {
		return nil, errUnjoined
	}
	if hello.Protocol == protocolRaft {
		st, err := g.raftPeer(m, hello.PeerKey, ev.Attachment)
		if err != nil {
			return nil, err
		}
		return g.peer(ctx, m, hello.PeerKey, st, ev)
	}
	// join/1 and recover/1: both ask for roots.
	v, err := g.node(ctx, g.policies.of(m.manifest).Constraints, ev, evidence.ForRoots)
	if err != nil && hello.Protocol == protocolJoin {
		v, err = g.joinerAgain(ctx, m, ev, err)
	}
	if errors.Is(err, evidence.ErrStale) { // our trouble, not the joiner's: it shall try again
		return nil, &ratls.RefusedError{Code: ratls.CodeInternal, Message: err.Error()}
	}
	if errors.Is(err, nodepolicy.ErrFirmware) && hello.Protocol == protocolJoin {
		return nil, &ratls.RefusedError{Code: codeFirmware, Message: "the node policy does not name this VM's firmware; this boot waits until the operators let it in " +
			"with 'claviger cluster firmware', or with 'claviger cluster policy --add' and the constraint of 'claviger here': " + err.Error()}
	}
	if err != nil {
		return nil, err
	}
	return v, nil
}

// joinerAgain judges a joiner again that this member refuses, by all that was
// committed before: a refusal ends a boot for good, and this member may lag
// behind the change of the policy that lets it in. Where the leader does not
// answer, the joiner shall ask again. A recovering boot is not judged so: it
// comes to survivors of a cluster that has no leader any more.
func (g *gate) joinerAgain(ctx context.Context, m *membership, ev ratls.Evidence, refused error) (*attest.Verified, error) {
	s := g.replica.store.Load()
	if s == nil {
		return nil, refused
	}
	if err := s.Read(ctx); err != nil {
		return nil, &ratls.RefusedError{Code: ratls.CodeInternal, Message: "this member knows no policy and collateral by which it would admit the joiner, " +
			"and cannot learn from a leader whether it lags behind; try again, or another member. It says: " + refused.Error()}
	}
	g.policies.follow(g.replica.view())
	return g.node(ctx, g.policies.of(m.manifest).Constraints, ev, evidence.ForRoots)
}

// dialled judges a peer we dialled; ratls has compared its key with the id.
func (g *gate) dialled(ctx context.Context, hello ratls.Hello, ev ratls.Evidence) (*attest.Verified, error) {
	m := g.replica.member.Load()
	if m == nil {
		return nil, errUnjoined
	}
	st, err := api.ParseNodeStatement(ev.Attachment)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotMember, err)
	}
	if _, err := st.Verify(m.clusterID, m.Epoch, hello.PeerKey); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotMember, err)
	}
	return g.peer(ctx, m, hello.PeerKey, st, ev)
}

// raftPeer wants a statement of this very epoch by the identity key, and a place
// in the cluster.
func (g *gate) raftPeer(m *membership, peer [32]byte, attachment []byte) (*api.NodeStatement, error) {
	st, err := api.ParseNodeStatement(attachment)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotMember, err)
	}
	if err := checkEnded(m, st, peer); err != nil {
		return nil, err
	}
	if _, err := st.Verify(m.clusterID, m.Epoch, peer); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrNotMember, err)
	}
	if st.Membership.Epoch != m.Epoch {
		return nil, fmt.Errorf("%w: its epoch is %d, ours %d", ErrNotMember, st.Membership.Epoch, m.Epoch)
	}
	if err := checkPlace(g.replica, peer, st.Membership); err != nil {
		return nil, err
	}
	return st, nil
}

// checkEnded tells a server of an earlier epoch, which the identity key vouches
// for, what has happened. It may be one of an old majority that somebody kept
// alive behind a partition: it has no vote here, and its log is not ours.
func checkEnded(m *membership, st *api.NodeStatement, peer [32]byte) error {
	if st.Membership.Epoch >= m.Epoch {
		return nil
	}
	if _, err := st.Verify(m.clusterID, 1, peer); err != nil {
		return fmt.Errorf("%w: %w", ErrNotMember, err)
	}
	return &ratls.RefusedError{Code: codeRecovered, Message: fmt.Sprintf(
		"%v: the cluster was recovered into epoch %d, and epoch %d has ended; stop this node, and start it again to join the new epoch",
		ErrNotMember, m.Epoch, st.Membership.Epoch)}
}

// roster says who is in the cluster. The replica has it.
type roster interface {
	view() state.View
	counts(id raftstore.ServerID) bool // in the configuration
}

// checkPlace wants a peer to be in the configuration, or in a slot, or newer than
// what this node knows of the slot. The last is for a member that lags behind: it
// must hear from a leader admitted after its last entry.
func checkPlace(r roster, peer [32]byte, m api.Membership) error {
	view := r.view() // first: who is not in a configuration that is no older than this has left it
	if r.counts(peer) {
		return nil
	}
	return placeRefused(view, peer, m)
}

// placeRefused refuses a boot outside the configuration that had its place once:
// the state has another one in its slot after it, or no slot. What a membership
// says was committed, so a boot that the state has never had is one that this node
// has not heard of yet, whatever its count is: a slot that was removed and is taken
// again counts from 1. Only boots that the slot has forgotten go by the count.
func placeRefused(view state.View, peer [32]byte, m api.Membership) error {
	for _, slot := range view.Members {
		forgotten := len(slot.Former) == state.MaxFormer && m.Incarnation <= slot.Incarnation-state.MaxFormer
		if slot.Slot == m.Slot && slot.ServerID != peer && (slices.Contains(slot.Former, peer) || forgotten) {
			return &ratls.RefusedError{Code: codeSuperseded, Message: fmt.Sprintf("%v: incarnation %d of slot %s has been superseded and is in the configuration no more",
				ErrNotMember, m.Incarnation, slot.Slot)}
		}
	}
	if slices.Contains(view.Removed, peer) {
		return &ratls.RefusedError{Code: codeRemoved, Message: fmt.Sprintf("%v: the operators have removed slot %s, and this server is in the configuration no more",
			ErrNotMember, m.Slot)}
	}
	return nil
}

// holder judges the other end of a channel that is to receive roots, with the
// state as it is now and not as it was at the handshake: the peer may have waited,
// and collateral moved.
func (g *gate) holder(ctx context.Context, c *ratls.Conn, view state.View) (*evidence.Assessment, error) {
	peer := c.Peer()
	a, err := g.judge.Assess(ctx, peer.Evidence.Quote, peer.Evidence.Collateral, evidence.ForRoots)
	if err != nil {
		return nil, &frame.Refusal{Retry: errors.Is(err, evidence.ErrStale), Text: err.Error()}
	}
	if a.Verified().Claims().ReportData != peer.ReportData {
		return nil, &frame.Refusal{Text: "the evidence is of another channel"}
	}
	if err := nodepolicy.Check(view.NodePolicyText, a.Verified(), a.Now()); err != nil {
		return nil, &frame.Refusal{Text: err.Error()}
	}
	return a, nil
}

// recovering judges a recovering boot by the state and by the newest policy that
// is known here, with our own source of collateral.
func (g *gate) recovering(ctx context.Context, c *ratls.Conn) error {
	if _, err := g.holder(ctx, c, g.replica.view()); err != nil {
		return err
	}
	peer := c.Peer()
	if _, err := g.inbound(ctx, ratls.Hello{Protocol: protocolRecover, PeerKey: peer.Key}, peer.Evidence); err != nil {
		return &frame.Refusal{Text: err.Error()}
	}
	return nil
}
