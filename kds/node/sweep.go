package node

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/raftstore"
)

const sweepLimit = time.Minute // of one sweep, slow sources included

// sweeper judges members again.
type sweeper struct {
	replica   *replica
	gate      *gate
	checks    *memberChecks
	prover    *prover
	channels  *channels
	due       signal // collateral was replicated, or the node policy changed
	reconcile signal // the configuration may have to follow
	tune      *tuning
	log       *slog.Logger
}

// run looks at all members again, from time to time and when it is due, until ctx ends.
func (s *sweeper) run(ctx context.Context) {
	for {
		every := s.tune.sweepEvery
		timer := time.NewTimer(every - rand.N(every/4+1))
		select {
		case <-ctx.Done():
			timer.Stop()
			return
		case <-timer.C:
		case <-s.due:
			timer.Stop()
		}
		s.sweep(ctx)
	}
}

// foretellSimulated is for people who publish an evaluation on the simulator, and want to see what becomes of it.
const foretellSimulated = 2 * time.Second

// foretell looks ahead, from time to time, until ctx ends.
func (n *Node) foretell(ctx context.Context) {
	every := n.tune.foretellEvery
	if n.cfg.Root.Simulated {
		every = min(every, foretellSimulated)
	}
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			limited, cancel := context.WithTimeout(ctx, sweepLimit)
			n.gate.judge.Foretell(limited)
			cancel()
		}
	}
}

// sweep judges the last evidence of every member by the collateral of now. It
// closes the channels of those that are refused and raises an alarm. It never
// changes the configuration: removing servers is for people, since a source of
// collateral that a host controls must not be able to take a quorum apart. A
// leader replicates what it has learnt, so that all nodes judge alike.
func (s *sweeper) sweep(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, sweepLimit)
	defer cancel()
	m := s.replica.member.Load()
	policy := s.gate.policies.of(m.manifest)
	judged := map[raftstore.ServerID]error{}
	s.judgeSelf(ctx, policy)
	for id, check := range s.checks.others() { // all of them first: who is needed depends on the others
		_, err := s.gate.node(ctx, policy.Constraints, check.evidence, evidence.ForMembers)
		s.checks.note(id, check.evidence, err)
		judged[id] = err
	}
	for id, err := range judged {
		switch err = s.checks.refusal(id, err); {
		case unfit(err):
			s.log.Warn("closed the channels of a member", "server", id, "channels", s.channels.drop(id))
		case err != nil:
			s.log.Warn("a member could not be judged again", "server", id, "reason", err)
		}
	}
	if s.replica.isLeader() {
		s.reconcile.ring()
		s.replicate(ctx, m.Epoch)
	}
}

// replicate commits the newer collateral that this node has learnt of.
func (s *sweeper) replicate(ctx context.Context, epoch uint64) {
	if s.replica.view().Ended { // it would be refused, and final checkpoints wait for rest
		return
	}
	for _, put := range s.gate.judge.Pending() {
		put.Epoch = epoch
		if _, err := s.replica.propose(ctx, put); err != nil {
			s.log.Info("collateral was not replicated", "reason", err)
		}
	}
}

// judgeSelf is how this node learns that its own code is not accepted any more.
func (s *sweeper) judgeSelf(ctx context.Context, p api.NodePolicy) {
	ev, err := s.prover.boot.Evidence(ctx)
	if err != nil {
		s.log.Info("no evidence of our own to judge", "reason", err)
		return
	}
	_, err = s.gate.node(ctx, p.Constraints, ev, evidence.ForChannel)
	s.checks.note(s.replica.id, ev, err)
}
