package raftstore

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// holdVotes is an attack that random faults do not find. The host delays the one pre-vote that a candidate needs. Meanwhile the
// leader grows the cluster from three voters to five, and a snapshot gives the candidate the new configuration. When the
// pre-vote arrives, the quorum of the old three must not elect it.
//
// The attack needs a long lease on the leader, a long election timeout on the candidate, and separate channels for the leader's
// kinds of requests. If the cluster cannot grow, the other steps still run: a candidate gets a snapshot, and then the votes
// that it requested earlier.
func (w *chaosCluster) holdVotes() func() {
	leader, victim, voter := w.pickVoteRoles()
	if leader == nil {
		return nil
	}
	var ends []func()
	begin := func(h *networkFault) (end func()) {
		h.block = holds
		end = w.net.addNetworkFault(h)
		ends = append(ends, end)
		return end
	}
	undo := func() {
		for _, end := range ends {
			end()
		}
	}
	between := func(x, y *boot) func(from, to *boot, _ bool) bool {
		return func(from, to *boot, _ bool) bool { return from == x && to == y }
	}
	alone := func(from, to *boot, _ bool) bool {
		return (from == voter && to != victim) || (to == voter && from != victim)
	}
	// Cut both off from the leader. The victim's request is held until the voter has lost its leader too. The voter has the same
	// log, so it grants the pre-vote.
	begin(&networkFault{only: frameAppend, match: between(leader, victim)})
	heal := begin(&networkFault{match: alone})
	answers := begin(&networkFault{only: frameReply, match: func(_, to *boot, _ bool) bool { return to == victim }})
	ask := begin(&networkFault{only: framePreVote, match: between(victim, voter)})
	begin(&networkFault{only: framePreVote, match: between(voter, victim)})
	if !w.pollQuickly(2*time.Second, func() bool { return victim.isCandidate() && voter.isCandidate() }) {
		return undo
	}
	w.addTrace("boot %d gives boot %d its pre-vote, which is held", voter.number, victim.number)
	ask()
	time.Sleep(5 * time.Millisecond)
	heal()
	grown := w.growCluster(leader)
	// The voter has no leader again, and the victim gets what the leader has by now.
	begin(&networkFault{match: alone})
	w.pollQuickly(time.Second, voter.isCandidate)
	leader.keepNothing()
	ctx, cancel := context.WithTimeout(w.ctx, time.Second)
	defer cancel()
	leader.Compact(ctx)
	at := leader.snaps.newestIndex()
	if w.pollQuickly(2*time.Second, func() bool { return victim.snaps.newestIndex() >= at }) && grown {
		w.stats.countEvent("snapshot of more voters for a candidate")
	}
	w.addTrace("boot %d, %v, has the snapshot of %d; boot %d, %v, votes; more voters: %v", victim.number, victim.raft.State(), victim.snaps.newestIndex(), voter.number, voter.raft.State(), grown)
	time.Sleep(w.randomMillis(50, 300)) // the others go on
	answers()
	return undo
}

// pickVoteRoles chooses a leader and two of its voters. In a cluster that will grow, it first moves leadership to slot 0, so
// that each role has the clock designed for it.
func (w *chaosCluster) pickVoteRoles() (leader, victim, voter *boot) {
	grows := w.grows && w.slotCount() == w.initialSlots
	if grows {
		w.pollQuickly(3*time.Second, func() bool {
			leader = w.findLeader()
			if leader == nil || leader.slot == 0 {
				return leader != nil
			}
			ctx, cancel := context.WithTimeout(w.ctx, time.Second)
			defer cancel()
			leader.TransferLeadership(ctx)
			return false
		})
	}
	if leader = w.findLeader(); leader == nil {
		return nil, nil, nil
	}
	others := w.liveFollowers(leader)
	if len(others) < 2 {
		return nil, nil, nil
	}
	slices.SortFunc(others, func(a, b *boot) int { return a.slot - b.slot })
	if at := w.random.intN(len(others)); !grows {
		others = slices.Concat(others[at:], others[:at])
	}
	return leader, others[0], others[1]
}

// liveFollowers are the voters of a leader that are alive, without itself.
func (w *chaosCluster) liveFollowers(leader *boot) (others []*boot) {
	list, _ := leader.Members()
	for _, m := range list {
		if b := w.byID(m.ID); m.Voter && b != leader && !b.dead.Load() {
			others = append(others, b)
		}
	}
	return others
}

// voteFirst lets a vote request overtake a heartbeat. Leadership moves to a second server and back. A third server, with a slow
// disk, misses both changes and is asked for its vote in the newest term. While it stores that vote, the heartbeats of the
// intermediate term arrive.
func (w *chaosCluster) voteFirst() func() {
	first := w.findLeader()
	if first == nil {
		return nil
	}
	others := w.liveFollowers(first)
	if len(others) < 2 {
		return nil
	}
	at := w.random.intN(len(others))
	second, voter := others[at], others[(at+1)%len(others)]
	hand := func(from, to *boot) bool {
		term := from.Term()
		ctx, cancel := context.WithTimeout(w.ctx, time.Second)
		defer cancel()
		from.TransferLeadershipTo(ctx, to.id)
		return w.pollQuickly(time.Second, func() bool { return to.IsLeader() && to.Term() > term })
	}
	late := w.net.addNetworkFault(&networkFault{only: frameAppend, block: holds, match: func(_, to *boot, _ bool) bool { return to == voter }})
	votes := w.net.addNetworkFault(&networkFault{only: frameVote, block: loses, match: func(_, to *boot, _ bool) bool { return to == voter }})
	moved := hand(first, second)
	slow := w.randomMillis(300, 1000)
	voter.disk.delaySyncs(slow)
	time.Sleep(w.randomMillis(30, 100)) // its heartbeats are on their way
	votes()
	if moved && hand(second, first) {
		w.stats.countEvent("heartbeat overtaken by a vote")
	}
	late()
	return func() { voter.disk.delaySyncs(0) }
}

// growCluster adds two slots, and reports whether the leader gets voters in them in time. It does nothing if this cluster may not grow,
// or has already grown.
func (w *chaosCluster) growCluster(leader *boot) bool {
	if !w.grows || w.slotCount() > w.initialSlots {
		return false
	}
	for range 2 {
		b := w.startBoot(w.slotCount(), "wiped")
		w.work.Go(func() { w.claimSlot(b) })
	}
	return w.pollQuickly(3*time.Second, func() bool {
		list, _ := leader.Members()
		return countVoters(list) == w.slotCount()
	})
}

// pollQuickly is waitUntil with a shorter interval, for use during a fault. A timeout is not a violation.
func (w *chaosCluster) pollQuickly(limit time.Duration, f func() bool) bool {
	for end := time.Now().Add(limit); !f(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) || w.hasViolation() {
			return false
		}
	}
	return true
}

func (b *boot) isCandidate() bool { return b.raft.State() == raft.Candidate }
