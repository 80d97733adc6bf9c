package node

import (
	"errors"
	"log/slog"
	"maps"
	"sync"

	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/raftstore"
)

// memberChecks are the last checks of the servers that this node has channels with,
// and of itself.
type memberChecks struct {
	replica  *replica
	policies *policies
	channels *channels
	metrics  *metrics
	log      *slog.Logger

	mu sync.Mutex
	of map[raftstore.ServerID]memberCheck // guarded by mu
}

// memberCheck is the last judgement of a server.
type memberCheck struct {
	evidence ratls.Evidence
	unfit    error // nil while it satisfies the node policy
}

// decide notes the judgement err of a peer's evidence and returns whether it is
// refused.
func (s *memberChecks) decide(peer raftstore.ServerID, ev ratls.Evidence, err error) error {
	s.note(peer, ev, err)
	return s.refusal(peer, err)
}

// unfit tells evidence that speaks against a peer from evidence that could not
// be judged, for want of collateral in force.
func unfit(err error) bool {
	return errors.Is(err, pck.ErrRevoked) || errors.Is(err, snp.ErrRevoked) || errors.Is(err, ErrNodePolicy)
}

// note remembers a judgement, and raises the alarm when it turns.
func (s *memberChecks) note(peer raftstore.ServerID, ev ratls.Evidence, err error) {
	if err != nil && !unfit(err) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if before := s.of[peer].unfit; err != nil && before == nil && peer == s.replica.id {
		s.log.Error("THIS NODE IS UNFIT: its platform is revoked or it is behind the node policy; replace it", "reason", err)
	} else if err != nil && before == nil {
		s.metrics.unfit.Inc()
		s.log.Error("UNFIT MEMBER: its platform is revoked or behind the node policy; replace it", "server", peer, "reason", err)
	}
	s.of[peer] = memberCheck{ev, err}
}

// refusal decides. A platform that is revoked is always refused. One whose TCB
// has fallen behind the policy is refused as long as the rest are a majority
// without it, and so is one whose code the operators' policy no longer accepts,
// after a grace in which the leader takes it out of the configuration: when Intel
// raises the bar, all members may be behind at once, and a cluster that stops
// talking to itself then cannot even let the repaired ones in again. It holds its
// roots already; nobody new gets any below the policy.
func (s *memberChecks) refusal(peer raftstore.ServerID, err error) error {
	if errors.Is(err, nodepolicy.ErrOutdated) && s.needed(peer) {
		s.log.Warn("a member behind the node policy stays connected: there is no majority without it", "server", peer)
		return nil
	}
	if errors.Is(err, nodepolicy.ErrCode) && (s.needed(peer) || s.policies.expelling() && s.replica.counts(peer)) {
		s.log.Warn("a member of code that is not accepted any more stays connected for now", "server", peer)
		return nil
	}
	return err
}

// needed reports whether peer is a voter and the voters known to be fit are no
// majority without it. This node counts itself, and nobody whom it has no channel
// with: one that was fit and has ended must not keep out one that lives.
func (s *memberChecks) needed(peer raftstore.ServerID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	voters, fit, votes := 0, 0, false
	for _, m := range s.replica.members() {
		if !m.Voter {
			continue
		}
		voters++
		votes = votes || m.ID == peer
		check, known := s.of[m.ID]
		if m.ID == s.replica.id || m.ID != peer && known && check.unfit == nil && s.channels.with(m.ID) {
			fit++
		}
	}
	return votes && fit < voters/2+1
}

// expelled reports whether the node policy in force accepts no longer what the
// server runs, by its last evidence.
func (s *memberChecks) expelled(id raftstore.ServerID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return errors.Is(s.of[id].unfit, nodepolicy.ErrCode)
}

// others are the checks of all but this node. Servers that have no place any
// more are forgotten.
func (s *memberChecks) others() map[raftstore.ServerID]memberCheck {
	place := map[raftstore.ServerID]bool{s.replica.id: true}
	for _, m := range s.replica.members() {
		place[m.ID] = true
	}
	for _, m := range s.replica.view().Members {
		place[m.ServerID] = true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.of, func(id raftstore.ServerID, _ memberCheck) bool { return !place[id] })
	list := maps.Clone(s.of)
	delete(list, s.replica.id)
	return list
}
