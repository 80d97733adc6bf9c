package node

import (
	"errors"
	"log/slog"
	"maps"
	"sync"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore"
)

// memberChecks stores the result of the last evidence check, for this node and for each server that it has channels with. A
// server is unfit if its platform is revoked or it does not satisfy the node policy.
type memberChecks struct {
	replica  *replica
	policies *nodePolicies
	channels *raftChannels
	metrics  *metrics
	log      *slog.Logger

	mu       sync.Mutex
	byServer map[raftstore.ServerID]memberCheck // guarded by mu
}

type memberCheck struct {
	evidence ratls.Evidence
	unfit    error // nil while it satisfies the node policy
}

// recordAndDecide records err, which is the result of verifying a peer's evidence. It returns an error if the peer is
// refused.
func (s *memberChecks) recordAndDecide(peer raftstore.ServerID, ev ratls.Evidence, err error) error {
	s.recordVerdict(peer, ev, err)
	return s.refuseUnlessNeeded(peer, err)
}

// provesUnfit reports whether err shows that a peer is revoked or fails the node policy. It is false if the evidence could
// not be verified, for example without valid collateral.
func provesUnfit(err error) bool {
	return errors.Is(err, pck.ErrRevoked) || errors.Is(err, snp.ErrRevoked) || errors.Is(err, ErrNodePolicy)
}

// recordVerdict stores the result of a check, and raises an alarm when a server becomes unfit.
func (s *memberChecks) recordVerdict(peer raftstore.ServerID, ev ratls.Evidence, err error) {
	if err != nil && !provesUnfit(err) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	becameUnfit := err != nil && s.byServer[peer].unfit == nil
	if becameUnfit && peer == s.replica.id {
		s.log.Error("THIS NODE IS UNFIT: its platform is revoked or it no longer satisfies the node policy; replace it", "reason", err)
	} else if becameUnfit {
		s.metrics.unfitAlarms.Inc()
		s.log.Error("UNFIT MEMBER: its platform is revoked or no longer satisfies the node policy; replace it", "server", peer, "reason", err)
	}
	s.byServer[peer] = memberCheck{evidence: ev, unfit: err}
}

// checkSamePlatform raises the clone alarm if a member's evidence comes from another machine than at its admission. The
// boot's memory, with the root secrets, has then been migrated or copied. The member stays connected, because a provider
// may migrate all members at once.
func (s *memberChecks) checkSamePlatform(peer raftstore.ServerID, v *attest.Verified) {
	if v == nil {
		return
	}
	platform := v.Claims().Platform.ID()
	for _, m := range s.replica.view().Members {
		if m.ServerID == peer && m.PlatformID != platform {
			s.metrics.cloneAlarms.Inc()
			s.log.Error("CLONE ALARM: a member runs on another machine than the one that was admitted, so its memory was migrated or copied",
				"claimed", m.Slot, "admitted_platform", api.ID(m.PlatformID), "platform", api.ID(platform))
		}
	}
}

// refuseUnlessNeeded decides whether an unfit peer is refused:
//   - A revoked platform is always refused.
//   - A peer whose TCB is behind the policy is refused if the others are a majority without it.
//   - A peer whose code is no longer accepted is refused under the same condition, but only after a grace period. The leader
//     uses that time to remove the peer from the configuration.
//
// When Intel raises its TCB requirements, all members may be behind at once. If they then refused each other, they could not
// even admit the repaired nodes. A peer that stays connected gains nothing, because it already holds the root secrets. No
// new node gets them unless it satisfies the policy.
func (s *memberChecks) refuseUnlessNeeded(peer raftstore.ServerID, err error) error {
	if errors.Is(err, nodepolicy.ErrOutdated) && s.neededForMajority(peer) {
		s.log.Warn("a member that fails the node policy stays connected, because the quorum depends on it", "server", peer)
		return nil
	}
	if errors.Is(err, nodepolicy.ErrCode) && (s.neededForMajority(peer) || s.awaitsRemoval(peer)) {
		s.log.Warn("a member whose code is no longer accepted stays connected for now", "server", peer)
		return nil
	}
	return err
}

// awaitsRemoval reports whether the leader still has time to remove peer from the configuration after a change of the node policy.
func (s *memberChecks) awaitsRemoval(peer raftstore.ServerID) bool {
	return s.policies.inExpelGrace() && s.replica.inConfiguration(peer)
}

// neededForMajority reports whether peer is a voter, and the fit voters are not a majority without it. This node counts
// itself as fit. Another voter counts only while a channel to it is open, so that a dead voter cannot cause the refusal of a
// live one.
func (s *memberChecks) neededForMajority(peer raftstore.ServerID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	var voters, fit int
	peerIsVoter := false
	for _, m := range s.replica.members() {
		if !m.Voter {
			continue
		}
		voters++
		peerIsVoter = peerIsVoter || m.ID == peer
		if m.ID == s.replica.id || (m.ID != peer && s.isFitAndConnected(m.ID)) {
			fit++
		}
	}
	return peerIsVoter && fit < voters/2+1
}

// isFitAndConnected reports whether a server has passed its last check and has an open channel. The caller holds mu.
func (s *memberChecks) isFitAndConnected(id raftstore.ServerID) bool {
	check, known := s.byServer[id]
	return known && check.unfit == nil && s.channels.hasChannelTo(id)
}

// isExpelled reports whether the node policy in force refuses the code in the server's last evidence.
func (s *memberChecks) isExpelled(id raftstore.ServerID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return errors.Is(s.byServer[id].unfit, nodepolicy.ErrCode)
}

// checksOfOthers returns the last checks of all other servers. It first deletes the checks of servers that are neither
// members in the state nor in the Raft configuration.
func (s *memberChecks) checksOfOthers() map[raftstore.ServerID]memberCheck {
	inCluster := map[raftstore.ServerID]bool{s.replica.id: true}
	for _, m := range s.replica.members() {
		inCluster[m.ID] = true
	}
	for _, m := range s.replica.view().Members {
		inCluster[m.ServerID] = true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.byServer, func(id raftstore.ServerID, _ memberCheck) bool { return !inCluster[id] })
	others := maps.Clone(s.byServer)
	delete(others, s.replica.id)
	return others
}
