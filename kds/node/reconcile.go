package node

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

const reconcileLimit = 30 * time.Second // of one look at the configuration, the change included

// reconciler makes configuration and feature level follow the state, while this
// node leads.
type reconciler struct {
	replica *replica
	peers   *peers
	checks  *memberChecks
	turn    turn   // one change of the configuration at a time
	asked   signal // something was applied that the configuration must follow
	tune    *tuning
	metrics *metrics
	log     *slog.Logger

	cannotJudge func() error  // why this node doubts its own clock or collateral
	handedOver  time.Time     // for that reason
	pause       time.Duration // until the next time. It grows, because the node with the longest log can win again at once
}

// longestHandOverPause keeps leadership from circling when the collateral of all nodes has run out.
const longestHandOverPause = time.Minute

// handOverInDoubt gives up leadership if this node cannot judge evidence. It then refuses new channels, so followers could not forward.
func (r *reconciler) handOverInDoubt(ctx context.Context) bool {
	why := r.cannotJudge()
	if why == nil || time.Since(r.handedOver) < r.pause || r.replica.store.Load().TransferLeadership(ctx) != nil {
		return false
	}
	if time.Since(r.handedOver) > 10*longestHandOverPause {
		r.pause = 0
	}
	r.handedOver, r.pause = time.Now(), min(max(2*r.pause, time.Second/2), longestHandOverPause)
	r.log.Warn("handed leadership over", "reason", why)
	return true
}

// run looks from time to time, and when it is asked to, until ctx ends.
func (r *reconciler) run(ctx context.Context) {
	last := ""
	for {
		timer := time.NewTimer(r.tune.reconcileEvery)
		select {
		case <-ctx.Done():
			timer.Stop()
			return
		case <-timer.C:
		case <-r.asked:
			timer.Stop()
		}
		if !r.replica.isLeader() || r.handOverInDoubt(ctx) {
			continue
		}
		err := r.reconcile(ctx)
		if err == nil {
			last = ""
		} else if text := err.Error(); text != last && ctx.Err() == nil {
			last = text
			r.log.Warn("the configuration does not follow the state yet", "reason", err)
		}
	}
}

// reconcile takes out one server that has no place any more, by a change of its
// own. It returns nil when there is nothing to do. Others are asked before it takes
// the turn: their hosts may keep them silent, and an admission may be what helps.
func (r *reconciler) reconcile(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, reconcileLimit)
	defer cancel()
	if view, members := r.replica.view(), r.replica.members(); r.levelDue(view, members) == 0 && !rootsDue(view) && len(r.due(view, members)) == 0 {
		return nil // the usual look asks nobody
	}
	s := r.replica.store.Load()
	if err := s.SafeRead(ctx); err != nil {
		return err
	}
	members, index := s.Members()
	due := r.due(r.replica.view(), members)
	if len(due) == 0 || rootsDue(r.replica.view()) { // a removal may wait for a node that is not admitted before there are roots
		return r.raise(ctx)
	}
	who, err := r.next(ctx, members, due)
	if err != nil {
		return err
	}
	if who.ID == r.replica.id {
		return r.passOn(ctx, members, due, who)
	}
	if err := r.turn.take(ctx); err != nil {
		return err
	}
	defer r.turn.end()
	now, at := s.Members()
	if at != index || !slices.ContainsFunc(r.due(r.replica.view(), now), func(l leaver) bool { return l.ID == who.ID }) {
		r.asked.ring() // things have moved
		return nil
	}
	if _, err := s.Remove(ctx, who.ID, index); err != nil {
		return err
	}
	r.metrics.expelled.Inc()
	r.log.Warn("took a server out of the configuration", "server", who.ID, "reason", who.reason)
	r.asked.ring() // there may be more
	return nil
}

// next is the first of due that may leave now. Whom the operators have removed
// comes first, and does not wait for those whom a policy puts out, who may have to
// stay for long; ourselves last: whoever takes over finds less to do.
func (r *reconciler) next(ctx context.Context, members []raftstore.Member, due []leaver) (leaver, error) {
	rank := func(l leaver) int {
		switch {
		case l.ID == r.replica.id:
			return 2
		case l.removed:
			return 0
		}
		return 1
	}
	due = slices.SortedStableFunc(slices.Values(due), func(a, b leaver) int { return cmp.Compare(rank(a), rank(b)) })
	var err error
	for _, l := range due {
		if err = r.peers.mayRemove(ctx, members, due, l); err == nil {
			return l, nil
		}
	}
	return leaver{}, err
}

// due lists the servers of the configuration that no slot has any more, those that
// will never get a vote, since a newer boot has their slot, and those whose code the
// node policy no longer accepts. The older boot of a slot that has a vote is none of
// them: it stays until the newer one holds the roots, and the admission removes it. Nor
// is a member whose platform alone fails: sources of collateral are reached through
// hosts, and a host must not be able to shrink a quorum.
func (r *reconciler) due(view state.View, members []raftstore.Member) []leaver {
	var due []leaver
	for _, m := range members {
		switch place := placeOf(view, m.ID); {
		case len(members) == 1: // the boot that opens an epoch may not have been admitted yet
		case place == noPlace:
			due = append(due, leaver{m, "the operators have removed its slot", true})
		case place == wasSuperseded && !m.Voter:
			due = append(due, leaver{m, "a newer boot has its slot", true})
		case r.checks.expelled(m.ID):
			due = append(due, leaver{m, "the node policy no longer accepts its code", false})
		}
	}
	return due
}

// passOn is for a leader that must leave: somebody who stays takes over, and
// takes it out. The choice is not left to who is most advanced, which may be
// another one that leaves. Where nobody else stays, a leader that the operators have
// removed hands over to a server that only a policy puts out.
func (r *reconciler) passOn(ctx context.Context, members []raftstore.Member, due []leaver, self leaver) error {
	r.log.Warn("this node must leave the configuration; another one takes over")
	var stay, expelled []raftstore.Member
	for _, m := range members {
		i := slices.IndexFunc(due, func(l leaver) bool { return l.ID == m.ID })
		switch {
		case !m.Voter:
		case i < 0:
			stay = append(stay, m)
		case self.removed && !due[i].removed:
			expelled = append(expelled, m)
		}
	}
	err := errMinority
	for _, m := range slices.Concat(stay, expelled) {
		if r.peers.answering(ctx, []raftstore.Member{m}) == 0 {
			continue
		}
		if err = r.replica.store.Load().TransferLeadershipTo(ctx, m.ID); err == nil {
			return nil
		}
	}
	return err
}
