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

// A boot is one run of a node's process, and is one server for Raft. A slot is the node's stable name; a newer boot of the
// slot supersedes the older one. The roots are the cluster's root secrets, whose ids the state records.

const reconcileTimeout = 30 * time.Second // for one check of the configuration, including the change

// reconciler updates the Raft configuration and the feature level to match the state, while this node is the leader.
type reconciler struct {
	replica    *replica
	peers      *peers
	checks     *memberChecks
	configLock contextLock // one change of the configuration at a time
	wakeup     wakeup      // an applied entry may need a change of the configuration
	tune       *tuning
	metrics    *metrics
	log        *slog.Logger

	cannotJudge   func() error  // returns an error if this node's own clock or collateral is unreliable
	handedOverAt  time.Time     // when this node last gave up leadership because cannotJudge returned an error
	handOverPause time.Duration // minimum time between two leadership transfers; it grows, because this node may be elected again at once
}

// longestHandOverPause is the upper limit of handOverPause. The pause keeps the nodes from passing leadership around all the
// time when the collateral of all nodes has expired.
const longestHandOverPause = time.Minute

// handOverIfCannotJudge gives up leadership if this node cannot verify evidence, and reports whether it did. Such a node refuses
// new channels, so followers could not forward requests to it.
func (r *reconciler) handOverIfCannotJudge(ctx context.Context) bool {
	why := r.cannotJudge()
	if why == nil || time.Since(r.handedOverAt) < r.handOverPause {
		return false
	}
	if err := r.replica.store.Load().TransferLeadership(ctx); err != nil {
		return false
	}
	// The pause doubles with each transfer, from half a second up to its limit. It starts over after a long time without one.
	if time.Since(r.handedOverAt) > 10*longestHandOverPause {
		r.handOverPause = 0
	}
	r.handedOverAt = time.Now()
	r.handOverPause = min(max(2*r.handOverPause, time.Second/2), longestHandOverPause)
	r.log.Warn("transferred leadership", "reason", why)
	return true
}

// run reconciles at intervals and at each wakeup, until ctx ends.
func (r *reconciler) run(ctx context.Context) {
	lastWarning := ""
	for {
		timer := time.NewTimer(r.tune.reconcileEvery)
		select {
		case <-ctx.Done():
			timer.Stop()
			return
		case <-timer.C:
		case <-r.wakeup:
			timer.Stop()
		}
		if !r.replica.isLeader() || r.handOverIfCannotJudge(ctx) {
			continue
		}
		err := r.reconcile(ctx)
		if err == nil {
			lastWarning = ""
		} else if text := err.Error(); text != lastWarning && ctx.Err() == nil {
			lastWarning = text
			r.log.Warn("the Raft configuration does not match the membership yet", "reason", err)
		}
	}
}

// reconcile does one step. It removes one server, or it raises the feature level and commits missing root ids. It returns nil if
// there is nothing to do. It probes other servers before it takes configLock, because their hosts can delay the answers. Admissions
// need the same lock, and a removal may be waiting for a new node.
func (r *reconciler) reconcile(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, reconcileTimeout)
	defer cancel()
	if !r.hasWork() {
		return nil // the usual case needs no network
	}
	s := r.replica.store.Load()
	if err := s.SafeRead(ctx); err != nil {
		return err
	}
	members, index := s.Members()
	due := r.removalsDue(r.replica.view(), members)
	// Missing root ids are committed before any removal. A removal may wait for a new node, and no node is admitted without
	// these ids.
	if len(due) == 0 || rootsDue(r.replica.view()) {
		return r.raiseLevelAndCommitRoots(ctx)
	}
	removal, err := r.nextRemoval(ctx, members, due)
	if err != nil {
		return err
	}
	if removal.ID == r.replica.id {
		return r.handOverBeforeLeaving(ctx, members, due, removal)
	}

	if err := r.configLock.lock(ctx); err != nil {
		return err
	}
	defer r.configLock.unlock()
	currentMembers, currentIndex := s.Members()
	isChosen := func(l pendingRemoval) bool { return l.ID == removal.ID }
	if currentIndex != index || !slices.ContainsFunc(r.removalsDue(r.replica.view(), currentMembers), isChosen) {
		r.wakeup.notify() // the configuration or the state has changed meanwhile
		return nil
	}
	if _, err := s.Remove(ctx, removal.ID, index); err != nil {
		return err
	}
	r.metrics.expulsions.Inc()
	r.log.Warn("removed a server from the Raft configuration", "server", removal.ID, "reason", removal.reason)
	r.wakeup.notify() // there may be more
	return nil
}

// hasWork reports whether this node's own copy of the state calls for a higher feature level, for root ids or for a removal.
func (r *reconciler) hasWork() bool {
	view := r.replica.view()
	members := r.replica.members()
	return r.levelDue(view, members) != 0 || rootsDue(view) || len(r.removalsDue(view, members)) > 0
}

// nextRemoval picks a pending removal that is safe now. Servers that have lost their slot come first. Expelled servers, whose code
// the node policy no longer accepts, come second, because their removal may be blocked for a long time. This node comes last, so
// that the next leader has less to do.
func (r *reconciler) nextRemoval(ctx context.Context, members []raftstore.Member, due []pendingRemoval) (pendingRemoval, error) {
	rank := func(l pendingRemoval) int {
		switch {
		case l.ID == r.replica.id:
			return 2
		case l.lostSlot:
			return 0
		}
		return 1
	}
	due = slices.SortedStableFunc(slices.Values(due), func(a, b pendingRemoval) int { return cmp.Compare(rank(a), rank(b)) })
	var err error
	for _, l := range due {
		err = r.peers.checkRemoval(ctx, members, due, l)
		if err == nil {
			return l, nil
		}
	}
	return pendingRemoval{}, err
}

// removalsDue lists the servers that must leave the configuration: servers whose slot was removed, superseded nonvoters,
// and servers whose code the node policy no longer accepts.
//
// A superseded voter is not listed. It stays until the newer boot holds the roots, and that boot's admission removes it. A revoked
// or outdated platform is no reason to remove a member. That status comes from collateral, which hosts deliver, and a host must
// not be able to remove voters.
func (r *reconciler) removalsDue(view state.View, members []raftstore.Member) []pendingRemoval {
	if len(members) == 1 { // never remove the only server; the first boot of an epoch has no slot at first
		return nil
	}
	var due []pendingRemoval
	for _, m := range members {
		switch status := slotStatusOf(view, m.ID); {
		case status == hasNoSlot:
			due = append(due, pendingRemoval{Member: m, reason: "the operators have removed its slot", lostSlot: true})
		case status == wasSuperseded && !m.Voter:
			due = append(due, pendingRemoval{Member: m, reason: "a newer boot has its slot", lostSlot: true})
		case r.checks.isExpelled(m.ID):
			due = append(due, pendingRemoval{Member: m, reason: "the node policy no longer accepts its code"})
		}
	}
	return due
}

// handOverBeforeLeaving gives leadership to a voter that stays, which then removes this node. It chooses the successor itself.
// Raft would choose the voter with the longest log, and that voter may also have to leave. If this leader has lost its slot, it
// tries expelled voters with a slot as a last resort.
func (r *reconciler) handOverBeforeLeaving(ctx context.Context, members []raftstore.Member, due []pendingRemoval, self pendingRemoval) error {
	r.log.Warn("this node must leave the configuration; another one takes over")
	var stay, expelled []raftstore.Member
	for _, m := range members {
		if !m.Voter {
			continue
		}
		i := slices.IndexFunc(due, func(l pendingRemoval) bool { return l.ID == m.ID })
		switch {
		case i < 0:
			stay = append(stay, m)
		case self.lostSlot && !due[i].lostSlot:
			expelled = append(expelled, m)
		}
	}
	err := errMinority // returned if no possible successor answers
	for _, m := range slices.Concat(stay, expelled) {
		if r.peers.countAnswering(ctx, []raftstore.Member{m}) == 0 {
			continue
		}
		err = r.replica.store.Load().TransferLeadershipTo(ctx, m.ID)
		if err == nil {
			return nil
		}
	}
	return err
}
